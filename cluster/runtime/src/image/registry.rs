//! HTTP client for registries: the pull part of the OCI distribution specification.
//!
//! `oci-client` is not used, because it aborts on machines without CA certificates, hides why a token was
//! refused, and reads manifests of any size.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use base::Secret;
use parking_lot::Mutex;
use reqwest::header::{
    ACCEPT, AUTHORIZATION, CONTENT_RANGE, HeaderMap, RANGE, RETRY_AFTER, WWW_AUTHENTICATE,
};
use reqwest::{Method, Response, StatusCode, Url};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::challenge::Challenge;
use super::hosts::{self, Endpoint};
use super::{redirects, tls};
use crate::spec::{RegistryAuth, RegistryConfig};

/// Maximum size of a token or error document, in bytes.
const MAX_DOCUMENT: usize = 1 << 20;
/// Maximum length of a registry's error message that is shown.
const MAX_MESSAGE: usize = 300;
/// Maximum number of cached tokens. When it is reached, all are removed; new ones can be requested.
const MAX_TOKENS: usize = 1000;
/// Lifetime of a token without `expires_in`, as the distribution specification defines it, and the longest one.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(60);
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of times that a request is repeated after the wait that the registry requires, and the longest such
/// wait. After a longer one, the pod's next attempt comes anyway.
const MAX_WAITS: usize = 3;
const MAX_WAIT: Duration = Duration::from_secs(10);
/// Digest of a manifest, in the response to a HEAD request.
const CONTENT_DIGEST: &str = "docker-content-digest";
/// Client ID for token services.
const CLIENT_ID: &str = "trireme";

/// Failure of a request to a registry.
#[derive(Debug)]
pub enum RegistryError {
    /// The repository, tag or blob does not exist.
    NotFound,
    /// Credentials are missing or wrong.
    Unauthorized(String),
    /// There was no response, or it was incomplete.
    Unreachable(String),
    /// The registry is overloaded, or limits the rate of requests. Contains the wait that it requires, if any.
    Busy(String, Option<Duration>),
    /// Any other error, with the registry's message.
    Other(String),
}

impl RegistryError {
    /// Returns whether the same request may succeed a little later.
    pub fn is_temporary(&self) -> bool {
        matches!(self, RegistryError::Unreachable(_) | RegistryError::Busy(..))
    }

    /// Redacts secrets that a registry repeats in its message: everyone who can read the pod sees why a pull
    /// failed.
    fn redact(mut self, secrets: &[String]) -> RegistryError {
        let (RegistryError::Unauthorized(text)
        | RegistryError::Unreachable(text)
        | RegistryError::Busy(text, _)
        | RegistryError::Other(text)) = &mut self
        else {
            return self;
        };
        for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
            *text = text.replace(secret.as_str(), "***");
        }
        self
    }
}

/// Error text of the HTTP client when a proxy refuses to open a tunnel.
const PROXY_REFUSED: &str = "tunnel error: unsuccessful";

/// HTTP clients and tokens for all registries.
pub struct Registries {
    /// Configuration of registries.
    pub cfg: RegistryConfig,
    /// Clients by host; the one with an empty host is for all hosts without certificates of their own.
    clients: Mutex<HashMap<String, reqwest::Client>>,
    /// Values of the `Authorization` header with their expiry, by repository and credential.
    tokens: Mutex<HashMap<String, (String, Instant)>>,
}

/// Request for a document of a repository.
struct DocumentRequest<'a> {
    method: Method,
    /// `manifests/REFERENCE` or `blobs/DIGEST`.
    path: String,
    accept: &'a str,
    /// Offset of the first requested byte.
    from: u64,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
    /// Seconds. Registries also send other types.
    #[serde(default)]
    expires_in: serde_json::Value,
}

/// Formats an error with its causes, because the outermost one only says that something failed.
pub fn unreachable(error: reqwest::Error) -> RegistryError {
    let error = error.without_url();
    let is_final = error.is_redirect();
    let mut text = https::explain(&error);
    if text.ends_with(PROXY_REFUSED) {
        text = "the HTTP proxy cannot connect to it".to_owned();
    }
    if is_final { RegistryError::Other(text) } else { RegistryError::Unreachable(text) }
}

impl Registries {
    /// Creates the registries without clients; these are created when they are first used.
    pub fn new(cfg: RegistryConfig) -> Registries {
        Registries { cfg, clients: Mutex::default(), tokens: Mutex::default() }
    }

    fn client(&self, host: &str) -> Result<reqwest::Client, RegistryError> {
        let settings = hosts::tls_settings(&self.cfg, host).filter(|s| tls::needs_own_client(s));
        let key = if settings.is_some() { host } else { "" };
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(key) {
            return Ok(client.clone());
        }
        let client = tls::client(&self.cfg, settings).map_err(RegistryError::Other)?;
        clients.insert(key.to_owned(), client.clone());
        Ok(client)
    }

    /// Downloads a manifest.
    pub async fn manifest(
        &self,
        endpoint: &Endpoint,
        auth: Option<&RegistryAuth>,
        reference: &str,
        accepted: &[&str],
        limit: u64,
    ) -> Result<Vec<u8>, RegistryError> {
        let path = format!("manifests/{reference}");
        let accept = &accepted.join(", ");
        let request = DocumentRequest { method: Method::GET, path, accept, from: 0 };
        read_limited(self.send(endpoint, auth, &request).await?, limit as usize).await
    }

    /// Requests the digest of a manifest without the manifest itself; `None` if the registry does not send it.
    pub async fn manifest_digest(
        &self,
        endpoint: &Endpoint,
        auth: Option<&RegistryAuth>,
        reference: &str,
        accepted: &[&str],
    ) -> Result<Option<String>, RegistryError> {
        let path = format!("manifests/{reference}");
        let accept = &accepted.join(", ");
        let request = DocumentRequest { method: Method::HEAD, path, accept, from: 0 };
        let response = self.send(endpoint, auth, &request).await?;
        Ok(response.headers().get(CONTENT_DIGEST).and_then(|d| d.to_str().ok()).map(str::to_owned))
    }

    /// Requests a blob from byte `from` on; returns the offset at which the response begins, which may be 0.
    pub async fn blob(
        &self,
        endpoint: &Endpoint,
        auth: Option<&RegistryAuth>,
        digest: &str,
        from: u64,
    ) -> Result<(Response, u64), RegistryError> {
        let path = format!("blobs/{digest}");
        let request = DocumentRequest { method: Method::GET, path, accept: "*/*", from };
        let response = self.send(endpoint, auth, &request).await?;
        let offset = match response.status() {
            StatusCode::PARTIAL_CONTENT => range_start(response.headers()),
            _ => Some(0),
        };
        match offset {
            Some(offset) if offset <= from => Ok((response, offset)),
            _ => Err(RegistryError::Other("the response has another part of the blob than requested".into())),
        }
    }

    /// Sends a request, and again if the registry asks for a short wait.
    async fn send(
        &self,
        endpoint: &Endpoint,
        auth: Option<&RegistryAuth>,
        request: &DocumentRequest<'_>,
    ) -> Result<Response, RegistryError> {
        let auth = auth.or_else(|| hosts::settings(&self.cfg, &endpoint.host)?.auth.as_ref());
        let mut secrets = auth.map(secrets).unwrap_or_default();
        let mut waits = 0;
        loop {
            match self.request(endpoint, auth, request, &mut secrets).await {
                Err(RegistryError::Busy(_, Some(wait))) if wait <= MAX_WAIT && waits < MAX_WAITS => {
                    tokio::time::sleep(wait).await;
                    waits += 1;
                }
                response => return response.map_err(|error| error.redact(&secrets)),
            }
        }
    }

    /// Sends a request, and again with credentials if the registry requires them. Adds all secrets that were
    /// sent to `secrets`.
    async fn request(
        &self,
        endpoint: &Endpoint,
        auth: Option<&RegistryAuth>,
        document: &DocumentRequest<'_>,
        secrets: &mut Vec<String>,
    ) -> Result<Response, RegistryError> {
        let client = self.client(&endpoint.host)?;
        let send = |url: Url, authorization: Option<String>| {
            let mut request = client.request(document.method.clone(), url).header(ACCEPT, document.accept);
            if document.from > 0 {
                request = request.header(RANGE, format!("bytes={}-", document.from));
            }
            if let Some(value) = authorization {
                request = request.header(AUTHORIZATION, value);
            }
            async { request.send().await.map_err(unreachable) }
        };
        let url = Url::parse(&endpoint.url(&document.path))
            .map_err(|e| RegistryError::Other(format!("invalid address: {e}")))?;
        let key = token_key(endpoint, auth);
        let cached = self.tokens.lock().get(&key).filter(|(_, expiry)| Instant::now() < *expiry).cloned();
        let mut authorization = cached.map(|(value, _)| value);
        let mut is_fresh = false;
        loop {
            secrets.extend(authorization.as_deref().map(without_scheme));
            let is_cached = authorization.is_some() && !is_fresh;
            let response = send(url.clone(), authorization.take()).await?;
            let at = response.url().clone();
            // Some registries refuse an expired token without a challenge.
            if is_cached && matches!(response.status(), StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN) {
                self.tokens.lock().remove(&key);
                continue;
            }
            if response.status() != StatusCode::UNAUTHORIZED {
                return check_status(response).await;
            }
            if at.origin() != url.origin() {
                // After a redirect to another origin, the credentials must not be sent (CVE-2020-15157).
                let (anonymous, _) = self.authorize(endpoint, &at, None, response.headers()).await?;
                return check_status(send(at, Some(anonymous)).await?).await;
            }
            if is_fresh {
                return check_status(response).await;
            }
            let requested = Instant::now();
            let (value, lifetime) = self.authorize(endpoint, &at, auth, response.headers()).await?;
            self.cache_token(key.clone(), (value.clone(), requested + lifetime));
            (authorization, is_fresh) = (Some(value), true);
        }
    }

    fn cache_token(&self, key: String, authorization: (String, Instant)) {
        let mut tokens = self.tokens.lock();
        if tokens.len() >= MAX_TOKENS {
            tokens.clear();
        }
        tokens.insert(key, authorization);
    }

    /// Answers the authentication challenge of the server `at` that URL; returns the value of the
    /// `Authorization` header, and its lifetime.
    async fn authorize(
        &self,
        endpoint: &Endpoint,
        at: &Url,
        auth: Option<&RegistryAuth>,
        headers: &HeaderMap,
    ) -> Result<(String, Duration), RegistryError> {
        let challenges = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|v| v.to_str().ok());
        let challenges: Vec<Challenge> = challenges.filter_map(Challenge::parse).collect();
        if let Some(token) = auth.and_then(|a| a.token.as_ref()).map(Secret::expose) {
            return Ok((format!("Bearer {token}"), MAX_LIFETIME));
        }
        if let Some(bearer) = challenges.iter().find(|c| c.scheme == "bearer") {
            return self.fetch_token(endpoint, at, bearer, auth).await;
        }
        let basic = auth.filter(|a| !a.username.is_empty()).map(basic);
        match (challenges.iter().any(|c| c.scheme == "basic"), basic) {
            (true, Some(basic)) => Ok((basic, MAX_LIFETIME)),
            (true, None) => Err(RegistryError::Unauthorized("no basic auth credentials".into())),
            (false, _) => Err(RegistryError::Unauthorized("401 Unauthorized".into())),
        }
    }

    async fn fetch_token(
        &self,
        endpoint: &Endpoint,
        at: &Url,
        challenge: &Challenge,
        auth: Option<&RegistryAuth>,
    ) -> Result<(String, Duration), RegistryError> {
        let realm = challenge
            .get("realm")
            .ok_or_else(|| RegistryError::Unauthorized("challenge without realm".into()))?;
        let mut url = Url::parse(realm).map_err(|e| RegistryError::Other(format!("token realm: {e}")))?;
        if url.scheme() != "https" && at.scheme() == "https" {
            return Err(RegistryError::Other(
                "the registry requests credentials over an unencrypted connection".into(),
            ));
        }
        redirects::check(&self.cfg, at, &url)
            .map_err(|reason| RegistryError::Other(format!("token realm: {reason}")))?;
        let scope = format!("repository:{}:pull", endpoint.repository);
        let mut parameters = vec![("scope", challenge.get("scope").unwrap_or(&scope).as_str())];
        parameters.extend(challenge.get("service").map(|service| ("service", service.as_str())));
        let client =
            self.client(&url.host_str().map(|host| with_port(host, url.port())).unwrap_or_default())?;
        let request = match auth {
            // An identity token represents its user; it is exchanged for an access token with an OAuth 2
            // refresh request.
            Some(auth) if auth.username.is_empty() && !auth.password.expose().is_empty() => {
                parameters.extend([("grant_type", "refresh_token"), ("client_id", CLIENT_ID)]);
                parameters.push(("refresh_token", auth.password.expose()));
                client
                    .post(url)
                    .header("Content-Type", "application/x-www-form-urlencoded")
                    .body(form(&parameters))
            }
            _ => {
                url.query_pairs_mut().extend_pairs(parameters);
                let request = client.get(url);
                match auth.filter(|auth| !auth.username.is_empty()) {
                    Some(auth) => request.header(AUTHORIZATION, basic(auth)),
                    None => request,
                }
            }
        };
        let response = request.header(ACCEPT, "application/json").send().await.map_err(unreachable)?;
        let status = response.status();
        let body = read_limited(response, MAX_DOCUMENT).await?;
        if !status.is_success() {
            return Err(error_for(
                status,
                format!("token service returned {status}: {}", error_message(&body)),
                None,
            ));
        }
        let token: Token =
            serde_json::from_slice(&body).map_err(|e| RegistryError::Other(format!("token service: {e}")))?;
        let seconds = token.expires_in.as_u64().filter(|seconds| *seconds > 0);
        let lifetime = seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs).min(MAX_LIFETIME);
        let token = token.token.or(token.access_token);
        token
            .map(|t| (format!("Bearer {t}"), lifetime))
            .ok_or_else(|| RegistryError::Other("token service returned no token".into()))
    }
}

/// Returns the cache key of a token. It includes the secret, because another pod may give the same user name
/// with a wrong secret.
fn token_key(endpoint: &Endpoint, auth: Option<&RegistryAuth>) -> String {
    let mut hash = Sha256::new();
    let parts = |a: &&RegistryAuth| {
        [a.username.clone(), a.password.expose().clone(), a.token.clone().unwrap_or_default().into_exposed()]
    };
    for part in auth.iter().flat_map(parts) {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    format!("{}/{} {}", endpoint.base, endpoint.repository, hex::encode(hash.finalize()))
}

/// Returns the secrets of a credential, plain and in the encodings in which they are sent.
fn secrets(auth: &RegistryAuth) -> Vec<String> {
    let pairs = [("", auth.password.expose().as_str())];
    let encoded = form(&pairs).trim_start_matches('=').to_owned();
    vec![
        auth.password.expose().clone(),
        encoded,
        auth.token.clone().unwrap_or_default().into_exposed(),
        without_scheme(&basic(auth)),
    ]
}

/// Returns the value of an `Authorization` header without its scheme.
fn without_scheme(authorization: &str) -> String {
    authorization.split_once(' ').map_or(authorization, |(_, secret)| secret).to_owned()
}

fn with_port(host: &str, port: Option<u16>) -> String {
    port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

fn form(pairs: &[(&str, &str)]) -> String {
    let mut url = Url::parse("http://form").unwrap_or_else(|e| unreachable!("a constant address: {e}"));
    url.query_pairs_mut().extend_pairs(pairs);
    url.query().unwrap_or_default().to_owned()
}

fn basic(auth: &RegistryAuth) -> String {
    use base64::Engine;
    let pair = format!("{}:{}", auth.username, auth.password.expose());
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))
}

/// Parses the start of a `Content-Range` header: 100 for `bytes 100-199/200`.
fn range_start(headers: &HeaderMap) -> Option<u64> {
    let range = headers.get(CONTENT_RANGE)?.to_str().ok()?.strip_prefix("bytes ")?;
    range.split_once('-')?.0.trim().parse().ok()
}

/// Returns a successful response, or the error of another one.
async fn check_status(response: Response) -> Result<Response, RegistryError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let wait = retry_after(response.headers());
    let body = read_limited(response, MAX_DOCUMENT).await.unwrap_or_default();
    Err(error_for(status, format!("{status}: {}", error_message(&body)), wait))
}

/// Parses a `Retry-After` header in seconds. A date is ignored.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok().map(Duration::from_secs)
}

fn error_for(status: StatusCode, text: String, wait: Option<Duration>) -> RegistryError {
    match status {
        StatusCode::NOT_FOUND => RegistryError::NotFound,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => RegistryError::Unauthorized(text),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT => RegistryError::Busy(text, wait),
        _ if status.is_server_error() => RegistryError::Busy(text, wait),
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

/// Reads a response body into memory, up to a maximum size.
pub async fn read_limited(mut response: Response, limit: usize) -> Result<Vec<u8>, RegistryError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        if body.len() + chunk.len() > limit {
            return Err(RegistryError::Other(format!("the response is larger than {limit} bytes")));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_cached_per_secret() {
        let endpoint = Endpoint {
            host: "h".into(),
            base: "https://h/v2".into(),
            repository: "r".into(),
            registry: None,
        };
        let auth = |username: &str, password: &str, token: Option<&str>| RegistryAuth {
            username: username.into(),
            password: password.into(),
            token: token.map(Secret::from),
        };
        let all = [
            None,
            Some(auth("a", "b", None)),
            Some(auth("a", "c", None)),
            Some(auth("ab", "", None)),
            Some(auth("a", "b", Some("t"))),
        ];
        let keys: std::collections::HashSet<String> =
            all.iter().map(|auth| token_key(&endpoint, auth.as_ref())).collect();
        assert_eq!(keys.len(), all.len());
        assert!(!format!("{:?}", all[1]).contains("\"b\""), "secrets are not printed");
    }

    #[test]
    fn secrets_are_redacted_in_error_messages() {
        let auth = RegistryAuth { username: "ada".into(), password: "p&w".into(), token: Some("t0k".into()) };
        let message = format!("ada, p&w, p%26w, t0k and {} are wrong", without_scheme(&basic(&auth)));
        let RegistryError::Other(redacted) = RegistryError::Other(message).redact(&secrets(&auth)) else {
            panic!("another variant")
        };
        assert_eq!(redacted, "ada, ***, ***, *** and *** are wrong");
        let long = serde_json::json!({"errors": [{"message": "no\n".repeat(1000)}]}).to_string();
        assert_eq!(error_message(long.as_bytes()), "no".repeat(MAX_MESSAGE / 2));
    }

    #[test]
    fn the_number_of_cached_tokens_is_limited() {
        let registries = Registries::new(RegistryConfig::default());
        for n in 0..3 * MAX_TOKENS {
            registries.cache_token(n.to_string(), ("Bearer x".to_owned(), Instant::now()));
            let tokens = registries.tokens.lock();
            assert!(tokens.len() <= MAX_TOKENS && tokens.contains_key(&n.to_string()));
        }
    }

    #[test]
    fn temporary_errors_are_recognized() {
        for (status, temporary) in [(429, true), (503, true), (404, false), (401, false), (400, false)] {
            let status = StatusCode::from_u16(status).expect("status");
            assert_eq!(error_for(status, String::new(), None).is_temporary(), temporary, "{status}");
        }
        for (value, start) in [("bytes 100-199/200", Some(100)), ("bytes */200", None), ("items 1-2/3", None)]
        {
            let headers = HeaderMap::from_iter([(CONTENT_RANGE, value.parse().expect("value"))]);
            assert_eq!(range_start(&headers), start, "{value}");
        }
        assert_eq!(form(&[("a", "b c"), ("d", "&")]), "a=b+c&d=%26");
    }
}
