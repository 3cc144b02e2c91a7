//! HTTP client for registries: the pull part of the OCI distribution specification.
//!
//! `oci-client` is not used, because it aborts on machines without CA certificates, hides why a token was
//! refused, and reads manifests of any size.

pub(crate) mod address;
mod challenge;
pub(crate) mod hosts;
mod redirects;
pub(crate) mod response;
pub(crate) mod tls;
mod token;
mod transport;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use base::Backoff;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, CONTENT_RANGE, HeaderMap, HeaderValue, RANGE};
use reqwest::{Method, Response, StatusCode, Url};
use sha2::{Digest, Sha256};

use super::document::Descriptor;
use super::name::is_digest;
use crate::spec::{RegistryAuth, RegistryConfig};
use hosts::Endpoint;
use redirects::Content;
use response::{RegistryError, check_status, read_limited};
use token::Login;
use transport::{Request, Transport};

/// Maximum number of cached tokens. When it is reached, all are removed; new ones can be requested.
const MAX_TOKENS: usize = 1000;
/// Maximum number of requests for a document, as in containerd.
const MAX_ATTEMPTS: u32 = 5;
/// Waits between these requests. Together they outlast a limit of one request per second.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(250), Duration::from_secs(2));
/// Digest of a manifest, in the response to a HEAD request.
const CONTENT_DIGEST: &str = "docker-content-digest";
/// Accepted media types of manifests and indexes.
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, */*";

/// HTTP clients and tokens for all registries.
pub struct Registries {
    transport: Transport,
    /// Values of the `Authorization` header with their expiry, by repository and credential.
    tokens: Mutex<HashMap<String, (String, Instant)>>,
}

impl Registries {
    pub fn new(cfg: RegistryConfig) -> Registries {
        Registries { transport: Transport::new(cfg), tokens: Mutex::default() }
    }

    pub fn config(&self) -> &RegistryConfig {
        &self.transport.cfg
    }

    /// Returns the client for a repository. Without `auth`, it uses the configured credentials of the host.
    pub fn repository<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        auth: Option<&'a RegistryAuth>,
    ) -> Repository<'a> {
        Repository { registries: self, endpoint, auth: auth.or_else(|| self.configured_auth(&endpoint.host)) }
    }

    fn configured_auth(&self, host: &str) -> Option<&RegistryAuth> {
        hosts::settings(self.config(), host)?.auth.as_ref()
    }

    fn cache_token(&self, key: String, authorization: (String, Instant)) {
        let mut tokens = self.tokens.lock();
        if tokens.len() >= MAX_TOKENS {
            tokens.clear();
        }
        tokens.insert(key, authorization);
    }
}

/// Client for a repository, with one credential.
#[derive(Clone, Copy)]
pub struct Repository<'a> {
    registries: &'a Registries,
    pub endpoint: &'a Endpoint,
    auth: Option<&'a RegistryAuth>,
}

impl Repository<'_> {
    /// Downloads a manifest of at most `limit` bytes.
    pub async fn manifest(self, reference: &str, limit: u64) -> Result<Vec<u8>, RegistryError> {
        self.document(self.manifest_request(reference)?, limit).await
    }

    /// Requests the digest of a manifest without the manifest itself; `None` if the registry does not send it.
    pub async fn manifest_digest(self, reference: &str) -> Result<Option<String>, RegistryError> {
        let response =
            self.send(Request { method: Method::HEAD, ..self.manifest_request(reference)? }).await?;
        let digest = response.headers().get(CONTENT_DIGEST).and_then(|digest| digest.to_str().ok());
        Ok(digest.filter(|digest| is_digest(digest)).map(str::to_owned))
    }

    /// Downloads a blob of at most `limit` bytes.
    pub async fn small_blob(self, digest: &str, limit: u64) -> Result<Vec<u8>, RegistryError> {
        self.document(Request::get(self.url("blobs", digest)?, Content::Verified), limit).await
    }

    /// Requests a blob from byte `from` on; returns the offset at which the response begins, which may be 0.
    pub async fn blob(self, blob: &Descriptor, from: u64) -> Result<(Response, u64), RegistryError> {
        let mut request = Request::get(self.url("blobs", &blob.digest)?, Content::Verified);
        if from > 0 {
            request.headers.insert(RANGE, format!("bytes={from}-").try_into().expect("ASCII"));
        }
        let mut response = self.send(request.clone()).await;
        // A registry need not have a layer that names its own locations. Those get no credentials.
        for url in blob.urls.iter().filter_map(|url| Url::parse(url).ok()) {
            if matches!(response, Err(RegistryError::NotFound)) {
                redirects::check(self.registries.config(), &request.url, &url, Content::Verified)?;
                let foreign =
                    self.registries.transport.send(&request.url, Request { url, ..request.clone() });
                response = check_status(foreign.await?).await;
            }
        }
        let response = response?;
        let is_partial = response.status() == StatusCode::PARTIAL_CONTENT;
        match range_start(response.headers()).or((!is_partial).then_some(0)) {
            Some(offset) if offset <= from => Ok((response, offset)),
            _ => Err(RegistryError::Other("the response has another part of the blob than requested".into())),
        }
    }

    fn url(self, kind: &str, reference: &str) -> Result<Url, RegistryError> {
        Url::parse(&self.endpoint.url(&format!("{kind}/{reference}")))
            .map_err(|e| RegistryError::Other(format!("invalid address: {e}")))
    }

    fn manifest_request(self, reference: &str) -> Result<Request, RegistryError> {
        let content = if is_digest(reference) { Content::Verified } else { Content::Tag };
        let mut request = Request::get(self.url("manifests", reference)?, content);
        request.headers.insert(ACCEPT, HeaderValue::from_static(MANIFEST_TYPES));
        Ok(request)
    }

    /// Downloads a document, and again after a temporary failure. A broken server gets only a second request, because
    /// another endpoint may follow.
    async fn document(self, request: Request, limit: u64) -> Result<Vec<u8>, RegistryError> {
        let mut attempts = 0;
        loop {
            let download = async { read_limited(self.send(request.clone()).await?, limit as usize).await };
            attempts += 1;
            let wait = match download.await {
                Err(RegistryError::Busy(_, wait)) if attempts < MAX_ATTEMPTS => wait,
                Err(RegistryError::Interrupted(_)) if attempts < MAX_ATTEMPTS => Some(Duration::ZERO),
                Err(RegistryError::Server(_)) if attempts == 1 => None,
                result => return result,
            };
            tokio::time::sleep(wait.unwrap_or_else(|| BACKOFF.delay_after(attempts))).await;
        }
    }

    async fn send(self, request: Request) -> Result<Response, RegistryError> {
        let mut secrets = self.auth.map(token::secrets).unwrap_or_default();
        let response = async { check_status(self.authenticate(request, &mut secrets).await?).await };
        response.await.map_err(|error| error.redact(&secrets))
    }

    /// Sends a request, and again with credentials if the registry requires them. Adds all secrets that were
    /// sent to `secrets`.
    async fn authenticate(
        self,
        mut request: Request,
        secrets: &mut Vec<String>,
    ) -> Result<Response, RegistryError> {
        let Registries { transport, tokens } = self.registries;
        let registry = &request.url.clone();
        let login = Login { transport, registry, repository: &self.endpoint.repository, auth: self.auth };
        let key = token_key(self.endpoint, self.auth);
        let cached = tokens.lock().get(&key).filter(|(_, expiry)| Instant::now() < *expiry).cloned();
        request.authorization = cached.map(|(value, _)| value);
        // The origins whose challenges were answered.
        let mut answered = Vec::new();
        loop {
            secrets.extend(request.authorization.as_deref().map(token::without_scheme));
            let response = transport.send(registry, request.clone()).await?;
            let at = response.url().clone();
            let is_cached = request.authorization.take().is_some() && answered.is_empty();
            // Some registries refuse an expired token without a challenge.
            if is_cached && matches!(response.status(), StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN) {
                tokens.lock().remove(&key);
                continue;
            }
            if response.status() != StatusCode::UNAUTHORIZED
                || answered.contains(&at.origin())
                || answered.len() > 2
            {
                return Ok(response);
            }
            answered.push(at.origin());
            let requested = Instant::now();
            // Another service gets only its own credentials (CVE-2020-15157).
            let is_own = redirects::is_same_service(registry, &at);
            let auth =
                if is_own { self.auth } else { self.registries.configured_auth(&redirects::host(&at)) };
            let auth = auth.filter(|_| !redirects::is_downgrade(&transport.cfg, registry, &at));
            secrets.extend(auth.into_iter().flat_map(token::secrets));
            let (value, lifetime) = Login { auth, ..login }.answer(&at, response.headers()).await?;
            if at.origin() == registry.origin() {
                self.registries.cache_token(key.clone(), (value.clone(), requested + lifetime));
            }
            request.url = if at.origin() == registry.origin() { registry.clone() } else { at };
            request.authorization = Some(value);
        }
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

/// Parses the start of a `Content-Range` header: 100 for `bytes 100-199/200`.
fn range_start(headers: &HeaderMap) -> Option<u64> {
    let range = headers.get(CONTENT_RANGE)?.to_str().ok()?.strip_prefix("bytes ")?;
    range.split_once('-')?.0.trim().parse().ok()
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
            token: token.map(base::Secret::from),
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
    fn the_number_of_cached_tokens_is_limited() {
        let registries = Registries::new(RegistryConfig::default());
        for n in 0..3 * MAX_TOKENS {
            registries.cache_token(n.to_string(), ("Bearer x".to_owned(), Instant::now()));
            let tokens = registries.tokens.lock();
            assert!(tokens.len() <= MAX_TOKENS && tokens.contains_key(&n.to_string()));
        }
    }

    #[test]
    fn the_start_of_a_range_is_parsed() {
        for (value, start) in [("bytes 100-199/200", Some(100)), ("bytes */200", None), ("items 1-2/3", None)]
        {
            let headers = HeaderMap::from_iter([(CONTENT_RANGE, value.parse().expect("value"))]);
            assert_eq!(range_start(&headers), start, "{value}");
        }
    }
}
