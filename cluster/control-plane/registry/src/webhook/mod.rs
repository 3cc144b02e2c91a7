//! Webhook requests: posts JSON to an HTTPS URL or to a Service, verified with the `caBundle` of the configuration.
//! Connections and TLS configurations are reused. A circuit breaker limits the effect of unresponsive webhooks.

mod breaker;
mod clients;
mod credentials;
mod service;
mod target;

pub use breaker::Caller;
pub use clients::Dialer;
pub use credentials::WebhookCredentials;
pub use service::{node_of_endpoint, service_endpoint, service_host};

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::json::Value;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use http::{Request, Response};
use https::{Client, HttpsError};

use crate::storage::Store;
use breaker::{Breakers, Outcome};
use clients::Clients;
use target::Target;

/// Maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Maximum number of bytes of a response that an error quotes.
const MAX_QUOTED_BYTES: usize = 256;

/// Reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("invalid webhook configuration: {0}")]
    Config(String),
    #[error("Post {url:?}: {why}")]
    Failed { url: String, why: String },
    #[error("Post {url:?}: context deadline exceeded")]
    Timeout { url: String },
    #[error(
        "Post {url:?}: not called: it did not answer in time before, and one request at a time asks it until it does"
    )]
    CircuitOpen { url: String },
    #[error("{}", status_message(*.code, .text))]
    ErrorResponse { code: u16, text: String },
}

impl CallError {
    /// Returns the corresponding HTTP status code.
    pub fn code(&self) -> u16 {
        match self {
            CallError::Config(_) => 500,
            CallError::Failed { .. } | CallError::Timeout { .. } | CallError::CircuitOpen { .. } => 503,
            CallError::ErrorResponse { code, .. } => *code,
        }
    }
}

/// Returns the message of Kubernetes' clients for an error response.
fn status_message(code: u16, text: &str) -> String {
    match code {
        400 => "the server rejected our request for an unknown reason".to_owned(),
        401 => "the server has asked for the client to provide credentials".to_owned(),
        403 => text.to_owned(),
        404 => "the server could not find the requested resource".to_owned(),
        405 => "the server does not allow this method on the requested resource".to_owned(),
        429 => "the server has received too many requests and has asked us to try again later".to_owned(),
        503 => "the server is currently unable to handle the request".to_owned(),
        504 => "the server was unable to return a response in the time allotted, but may still be processing the request".to_owned(),
        500.. => format!("an error on the server ({text:?}) has prevented the request from succeeding"),
        _ => format!("the server responded with the status code {code} but did not return more information"),
    }
}

/// Gets the description of each webhook that is not called, such as `mutating webhook NAME`.
pub type SkippedWebhooks = Arc<dyn Fn(String) + Send + Sync>;

/// Calls webhooks.
pub struct Webhooks {
    clients: Clients,
    breakers: Breakers,
    /// If it is set, no webhook is called: admission allows the request, and a conversion only changes `apiVersion`.
    pub(crate) skipped: Option<SkippedWebhooks>,
}

impl Webhooks {
    pub fn new(store: Arc<Store>, dialer: Arc<dyn Dialer>, skipped: Option<SkippedWebhooks>) -> Self {
        Self { clients: Clients::new(store, dialer), breakers: Breakers::default(), skipped }
    }

    /// Posts `body` (JSON) to the server of a `clientConfig` and returns the response, all within `limit`.
    /// `credentials`: those of all servers.
    pub async fn call(
        &self,
        config: &Value,
        credentials: &WebhookCredentials,
        body: Bytes,
        limit: Duration,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let target = Target::from_config(config, limit).map_err(CallError::Config)?;
        let credentials = credentials.of(&target.name, target.port);
        let client = self.clients.get(config, &target, credentials).map_err(CallError::Config)?;
        let Some(permit) = self.breakers.enter(&target.breaker, caller) else {
            return Err(CallError::CircuitOpen { url: target.url });
        };
        let start = Instant::now();
        // Boxed, so that the futures of writes stay small.
        let token = credentials
            .and_then(|credentials| credentials.token.as_ref())
            .map(|token| token.expose().as_str());
        let exchange = Box::pin(post(&client, &target, token, body));
        let outcome = tokio::time::timeout(caller.limit(limit), exchange).await;
        permit.leave(match &outcome {
            Ok(Ok(_)) => Outcome::Responded(start.elapsed()),
            Ok(Err(_)) => Outcome::Failed,
            Err(_) => Outcome::Timeout,
        });
        match outcome {
            Err(_) => Err(CallError::Timeout { url: target.url }),
            Ok(Err(error)) => Err(CallError::Failed { url: target.url, why: error.to_string() }),
            Ok(Ok(response)) if response.status().is_success() => Ok(response.into_body()),
            Ok(Ok(response)) => {
                let quote = &response.body()[..response.body().len().min(MAX_QUOTED_BYTES)];
                Err(CallError::ErrorResponse {
                    code: response.status().as_u16(),
                    text: String::from_utf8_lossy(quote).into_owned(),
                })
            }
        }
    }
}

async fn post(
    client: &Client,
    target: &Target,
    token: Option<&str>,
    body: Bytes,
) -> Result<Response<Bytes>, HttpsError> {
    let mut request = Request::post(&target.url).header(CONTENT_TYPE, "application/json");
    request = request.header(ACCEPT, "application/json, */*").header(USER_AGENT, "kube-apiserver-admission");
    if target.is_service {
        // With the port 443, too.
        request = request.header(HOST, &target.authority);
    }
    if let Some(token) = token {
        let value = HeaderValue::from_str(&format!("Bearer {token}"));
        let mut value = value.map_err(|_| HttpsError::Invalid("the token is not a valid header".into()))?;
        value.set_sensitive(true);
        request = request.header(AUTHORIZATION, value);
    }
    client
        .send(request.body(body).map_err(|error| HttpsError::Invalid(error.to_string()))?, MAX_RESPONSE_BYTES)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_responses_use_client_go_messages() {
        assert_eq!(status_message(404, ""), "the server could not find the requested resource");
        let text = "an error on the server (\"oh\") has prevented the request from succeeding";
        assert_eq!(status_message(500, "oh"), text);
        let text = "the server responded with the status code 302 but did not return more information";
        assert_eq!(status_message(302, ""), text);
    }
}
