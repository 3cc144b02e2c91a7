//! Responses of registries: their errors, and bodies of limited size.

use std::io::Read;
use std::time::Duration;

use reqwest::header::{CONTENT_ENCODING, HeaderMap, RETRY_AFTER};
use reqwest::{Response, StatusCode};

/// Maximum size of a token or error document, in bytes.
pub const MAX_DOCUMENT: usize = 1 << 20;
/// Maximum length of a registry's error message that is shown.
const MAX_MESSAGE: usize = 300;
/// Longest `Retry-After` that is obeyed. The other pulls of the node wait meanwhile.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Failure of a request to a registry.
#[derive(Debug)]
pub enum RegistryError {
    /// The repository, tag or blob does not exist.
    NotFound,
    /// Credentials are missing or wrong.
    Unauthorized(String),
    /// There was no connection, or it stayed silent.
    Unreachable(String),
    /// The connection ended before the response did.
    Interrupted(String),
    /// The registry limits the rate of requests. Contains the wait that it requires, if any.
    Busy(String, Option<Duration>),
    /// The registry or its proxy has an error of its own.
    Server(String),
    /// Any other error, with the registry's message.
    Other(String),
}

impl RegistryError {
    /// Returns whether the same request may succeed a little later.
    pub fn is_temporary(&self) -> bool {
        !matches!(self, Self::NotFound | Self::Unauthorized(_) | Self::Other(_))
    }

    /// Returns the wait that the registry requires.
    pub fn retry_after(&self) -> Option<Duration> {
        if let Self::Busy(_, wait) = self { *wait } else { None }
    }

    fn edit(mut self, change: impl FnOnce(&mut String)) -> RegistryError {
        match &mut self {
            Self::NotFound => {}
            Self::Unauthorized(text)
            | Self::Unreachable(text)
            | Self::Interrupted(text)
            | Self::Busy(text, _)
            | Self::Server(text)
            | Self::Other(text) => change(text),
        }
        self
    }

    /// Names the server that has failed, if that is not the registry itself.
    pub fn at(self, server: &str) -> RegistryError {
        self.edit(|text| *text = format!("{server}: {text}"))
    }

    /// Redacts secrets that a registry repeats in its message: everyone who can read the pod sees why a pull
    /// failed.
    pub fn redact(self, secrets: &[String]) -> RegistryError {
        self.edit(|text| {
            for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
                *text = text.replace(secret.as_str(), "***");
            }
        })
    }
}

/// Formats an error with its causes, because the outermost one only says that something failed.
pub fn connection_error(error: reqwest::Error) -> RegistryError {
    let error = error.without_url();
    let text = https::explain(&error);
    match error.is_connect() || error.is_timeout() {
        true => RegistryError::Unreachable(text),
        false => RegistryError::Interrupted(text),
    }
}

/// Returns a successful response, or the error of another one.
pub async fn check_status(response: Response) -> Result<Response, RegistryError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let wait = retry_after(response.headers());
    let body = read_limited(response, MAX_DOCUMENT).await.unwrap_or_default();
    Err(status_error(status, format!("{status}: {}", error_message(&body)), wait))
}

/// Parses a `Retry-After` header in seconds. A date or a long wait is ignored.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds)).filter(|wait| *wait <= MAX_WAIT)
}

pub fn status_error(status: StatusCode, text: String, wait: Option<Duration>) -> RegistryError {
    match status {
        StatusCode::NOT_FOUND => RegistryError::NotFound,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => RegistryError::Unauthorized(text),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT => RegistryError::Busy(text, wait),
        _ if status.is_server_error() && wait.is_some() => RegistryError::Busy(text, wait),
        _ if status.is_server_error() => RegistryError::Server(text),
        _ => RegistryError::Other(text),
    }
}

/// Returns the messages of an error document, or the beginning of any other text.
fn error_message(body: &[u8]) -> String {
    let json: Option<serde_json::Value> = serde_json::from_slice(body).ok();
    let errors = json.as_ref().and_then(|v| v["errors"].as_array());
    let messages: Vec<&str> = errors.into_iter().flatten().filter_map(|e| e["message"].as_str()).collect();
    let text = match messages.is_empty() {
        true => String::from_utf8_lossy(&body[..body.len().min(MAX_MESSAGE)]).into_owned(),
        false => messages.join(", "),
    };
    text.trim().chars().filter(|c| !c.is_control()).take(MAX_MESSAGE).collect()
}

/// Reads a document into memory, up to a maximum size. Some proxies compress it although the request forbids that.
pub async fn read_limited(mut response: Response, limit: usize) -> Result<Vec<u8>, RegistryError> {
    let too_large = || RegistryError::Other(format!("the response is larger than {limit} bytes"));
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(connection_error)? {
        if body.len() + chunk.len() > limit {
            return Err(too_large());
        }
        body.extend_from_slice(&chunk);
    }
    if response.headers().get(CONTENT_ENCODING).is_none_or(|encoding| encoding != "gzip") {
        return Ok(body);
    }
    let mut plain = Vec::new();
    let read = flate2::bufread::MultiGzDecoder::new(&body[..]).take(limit as u64 + 1).read_to_end(&mut plain);
    match read.map_err(|error| RegistryError::Other(format!("cannot decompress the response: {error}")))? {
        count if count > limit => Err(too_large()),
        _ => Ok(plain),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_errors_are_recognized() {
        for (status, temporary) in [(429, true), (503, true), (404, false), (401, false), (400, false)] {
            let status = StatusCode::from_u16(status).expect("status");
            assert_eq!(status_error(status, String::new(), None).is_temporary(), temporary, "{status}");
        }
    }

    #[test]
    fn long_messages_are_cut() {
        let long = serde_json::json!({"errors": [{"message": "no\n".repeat(1000)}]}).to_string();
        assert_eq!(error_message(long.as_bytes()), "no".repeat(MAX_MESSAGE / 2));
    }
}
