//! JWT authentication (OpenID Connect) with the issuers in `--authentication-config`.
//!
//! - `config`, `parse`, `compile`: the configuration file, validated and compiled
//! - `issuer`: fetches an issuer's keys and verifies its tokens; `mapping`: maps claims to a user;
//!   `distributed`: claims that another endpoint has
//! - `jose`, `unique_keys`: the token format

mod compile;
mod config;
mod distributed;
mod issuer;
mod jose;
mod mapping;
mod parse;
#[cfg(test)]
mod tests;
mod unique_keys;

pub(crate) use config::{Anonymous, ConfigError, Configuration};
pub(crate) use issuer::Issuer;
pub(crate) use jose::{MAX_TOKEN_BYTES, algorithms, unverified_claims};

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::token_cache::token_hash;
use api::User;
use registry::outbound::{ResponseCache, TrustError};

/// Cache TTL of a successful verification, at most until the token expires. Same as in Kubernetes' token cache.
const CACHE_TTL: Duration = Duration::from_secs(10);
const MAX_CACHED_TOKENS: usize = 4096;

/// The issuers of a configuration, and a cache of verified tokens.
pub(crate) struct Issuers {
    issuers: Vec<Arc<Issuer>>,
    users: ResponseCache<[u8; 32], User>,
}

impl Default for Issuers {
    fn default() -> Self {
        Self { issuers: Vec::new(), users: ResponseCache::new(MAX_CACHED_TOKENS) }
    }
}

impl Issuers {
    /// Starts all issuers. `algorithms`: accepted signature algorithms; empty: all supported ones.
    pub(crate) fn start(
        config: &Configuration,
        compiled_claims: Vec<compile::CompiledClaims>,
        algorithms: &[&'static str],
    ) -> Result<Self, TrustError> {
        let pairs = config.jwt.iter().zip(compiled_claims);
        let issuers = pairs.map(|(authenticator, compiled_claims)| {
            Issuer::start(&authenticator.issuer, compiled_claims, algorithms.to_vec()).map(Arc::new)
        });
        Ok(Self { issuers: issuers.collect::<Result<_, _>>()?, ..Self::default() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.issuers.is_empty()
    }

    /// Waits until the keys of all issuers have been fetched.
    pub(crate) async fn ready(&self, limit: Duration) -> Result<(), String> {
        let end = Instant::now() + limit;
        for issuer in &self.issuers {
            issuer.ready(end.saturating_duration_since(Instant::now())).await?;
        }
        Ok(())
    }

    /// Returns the issuer with this URL (the token's `iss` claim).
    pub(crate) fn find(&self, issuer: &str) -> Option<Arc<Issuer>> {
        self.issuers.iter().find(|issuers| issuers.url() == issuer).cloned()
    }

    /// Returns the user of a token of this issuer; the error gives the reason of the rejection.
    pub(crate) async fn verify_token(
        &self,
        issuer: &Issuer,
        token: &str,
        now_s: f64,
    ) -> Result<User, String> {
        let check = async {
            let (user, expires_s) = issuer.verify_token(token, now_s).await?;
            let remaining = Duration::try_from_secs_f64(expires_s - now_s).unwrap_or_default();
            Ok((user, Instant::now() + remaining.min(CACHE_TTL)))
        };
        self.users.get(token_hash(token), check).await
    }
}
