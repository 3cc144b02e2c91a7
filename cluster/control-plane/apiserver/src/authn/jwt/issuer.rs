//! A token issuer: fetches its discovery document and keys (JWKS) and verifies its tokens.
//!
//! A background task fetches the keys: at start, with retries until the first success, when a token has an unknown
//! key ID, and periodically, so that keys which the issuer has revoked are dropped. Token verification uses the
//! published keys and waits for the task only if a new key may have been added.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::compile::{AttributeSource, CompiledClaims};
use super::config::Issuer as IssuerConfig;
use super::distributed::{ClaimSource, source_of};
use super::jose::{KeySet, Token, unverified_claims};
use api::User;
use api::json::{Map, Value};
use registry::outbound::{OutboundClient, ResponseCache, Trust, TrustError};

const WELL_KNOWN: &str = "/.well-known/openid-configuration";
/// Timeout of one request to an issuer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before the keys are fetched again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Minimum interval between fetches caused by unknown key IDs.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum interval between fetches.
const FETCH_INTERVAL: Duration = Duration::from_secs(600);
/// Time limit for fetching new keys when a token has an unknown key ID.
const KEY_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of other issuers of distributed claims whose keys are cached, and for how long.
const MAX_OTHER_ISSUERS: usize = 16;
const OTHER_KEYS_TTL: Duration = Duration::from_secs(60);
/// Permitted clock skew for the `nbf` claim, in seconds.
const CLOCK_SKEW_S: f64 = 60.0;

/// Result of the fetches so far.
#[derive(Clone, Debug, Default)]
struct FetchState {
    /// None until the first successful fetch.
    keys: Option<Arc<KeySet>>,
    /// Number of completed fetches, including failed ones.
    attempts: u64,
    /// End of the last fetch.
    at: Option<Instant>,
    error: String,
}

/// A token issuer with its keys, fetched in the background.
pub(crate) struct Issuer {
    url: String,
    audiences: Vec<String>,
    /// Accepted signature algorithms; empty: all supported ones.
    algorithms: Vec<&'static str>,
    compiled_claims: CompiledClaims,
    found: watch::Receiver<FetchState>,
    outbound: Arc<OutboundClient>,
    /// Keys of other issuers that sign distributed claims, by URL.
    other_keys: ResponseCache<String, Arc<KeySet>>,
    refetch: Arc<Notify>,
    /// Cancels the background task when the issuer is dropped.
    _task: DropGuard,
}

impl Issuer {
    /// Starts to fetch the keys. Fails if the certificate authority is invalid.
    pub(crate) fn start(
        config: &IssuerConfig,
        compiled_claims: CompiledClaims,
        algorithms: Vec<&'static str>,
    ) -> Result<Self, TrustError> {
        let roots = Some(config.certificate_authority.clone()).filter(|pem| !pem.is_empty());
        let outbound = Arc::new(OutboundClient::new(&Trust { roots, ..Trust::default() })?);
        let discovery = match config.discovery_url.as_str() {
            "" => discovery_url(&config.url),
            other => other.to_owned(),
        };
        let (publish, found) = watch::channel(FetchState::default());
        let refetch = Arc::new(Notify::new());
        let stop = CancellationToken::new();
        let source = KeySource { issuer: config.url.clone(), discovery, outbound: outbound.clone() };
        let task = stop.clone();
        let refetch_signal = refetch.clone();
        tokio::spawn(async move {
            task.run_until_cancelled(source.fetch_periodically(&publish, &refetch_signal)).await
        });
        let url = config.url.clone();
        let audiences = config.audiences.clone();
        let other_keys = ResponseCache::new(MAX_OTHER_ISSUERS);
        Ok(Self {
            url,
            audiences,
            algorithms,
            compiled_claims,
            found,
            outbound,
            other_keys,
            refetch,
            _task: stop.drop_guard(),
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Waits until the keys have been fetched; the error gives the reason of the last failure.
    pub(crate) async fn ready(&self, limit: Duration) -> Result<(), String> {
        let mut found = self.found.clone();
        let there = found.wait_for(|found| found.keys.is_some());
        if tokio::time::timeout(limit, there).await.is_ok_and(|found| found.is_ok()) {
            return Ok(());
        }
        let error = self.found.borrow().error.clone();
        Err(format!("oidc: authenticator for issuer {:?} is not healthy: {error}", self.url))
    }

    /// Verifies a token of this issuer. Returns its user and its expiry as Unix time in seconds; the error gives the
    /// reason of the rejection.
    pub(crate) async fn verify_token(&self, token: &str, now_s: f64) -> Result<(User, f64), String> {
        let (mut claims, mut expires_s) = self.verify(token, &self.url, now_s).await?;
        if let Some(AttributeSource::Claim { claim, .. }) = &self.compiled_claims.groups {
            let failed = |why| format!("oidc: could not expand distributed claims: {why}");
            if let Some(source) = source_of(&claims, claim).map_err(failed)? {
                // Boxed: it is rarely needed, and would enlarge the futures of all requests.
                let (groups, end_s) =
                    Box::pin(self.fetch_claim(&source, claim, now_s)).await.map_err(failed)?;
                claims.insert(claim.clone(), groups);
                expires_s = expires_s.min(end_s);
            }
        }
        let user = self.compiled_claims.user(&claims).map_err(|why| format!("oidc: {why}"))?;
        Ok((user, expires_s))
    }

    /// Verifies a token of `issuer` for this issuer's audiences. Returns its claims and its expiry.
    async fn verify(&self, token: &str, issuer: &str, now_s: f64) -> Result<(Map, f64), String> {
        let parsed = Token::parse(token).map_err(|e| format!("oidc: verify token: {e}"))?;
        let signed_with = parsed.algorithm.name();
        if !self.algorithms.is_empty() && !self.algorithms.contains(&signed_with) {
            return Err(format!(
                "oidc: verify token: id token signed with unsupported algorithm, expected {:?} got {signed_with:?}",
                self.algorithms
            ));
        }
        let keys = match issuer == self.url {
            true => self.keys_for(&parsed).await?,
            false => Box::pin(self.keys_of_other(issuer)).await?,
        };
        let claims = parsed.verify(&keys).map_err(|e| format!("oidc: verify token: {e}"))?;
        let expires_s =
            self.check_claims(&claims, issuer, now_s).map_err(|why| format!("oidc: verify token: {why}"))?;
        Ok((claims, expires_s))
    }

    /// Fetches a distributed claim. Returns its value and its expiry. This issuer vouches for the endpoint, and the
    /// endpoint for the issuer of its response.
    async fn fetch_claim(
        &self,
        source: &ClaimSource,
        claim: &str,
        now_s: f64,
    ) -> Result<(Value, f64), String> {
        let failed =
            |why: &dyn std::fmt::Display| format!("while getting distributed claim {claim:?}: {why}");
        if !source.endpoint.starts_with("https://") {
            return Err(failed(&"the endpoint is not an https URL"));
        }
        let client = source.access_token.as_ref().map(|token| self.outbound.with_bearer(token.expose()));
        let client = client.transpose().map_err(|error| failed(&error))?;
        let body = client.as_ref().unwrap_or(&self.outbound).get_bytes(&source.endpoint, FETCH_TIMEOUT).await;
        let token = String::from_utf8_lossy(&body.map_err(|error| failed(&error))?).trim().to_owned();
        let unverified = unverified_claims(&token).map_err(|error| failed(&error))?;
        let issuer = unverified.get("iss").and_then(Value::as_str).unwrap_or_default();
        let (mut claims, expires_s) = self.verify(&token, issuer, now_s).await.map_err(|why| failed(&why))?;
        Ok((claims.remove(claim).ok_or_else(|| failed(&"the response does not contain it"))?, expires_s))
    }

    async fn keys_of_other(&self, issuer: &str) -> Result<Arc<KeySet>, String> {
        let source = KeySource {
            issuer: issuer.to_owned(),
            discovery: discovery_url(issuer),
            outbound: self.outbound.clone(),
        };
        let fetch = async { Ok((Arc::new(source.fetch().await?), Instant::now() + OTHER_KEYS_TTL)) };
        self.other_keys.get(issuer.to_owned(), fetch).await
    }

    /// Returns the issuer's keys. Fetches them again if the token's key is unknown and the last fetch is at least
    /// [`MIN_FETCH_INTERVAL`] ago.
    async fn keys_for(&self, token: &Token<'_>) -> Result<Arc<KeySet>, String> {
        let (known, seen, at) = {
            let found = self.found.borrow();
            (found.keys.clone(), found.attempts, found.at)
        };
        let known = known.ok_or_else(|| "oidc: authenticator not initialized".to_owned())?;
        if known.has(token) || at.is_some_and(|at| at.elapsed() < MIN_FETCH_INTERVAL) {
            return Ok(known);
        }
        self.refetch.notify_one();
        let mut found = self.found.clone();
        let newer = found.wait_for(|found| found.attempts > seen);
        match tokio::time::timeout(KEY_WAIT_TIMEOUT, newer).await {
            Ok(Ok(found)) => Ok(found.keys.clone().unwrap_or(known)),
            _ => Ok(known),
        }
    }

    fn check_claims(&self, claims: &Map, issuer: &str, now_s: f64) -> Result<f64, String> {
        let text = |name: &str| claims.get(name).and_then(Value::as_str).unwrap_or_default();
        if text("iss") != issuer {
            return Err(format!(
                "id token issued by a different provider, expected {issuer:?} got {:?}",
                text("iss")
            ));
        }
        let audiences = audiences_of(claims);
        if !audiences.iter().any(|a| self.audiences.contains(a)) {
            return Err(format!("expected audience in {:?} got {audiences:?}", self.audiences));
        }
        let time = |name: &str| {
            claims.get(name).map(|t| t.as_f64().ok_or_else(|| format!("{name} is not a number")))
        };
        let expires_s = match time("exp").transpose()? {
            Some(end) if end > now_s => end,
            Some(_) => return Err("token is expired".to_owned()),
            None => return Err("token has no expiry".to_owned()),
        };
        match time("nbf").transpose()? {
            Some(begin) if begin > now_s + CLOCK_SKEW_S => Err("token is not valid yet".to_owned()),
            _ => Ok(expires_s),
        }
    }
}

fn discovery_url(issuer: &str) -> String {
    format!("{}{WELL_KNOWN}", issuer.strip_suffix('/').unwrap_or(issuer))
}

/// Returns the `aud` claim: a string or a list of strings.
fn audiences_of(claims: &Map) -> Vec<String> {
    match claims.get("aud") {
        Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        Some(Value::String(one)) => vec![one.clone()],
        _ => Vec::new(),
    }
}

/// The discovery document of an issuer.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// Source of the keys.
struct KeySource {
    issuer: String,
    discovery: String,
    outbound: Arc<OutboundClient>,
}

impl KeySource {
    async fn fetch_periodically(self, publish: &watch::Sender<FetchState>, refetch: &Notify) {
        loop {
            let fetched = self.fetch().await;
            if let Err(error) = &fetched {
                tracing::warn!(issuer = self.issuer, error, "cannot fetch the keys of a token issuer");
            }
            let mut pause = FETCH_INTERVAL;
            publish.send_modify(|found| {
                found.attempts += 1;
                found.at = Some(Instant::now());
                match fetched {
                    Ok(keys) => (found.keys, found.error) = (Some(Arc::new(keys)), String::new()),
                    // The previous keys stay in use, so that an outage of the issuer does not invalidate its tokens.
                    Err(error) => (found.error, pause) = (error, RETRY_DELAY),
                }
            });
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = refetch.notified() => {}
            }
        }
    }

    async fn fetch(&self) -> Result<KeySet, String> {
        let Discovery { issuer, jwks_uri: keys } =
            self.outbound.get(&self.discovery, FETCH_TIMEOUT).await.map_err(|e| e.to_string())?;
        if issuer != self.issuer {
            return Err(format!(
                "oidc: issuer did not match the issuer returned by provider, expected {:?} got {issuer:?}",
                self.issuer
            ));
        }
        if keys.is_empty() {
            return Err("provider did not return JWKS URL".to_owned());
        }
        let set = self.outbound.get(&keys, FETCH_TIMEOUT).await.map_err(|e| e.to_string())?;
        KeySet::parse(&set).ok_or_else(|| format!("{keys} is not a JWK set"))
    }
}
