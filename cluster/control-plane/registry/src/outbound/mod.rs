//! Clients of services in the server's configuration files: token issuers, webhooks for authentication, authorization
//! and image policy, and audit backends. Connections are reused.

mod exchange;
mod kubeconfig;
mod response_cache;

pub(crate) use exchange::{Redirects, exchange, review_body};
pub use kubeconfig::{KubeconfigError, from_file};
pub use response_cache::ResponseCache;

use std::time::Duration;

use api::json::{Value, text};
use api::reviews;
use base::go_json::{self, Rules};
use base::{Backoff, Secret};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method, Request, Response};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use serde::de::DeserializeOwned;

use https::{CONNECT_TIMEOUT, Client, HttpsError, Roots, config_with_roots, redact_password};

/// Maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Maximum number of bytes of an error response that are reported.
const MAX_QUOTED_BYTES: usize = 256;
/// Maximum number of attempts of a request with retries.
const MAX_ATTEMPTS: u32 = 5;
/// Pauses between the attempts.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(500), Duration::MAX).with_factor(1.5);
const AGENT: &str = concat!("trireme/", env!("CARGO_PKG_VERSION"));

/// Reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum OutboundError {
    #[error("{method} {url:?}: {why}")]
    Failed { method: Method, url: String, why: String },
    #[error("{method} {url:?}: context deadline exceeded")]
    Timeout { method: Method, url: String },
    #[error("{method} {url:?}: the server answered with status {code}: {text}")]
    Refused { method: Method, url: String, code: u16, text: String },
}

impl OutboundError {
    fn failed(method: Method, url: &str, why: impl ToString) -> Self {
        Self::Failed { method, url: redact_password(url).into_owned(), why: why.to_string() }
    }

    fn refused(method: Method, url: &str, code: u16, text: String) -> Self {
        Self::Refused { method, url: redact_password(url).into_owned(), code, text }
    }

    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout { .. } | Self::Refused { code: 504, .. })
    }
}

/// Trusted CAs, and the credentials of this server.
#[derive(Clone, Default)]
pub struct Trust {
    /// PEM; `None`: the machine's CAs.
    pub roots: Option<String>,
    /// Certificate chain and key, PEM.
    pub client: Option<(String, Secret)>,
    /// Expected name in the service's certificate, if it is not the URL's host.
    pub server_name: Option<String>,
    /// Bearer token of each request.
    pub bearer: Option<Secret>,
}

/// Reason why certificates or keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("certificate authority: {0}")]
    Roots(String),
    #[error("client certificate: {0}")]
    Client(String),
    #[error("server name {0:?} is neither a DNS name nor an IP address")]
    Name(String),
    #[error("the token contains characters that are not allowed in a header")]
    Bearer,
    #[error(transparent)]
    Proxy(#[from] HttpsError),
}

/// Client with fixed CAs and credentials.
pub struct OutboundClient {
    client: Client,
    headers: HeaderMap,
}

impl OutboundClient {
    pub fn new(trust: &Trust) -> Result<Self, TrustError> {
        if let Some(name) = &trust.server_name {
            ServerName::try_from(name.as_str()).map_err(|_| TrustError::Name(name.clone()))?;
        }
        let mut headers = HeaderMap::new();
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        if let Some(token) = &trust.bearer {
            headers.insert(AUTHORIZATION, bearer(token.expose())?);
        }
        let client = match &trust.server_name {
            Some(name) => Client::with_server_name(client_config(trust)?, name.clone(), CONNECT_TIMEOUT),
            None => Client::new(client_config(trust)?)?,
        };
        Ok(Self { client, headers })
    }

    /// Returns a client with the same CAs and this bearer token.
    pub fn with_bearer(&self, token: &str) -> Result<Self, TrustError> {
        let mut headers = self.headers.clone();
        headers.insert(AUTHORIZATION, bearer(token)?);
        Ok(Self { client: self.client.clone(), headers })
    }

    /// Fetches a document in any format.
    pub async fn get_bytes(&self, url: &str, limit: Duration) -> Result<Bytes, OutboundError> {
        let response = self.send(Method::GET, url, Bytes::new(), Redirects::All, limit).await?;
        successful(Method::GET, url, response)
    }

    /// Fetches a JSON document.
    pub async fn get<T: DeserializeOwned>(&self, url: &str, limit: Duration) -> Result<T, OutboundError> {
        go_json::read(&self.get_bytes(url, limit).await?, Rules::Unmarshal).map_err(|error| {
            OutboundError::failed(Method::GET, url, format!("cannot decode the response: {error}"))
        })
    }

    /// Posts a JSON document to a service whose response needs no content.
    pub async fn post_bytes(&self, url: &str, body: Bytes, limit: Duration) -> Result<Bytes, OutboundError> {
        let response = self.send(Method::POST, url, body, Redirects::WithBody, limit).await?;
        successful(Method::POST, url, response)
    }

    /// Posts a review and returns the response. Retries with a backoff if the service is temporarily unavailable.
    pub async fn review<T: DeserializeOwned>(
        &self,
        url: &str,
        review: &Value,
        limit: Duration,
    ) -> Result<T, OutboundError> {
        let body = Bytes::from(review.to_string());
        let (mut backoff, mut attempts) = (BACKOFF, 0);
        loop {
            let (error, is_transient) = match self
                .send(Method::POST, url, body.clone(), Redirects::All, limit)
                .await
            {
                Ok(response) => match (response.status().as_u16(), review_body(response)) {
                    (_, Ok(body)) => {
                        let decoded =
                            reviews::decode(&body, text(review, "apiVersion"), text(review, "kind"));
                        return decoded.map_err(|error| OutboundError::failed(Method::POST, url, error));
                    }
                    (code, Err(status)) => {
                        let is_transient = reviews::is_transient(&status);
                        (OutboundError::refused(Method::POST, url, code, status.message), is_transient)
                    }
                },
                Err(error) => {
                    let is_reset = matches!(&error, OutboundError::Failed { why, .. } if why == "connection reset by peer");
                    (error, is_reset)
                }
            };
            attempts += 1;
            if !is_transient || attempts == MAX_ATTEMPTS {
                return Err(error);
            }
            tracing::debug!(%error, "retrying the request");
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn send(
        &self,
        method: Method,
        url: &str,
        body: Bytes,
        redirects: Redirects,
        limit: Duration,
    ) -> Result<Response<Bytes>, OutboundError> {
        let request = Request::builder().method(method.clone()).uri(url).body(body);
        let mut request = request.map_err(|_| OutboundError::failed(method.clone(), url, "not a URL"))?;
        *request.headers_mut() = self.headers.clone();
        if !request.body().is_empty() {
            request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        // Boxed: it is rarely needed, and would enlarge the futures of all requests.
        let response = Box::pin(exchange(&self.client, request, redirects, MAX_RESPONSE_BYTES));
        match tokio::time::timeout(limit, response).await {
            Err(_) => Err(OutboundError::Timeout { method, url: redact_password(url).into_owned() }),
            Ok(response) => response.map_err(|error| OutboundError::failed(method, url, error)),
        }
    }
}

fn bearer(token: &str) -> Result<HeaderValue, TrustError> {
    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).map_err(|_| TrustError::Bearer)?;
    value.set_sensitive(true);
    Ok(value)
}

/// Returns the body of a successful response.
fn successful(method: Method, url: &str, response: Response<Bytes>) -> Result<Bytes, OutboundError> {
    let (head, body) = response.into_parts();
    if head.status.is_success() {
        return Ok(body);
    }
    let text = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]).into_owned();
    Err(OutboundError::refused(method, url, head.status.as_u16(), text))
}

fn client_config(trust: &Trust) -> Result<ClientConfig, TrustError> {
    let roots = match &trust.roots {
        // An empty file must not select the machine's CAs.
        Some(pem) if pem.is_empty() => Err("it is empty".to_owned()),
        pem => Roots::from_pem_or_machine(pem.as_deref().unwrap_or_default().as_bytes()),
    };
    let builder = config_with_roots(roots.map_err(TrustError::Roots)?);
    with_client_certificate(builder, trust.client.as_ref())
}

/// Completes a TLS configuration with a client certificate and its key, as PEM.
pub(crate) fn with_client_certificate(
    builder: https::ClientBuilder,
    client: Option<&(String, Secret)>,
) -> Result<ClientConfig, TrustError> {
    https::with_identity(builder, client.map(|(chain, key)| (chain.as_bytes(), key.expose().as_bytes())))
        .map_err(TrustError::Client)
}
