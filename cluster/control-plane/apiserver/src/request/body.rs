//! Request body, received once and up to a limit.

use std::sync::OnceLock;

use api::Status;
use bytes::{Bytes, BytesMut};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty};
use parking_lot::Mutex;
use tower::BoxError;

use super::RequestInfo;

/// Maximum size of a body in bytes. Larger ones are refused with 413, as in Kubernetes.
pub(crate) const MAX_BODY_BYTES: usize = 3 << 20;

/// Request body, from a connection or from this process.
pub(crate) struct RequestBody {
    unread: Mutex<Option<UnsyncBoxBody<Bytes, BoxError>>>,
    received: OnceLock<Result<Bytes, Status>>,
}

impl RequestBody {
    pub(crate) fn new<B>(body: B) -> Self
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Self { unread: Mutex::new(Some(body.map_err(Into::into).boxed_unsync())), received: OnceLock::new() }
    }

    /// Returns the unread body, for a proxy. Empty at the second call.
    pub(crate) fn take(&self) -> UnsyncBoxBody<Bytes, BoxError> {
        let taken = self.unread.lock().take();
        taken.unwrap_or_else(|| Empty::new().map_err(|never| match never {}).boxed_unsync())
    }

    /// Reads the whole body. Later calls have the same result.
    pub(crate) async fn read(&self) -> Result<Bytes, Status> {
        if let Some(received) = self.received.get() {
            return received.clone();
        }
        let received = self.receive().await;
        self.received.get_or_init(|| received).clone()
    }

    async fn receive(&self) -> Result<Bytes, Status> {
        let mut body = self.take();
        let mut first: Option<Bytes> = None;
        let mut more = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|e| Status::bad_request(format!("cannot read the request body: {e}")))?;
            let Ok(data) = frame.into_data() else { continue };
            if first.as_ref().map_or(0, Bytes::len) + more.len() + data.len() > MAX_BODY_BYTES {
                return Err(Status::request_entity_too_large(format!("limit is {MAX_BODY_BYTES}")));
            }
            match &first {
                None => first = Some(data),
                Some(_) => more.extend_from_slice(&data),
            }
        }
        match (first, more.is_empty()) {
            (None, _) => Ok(Bytes::new()),
            (Some(all), true) => Ok(all),
            (Some(head), false) => {
                let mut joined = BytesMut::with_capacity(head.len() + more.len());
                joined.extend_from_slice(&head);
                joined.extend_from_slice(&more);
                Ok(joined.freeze())
            }
        }
    }
}

/// Returns whether a small body can cause much work: by aliases of YAML, copies of a JSON patch, or patterns and
/// expressions, which are compiled.
pub(super) fn may_expand(info: &RequestInfo, content_type: &str, body: &[u8]) -> bool {
    let has = |text: &[u8]| body.windows(text.len()).any(|part| part == text);
    match (info.resource.as_str(), content_type) {
        ("customresourcedefinitions" | "validatingadmissionpolicies" | "mutatingadmissionpolicies", _)
            if info.subresource.is_empty() =>
        {
            true
        }
        // JSON and YAML can write any letter as an escape.
        ("resourceclaims" | "resourceclaimtemplates", _) if has(b"expression") || has(b"\\") => true,
        (_, "application/json-patch+json") => has(b"copy") || has(b"\\u"),
        _ => content_type.ends_with("yaml") && body.contains(&b'*') && body.contains(&b'&'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_that_expand_are_heavy() {
        let claims = "/apis/resource.k8s.io/v1/namespaces/n/resourceclaims";
        let maps = "/api/v1/namespaces/n/configmaps";
        for (path, content_type, body, expected) in [
            (maps, "application/yaml", "a: &a [1]\nb: *a", true),
            (maps, "application/apply-patch+yaml", "verbs: ['*']", false),
            (maps, "application/json", r#"{"a": "*&"}"#, false),
            (maps, "application/json-patch+json", r#"[{"op": "\u0063opy"}]"#, true),
            (maps, "application/json-patch+json", r#"[{"op": "add"}]"#, false),
            (claims, "application/json", r#"{"cel": {"expression": "true"}}"#, true),
            (claims, "application/json", "{}", false),
        ] {
            let info = RequestInfo::parse(&http::Method::POST, path, false, None);
            assert_eq!(may_expand(&info, content_type, body.as_bytes()), expected, "{body}");
        }
    }
}
