//! Size limits of the audit backends (`--audit-*-truncate-*`): a too large event is sent without its request and
//! response objects or dropped; a too large batch is split.

use bytes::Bytes;

use super::event::Event;
use super::policy::Level;

/// Kubernetes' defaults.
const DEFAULT_MAX_EVENT_BYTES: usize = 100 << 10;
const DEFAULT_MAX_BATCH_BYTES: usize = 10 << 20;

/// Size limits in bytes of JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truncation {
    /// Maximum size of an event. A larger one loses its request and response objects; if it is still too large, it is
    /// dropped.
    pub max_event_bytes: usize,
    /// Maximum size of a batch; larger ones are split. Must not be smaller than `max_event_bytes`.
    pub max_batch_bytes: usize,
}

impl Default for Truncation {
    fn default() -> Self {
        Self { max_event_bytes: DEFAULT_MAX_EVENT_BYTES, max_batch_bytes: DEFAULT_MAX_BATCH_BYTES }
    }
}

impl Truncation {
    /// Returns the encoded event, truncated if necessary; none if it is still too large. `json`: the full event.
    pub(super) fn truncate_to_limit(self, event: &Event, json: &Bytes) -> Option<Bytes> {
        if json.len() <= self.max_event_bytes {
            return Some(json.clone());
        }
        // Events below the level Request have no objects to remove.
        let shorter = (event.level >= Level::Request).then(|| event.truncated().to_json());
        shorter.filter(|json| json.len() <= self.max_event_bytes).map(Bytes::from)
    }
}

/// Splits items into lists of at most `most` total size, in order. A single larger item gets a list of its own.
pub(super) fn split_by_size<T>(items: Vec<T>, most: usize, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut parts = vec![Vec::new()];
    let mut total = 0_usize;
    for item in items {
        let more = size(&item);
        if let Some(part) = parts.last_mut().filter(|part| part.is_empty() || total + more <= most) {
            part.push(item);
            total += more;
        } else {
            parts.push(vec![item]);
            total = more;
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use api::json::Value;
    use http::Method;
    use jiff::Timestamp;

    use super::super::event;
    use super::*;
    use crate::request::RequestInfo;

    fn event(level: Level, uri_bytes: usize) -> Event {
        let info = RequestInfo::parse(&Method::POST, "/api/v1/namespaces/a/configmaps", false, None);
        let mut event = Event::new(level, "id", "u".repeat(uri_bytes), info.into(), Timestamp::UNIX_EPOCH);
        event.request_object = event::object(format!("{:?}", "o".repeat(5000)).as_bytes(), false);
        event
    }

    #[test]
    fn large_events_are_truncated_or_dropped() {
        let limits = Truncation { max_event_bytes: 2000, ..Truncation::default() };
        for (level, uri_bytes, kept) in
            [(Level::Request, 10, true), (Level::Request, 3000, false), (Level::Metadata, 10, false)]
        {
            let event = event(level, uri_bytes);
            let json = Bytes::from(event.to_json());
            let truncate_to_limit = limits.truncate_to_limit(&event, &json);
            assert_eq!(truncate_to_limit.is_some(), kept, "{level:?} {uri_bytes}");
            if let Some(truncate_to_limit) = truncate_to_limit {
                let truncate_to_limit: Value = serde_json::from_slice(&truncate_to_limit).unwrap();
                assert!(truncate_to_limit["requestObject"].is_null());
                assert_eq!(truncate_to_limit["annotations"]["audit.k8s.io/truncated"], "true");
            }
            assert_eq!(
                Truncation::default().truncate_to_limit(&event, &json),
                Some(json),
                "it fits as it is"
            );
        }
    }

    #[test]
    fn large_batches_are_split_in_order() {
        let parts = |sizes: &[usize]| split_by_size(sizes.to_vec(), 10, |size| *size);
        assert_eq!(parts(&[4, 6, 1, 11, 3]), [vec![4, 6], vec![1], vec![11], vec![3]]);
        assert_eq!(parts(&[]), [Vec::<usize>::new()]);
    }
}
