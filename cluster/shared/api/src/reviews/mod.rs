//! The responses of webhooks, accepted and refused as by kube-apiserver. `kinds` has their types.
//!
//! The tests in `apiserver/tests/served/reference/webhooks` compare the two.

mod kinds;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::LazyLock;

use base::go_json::{self, Rules};
use regex::Regex;
use serde::de::DeserializeOwned;

use crate::schema;
use crate::status::Status;
pub use kinds::*;

/// Maximum number of bytes of a response that an error quotes.
const MAX_QUOTED_BYTES: usize = 256;

/// Reason why the body of a response is not the expected review.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("0-length response")]
    Empty,
    #[error("the response is neither JSON nor YAML: {0}")]
    Yaml(String),
    #[error("cannot decode the response: {0}")]
    Json(#[from] serde_json::Error),
    #[error("expected a response of {expected}, got {found}")]
    Kind { expected: String, found: String },
}

/// The parts of an HTTP response that decide whether it is an error.
pub struct Head<'a> {
    pub code: u16,
    pub content_type: &'a str,
    /// In seconds.
    pub retry_after: Option<u32>,
}

/// Returns the error that client-go makes of a response, if any.
pub fn check(head: &Head<'_>, body: &[u8]) -> Result<(), Status> {
    if !head.content_type.is_empty() && !is_media_type(head.content_type) {
        return Err(Status::internal(format!(
            "the response has an invalid Content-Type: {:?}",
            head.content_type
        )));
    }
    if (200..=206).contains(&head.code) {
        return Ok(());
    }
    if let Ok(sent) = decode::<ResultStatus>(body, "v1", "Status")
        && (sent.kind.as_str(), sent.status.as_str()) == ("Status", "Failure")
    {
        return Err(sent.into());
    }
    let text = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]);
    Err(generic_error(head.code, text.trim()).with_retry_after(head.retry_after.unwrap_or(0)))
}

/// Returns whether a review of a token, an access or an image is sent again after this error.
pub fn is_transient(error: &Status) -> bool {
    matches!(
        (&*error.reason, error.code),
        ("InternalError" | "Timeout" | "TooManyRequests", _) | ("", 500 | 504) | (_, 429)
    ) || error
        .details
        .as_ref()
        .is_some_and(|details| details.retry_after_seconds > 0 || error.reason == "ServerTimeout")
}

/// Decodes the body of a response, whatever its content type. `apiVersion` and `kind` may be absent.
pub fn decode<T: DeserializeOwned>(body: &[u8], api_version: &str, kind: &str) -> Result<T, DecodeError> {
    let json = as_json(body)?;
    let found: TypeMeta = go_json::read(&json, Rules::Unmarshal)?;
    let is_group = found.api_version.ends_with('/') && api_version.starts_with(&found.api_version);
    let has_version = is_group || ["", "/", api_version].contains(&found.api_version.as_str());
    if !has_version || !["", kind].contains(&found.kind.as_str()) {
        let expected = format!("{api_version}, Kind={kind}");
        return Err(DecodeError::Kind {
            expected,
            found: format!("{}, Kind={}", found.api_version, found.kind),
        });
    }
    Ok(go_json::read(&json, Rules::Kubernetes)?)
}

impl<Request: Default, Response: Default> Review<Request, Response> {
    /// Formats `apiVersion` and `kind`, as in Kubernetes' errors.
    pub fn gvk(&self) -> String {
        let slash = if self.api_version.contains('/') { "" } else { "/" };
        format!("{slash}{}, Kind={}", self.api_version, self.kind)
    }
}

/// A body is YAML unless it begins with a brace. So is JSON with a byte order mark.
fn as_json(body: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
    if body.is_empty() {
        return Err(DecodeError::Empty);
    }
    if body.trim_ascii_start().starts_with(b"{") {
        return Ok(body.into());
    }
    let text = base::config_file::to_text(body);
    let parsed = schema::parse_yaml(&text).map_err(|error| DecodeError::Yaml(error.to_string()))?;
    Ok(parsed.value.to_string().into_bytes().into())
}

/// Returns whether Go can parse a `Content-Type`.
fn is_media_type(text: &str) -> bool {
    static PATTERNS: LazyLock<[Regex; 2]> = LazyLock::new(|| {
        let token = r"[-!#$%&'*+.^_`{|}~0-9A-Za-z]+";
        let parameter = format!(r#";\s*({token})\s*=\s*({token}|"(?:[^"\\]|\\.)*")\s*"#);
        let whole = format!(r"^{token}(/{token})?\s*({parameter})*;?\s*$");
        [whole, parameter].map(|pattern| Regex::new(&pattern).expect("a constant pattern"))
    });
    if text == "application/json" {
        return true;
    }
    let [whole, parameter] = &*PATTERNS;
    let mut values = HashMap::new();
    let mut parameters = parameter.captures_iter(text).map(|found| found.extract().1);
    whole.is_match(text)
        && parameters.all(|[name, value]| {
            let value = value.trim_matches('"');
            *values.entry(name.to_lowercase()).or_insert(value) == value
        })
}

/// Returns the error for a response without a Status.
fn generic_error(code: u16, text: &str) -> Status {
    let (reason, message) = match code {
        400 => ("BadRequest", "the server rejected our request for an unknown reason".to_owned()),
        401 => ("Unauthorized", "the server has asked for the client to provide credentials".to_owned()),
        403 => ("Forbidden", text.to_owned()),
        404 => ("NotFound", "the server could not find the requested resource".to_owned()),
        405 => ("MethodNotAllowed", "the server does not allow this method on the requested resource".to_owned()),
        429 => ("TooManyRequests", "the server has received too many requests and has asked us to try again later".to_owned()),
        503 => ("ServiceUnavailable", "the server is currently unable to handle the request".to_owned()),
        504 => ("Timeout", "the server was unable to return a response in the time allotted, but may still be processing the request".to_owned()),
        500.. => ("InternalError", format!("an error on the server ({text:?}) has prevented the request from succeeding")),
        _ => ("", format!("the server responded with the status code {code} but did not return more information")),
    };
    Status::failure(code, reason, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_responses_use_client_go_messages() {
        for (code, body, message) in [
            (404, "", "the server could not find the requested resource"),
            (500, "oh\n", "an error on the server (\"oh\") has prevented the request from succeeding"),
            (302, "", "the server responded with the status code 302 but did not return more information"),
            (400, r#"{"kind": "Status", "status": "Failure", "message": "mine"}"#, "mine"),
        ] {
            let head = Head { code, content_type: "", retry_after: None };
            assert_eq!(check(&head, body.as_bytes()).unwrap_err().message, message);
        }
    }
}
