//! EventRateLimit: limits the rate of Events in total, per namespace, per user, or per source and object. Disabled
//! unless limits are configured. No IO; uses the clock and a lock.

use std::num::NonZeroUsize;
use std::time::Instant;

use api::json::Value;
use api::{FieldError, Status};
use lru::LruCache;
use parking_lot::Mutex;
use serde::Deserialize;

use crate::admission::Attributes;

const VERSIONS: [&str; 1] = ["eventratelimit.admission.k8s.io/v1alpha1"];
/// Default number of buckets per limit, as in Kubernetes.
const CACHED: u32 = 4096;
const TYPES: [&str; 4] = ["Server", "Namespace", "User", "SourceAndObject"];

/// `Configuration` of `eventratelimit.admission.k8s.io`: a list of limits.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct EventLimits {
    api_version: String,
    kind: String,
    limits: Vec<Limit>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Limit {
    r#type: String,
    /// Average rate in events per second.
    qps: i32,
    /// Size of the token bucket in events.
    burst: i32,
    cache_size: i32,
}

impl EventLimits {
    /// Parses the plugin's configuration.
    ///
    /// # Errors
    /// The kind is not supported, or a field is invalid.
    pub fn from_value(value: &Value) -> Result<Self, String> {
        let read: Self = api::json::from_value(value.clone()).map_err(|e| e.to_string())?;
        if read.kind != "Configuration" || !VERSIONS.contains(&read.api_version.as_str()) {
            return Err(format!("no kind {:?} is registered for version {:?}", read.kind, read.api_version));
        }
        let mut errors = Vec::new();
        if read.limits.is_empty() {
            errors.push(FieldError::invalid("limits", Value::Null, "must not be empty"));
        }
        for (i, limit) in read.limits.iter().enumerate() {
            let at = |field: &str| format!("limits[{i}].{field}");
            if !TYPES.contains(&limit.r#type.as_str()) {
                errors.push(FieldError::not_supported(at("type"), limit.r#type.clone(), TYPES));
            }
            for (field, given) in [("burst", limit.burst), ("qps", limit.qps)] {
                if given <= 0 {
                    errors.push(FieldError::invalid(at(field), given, "must be positive"));
                }
            }
            if limit.cache_size < 0 {
                errors.push(FieldError::invalid(at("cacheSize"), limit.cache_size, "must not be negative"));
            }
        }
        match errors.is_empty() {
            true => Ok(read),
            false => Err(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")),
        }
    }

    /// Returns whether no limits are configured.
    pub(crate) fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }
}

/// A token bucket.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    left: f64,
    since: Instant,
}

impl Bucket {
    /// Takes a token, if available.
    fn take(&mut self, limit: &Limit, now: Instant) -> bool {
        let more = now.saturating_duration_since(self.since).as_secs_f64() * f64::from(limit.qps);
        self.left = (self.left + more).min(f64::from(limit.burst));
        self.since = now;
        let is_there = self.left >= 1.0;
        self.left -= if is_there { 1.0 } else { 0.0 };
        is_there
    }
}

/// The token buckets of this server.
pub struct EventCounts(Vec<(Limit, Mutex<LruCache<String, Bucket>>)>);

impl EventCounts {
    pub fn new(limits: &EventLimits) -> Self {
        let counted = |limit: &Limit| {
            let wanted = u32::try_from(limit.cache_size).ok().filter(|n| *n > 0).unwrap_or(CACHED);
            let size = NonZeroUsize::new(wanted as usize).unwrap_or(NonZeroUsize::MIN);
            (limit.clone(), Mutex::new(LruCache::new(size)))
        };
        Self(limits.limits.iter().map(counted).collect())
    }

    /// Counts an event in every limit and returns an error message for each exceeded one.
    fn count(&self, now: Instant, key: impl Fn(&str) -> String) -> Vec<String> {
        let mut exceeded = Vec::new();
        for (limit, buckets) in &self.0 {
            let key = key(&limit.r#type);
            let full = || Bucket { left: f64::from(limit.burst), since: now };
            let is_there = buckets.lock().get_or_insert_mut(key.clone(), full).take(limit, now);
            if !is_there {
                exceeded.push(format!("limit reached on type {} for key {key}", limit.r#type));
            }
        }
        exceeded
    }
}

/// Rejects an Event that exceeds a limit, for both API groups of Events.
pub(crate) fn check(counts: &EventCounts, attributes: &Attributes<'_>, event: &Value) -> Result<(), Status> {
    if attributes.dry_run() {
        return Ok(());
    }
    let key = |kind: &str| match kind {
        "Namespace" => attributes.namespace().to_owned(),
        "User" => attributes.write.user.name.clone(),
        "SourceAndObject" => {
            let text = |path: &str| event.pointer(path).and_then(Value::as_str).unwrap_or_default();
            ["/source/component", "/source/host"].map(text).concat()
                + &["kind", "namespace", "name", "uid", "apiVersion"]
                    .map(|field| text(&format!("/involvedObject/{field}")))
                    .concat()
        }
        _ => String::new(),
    };
    let exceeded = counts.count(Instant::now(), key);
    match exceeded.as_slice() {
        [] => Ok(()),
        [one] => Err(Status::too_many_requests(one.clone(), RETRY_AFTER_S)),
        more => Err(Status::too_many_requests(format!("[{}]", more.join(", ")), RETRY_AFTER_S)),
    }
}

/// `Retry-After` in seconds: limits are at least one event per second.
const RETRY_AFTER_S: u32 = 1;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api::json::json;

    use super::*;

    fn configuration(limits: &Value) -> Value {
        json!({"apiVersion": VERSIONS[0], "kind": "Configuration", "limits": limits})
    }

    #[test]
    fn event_limit_refills_over_time() {
        let limits =
            json!([{"type": "Namespace", "qps": 2, "burst": 3}, {"type": "Server", "qps": 10, "burst": 5}]);
        let counts = EventCounts::new(&EventLimits::from_value(&configuration(&limits)).unwrap());
        let begin = Instant::now();
        let write = |namespace: &str, after_ms: u64| {
            let key = |kind: &str| if kind == "Server" { String::new() } else { namespace.to_owned() };
            counts.count(begin + Duration::from_millis(after_ms), key)
        };
        for _ in 0..3 {
            assert!(write("a", 0).is_empty());
        }
        assert_eq!(write("a", 0), ["limit reached on type Namespace for key a"]);
        assert!(write("b", 0).is_empty(), "another namespace has its own");
        assert_eq!(write("b", 0), ["limit reached on type Server for key "]);
        assert!(write("a", 500).is_empty(), "half a second is one more");
        assert_eq!(write("a", 500).len(), 1);
        for _ in 0..3 {
            assert!(write("a", 60_000).is_empty(), "no more than the burst is saved up");
        }
        assert_eq!(write("a", 60_000).len(), 1);
    }

    #[test]
    fn event_limit_errors_name_the_invalid_field() {
        let table = [
            (configuration(&json!([])), "limits: Invalid value: must not be empty"),
            (
                configuration(&json!([{"type": "Pod", "qps": 1, "burst": 1}])),
                "limits[0].type: Unsupported value",
            ),
            (
                configuration(&json!([{"type": "User", "qps": 0, "burst": 1}])),
                "limits[0].qps: Invalid value: 0",
            ),
            (json!({"apiVersion": "v1", "kind": "Configuration"}), "no kind \"Configuration\""),
        ];
        for (value, expected) in table {
            let error = EventLimits::from_value(&value).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
