//! Clients of services in the server's configuration files: token issuers, webhooks for authentication, authorization
//! and image policy, and audit backends. Connections are reused.

mod kubeconfig;
mod response_cache;

pub use kubeconfig::{KubeconfigError, from_file};
pub use response_cache::ResponseCache;

use std::time::Duration;

use api::json::Value;
use base::Backoff;
use base::Secret;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method, Request, Response};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;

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
    /// Returns whether a retry may succeed, and the failed request had no effect.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Refused { code: 429 | 500 | 504, .. })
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
        self.send(Method::GET, url, Bytes::new(), limit).await
    }

    /// Fetches a JSON document.
    pub async fn get(&self, url: &str, limit: Duration) -> Result<Value, OutboundError> {
        let response = self.get_bytes(url, limit).await?;
        parsed(Method::GET, url, &response)
    }

    /// Posts a JSON document and returns the JSON response.
    pub async fn post(&self, url: &str, body: &Value, limit: Duration) -> Result<Value, OutboundError> {
        let response = self.post_bytes(url, Bytes::from(body.to_string()), limit).await?;
        parsed(Method::POST, url, &response)
    }

    /// Posts a JSON document to a service whose response needs no content.
    pub async fn post_bytes(&self, url: &str, body: Bytes, limit: Duration) -> Result<Bytes, OutboundError> {
        self.send(Method::POST, url, body, limit).await
    }

    /// Like [`post`](Self::post), but retries with a backoff if the service is temporarily unavailable.
    pub async fn post_with_retries(
        &self,
        url: &str,
        body: &Value,
        limit: Duration,
    ) -> Result<Value, OutboundError> {
        let mut backoff = BACKOFF;
        for _ in 1..MAX_ATTEMPTS {
            match self.post(url, body, limit).await {
                Err(error) if error.is_transient() => tracing::debug!(%error, "retrying the request"),
                outcome => return outcome,
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        self.post(url, body, limit).await
    }

    /// Returns the body of a successful response.
    async fn send(
        &self,
        method: Method,
        url: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, OutboundError> {
        // Boxed: it is rarely needed, and would enlarge the futures of all requests.
        let exchange = Box::pin(self.exchange(method.clone(), url, body));
        let outcome = tokio::time::timeout(limit, exchange).await;
        let url = || redact_password(url).into_owned();
        match outcome {
            Err(_) => Err(OutboundError::Timeout { method, url: url() }),
            Ok(Err(error)) => Err(OutboundError::Failed { method, url: url(), why: error.to_string() }),
            Ok(Ok(response)) if response.status().is_success() => Ok(response.into_body()),
            Ok(Ok(response)) => {
                let code = response.status().as_u16();
                let body = response.body();
                let text = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]).into_owned();
                Err(OutboundError::Refused { method, url: url(), code, text })
            }
        }
    }

    async fn exchange(&self, method: Method, url: &str, body: Bytes) -> Result<Response<Bytes>, HttpsError> {
        let request = Request::builder().method(method).uri(url).body(body);
        let mut request = request.map_err(|_| HttpsError::Invalid("not a URL".to_owned()))?;
        *request.headers_mut() = self.headers.clone();
        if !request.body().is_empty() {
            request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        self.client.send(request, MAX_RESPONSE_BYTES).await
    }
}

fn bearer(token: &str) -> Result<HeaderValue, TrustError> {
    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).map_err(|_| TrustError::Bearer)?;
    value.set_sensitive(true);
    Ok(value)
}

fn parsed(method: Method, url: &str, response: &Bytes) -> Result<Value, OutboundError> {
    serde_json::from_slice(response).map_err(|error| OutboundError::Failed {
        method,
        url: redact_password(url).into_owned(),
        why: format!("the response is not JSON: {error}"),
    })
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
