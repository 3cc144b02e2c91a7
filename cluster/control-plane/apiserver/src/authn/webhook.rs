//! Webhook token authentication (`--authentication-token-webhook-config-file`): sends a TokenReview and caches the
//! response.

use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::authenticated::Authenticated;
use crate::config::{TokenReviewVersion, TokenWebhookConfig};
use api::User;
use api::json::json;
use api::reviews::{TokenReview, TokenReviewStatus};
use registry::outbound::{self, KubeconfigError, OutboundClient, ResponseCache};

/// Timeout of one attempt.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of cached responses.
const MAX_CACHED_RESPONSES: usize = 8192;

/// Cached response: the user and its audiences, or the webhook's error.
type ReviewResult = Result<(User, Option<Vec<String>>), String>;

pub(crate) struct TokenWebhook {
    url: String,
    version: TokenReviewVersion,
    outbound: OutboundClient,
    cache: ResponseCache<[u8; 32], ReviewResult>,
    cache_ttl: Duration,
}

impl TokenWebhook {
    pub(super) fn new(config: &TokenWebhookConfig) -> Result<Self, KubeconfigError> {
        let (url, outbound) = outbound::from_file(&config.kubeconfig)?;
        let cache = ResponseCache::new(MAX_CACHED_RESPONSES);
        Ok(Self { url, version: config.version, outbound, cache, cache_ttl: config.cache })
    }

    /// Authenticates a token. `own`: audiences of this API, requested if `audiences` is empty and assumed if the
    /// response names none. None if the webhook does not authenticate the token.
    pub(super) async fn authenticate_token(
        &self,
        token: &str,
        audiences: &[String],
        own: &[String],
    ) -> Result<Option<Authenticated>, String> {
        let requested = if audiences.is_empty() { own } else { audiences };
        let review = self.cache.get(cache_key(token, requested), self.send_review(token, requested)).await;
        let (user, token_audiences) = match review.map_err(|e| e.to_string())? {
            Ok(found) => found,
            Err(why) if why.is_empty() => return Ok(None),
            Err(why) => return Err(why),
        };
        let token_audiences = token_audiences.as_deref().unwrap_or(own);
        let audiences: Vec<String> =
            requested.iter().filter(|w| token_audiences.contains(w)).cloned().collect();
        Ok((!audiences.is_empty()).then_some(Authenticated { user, audiences, stale: None }))
    }

    async fn send_review(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<(ReviewResult, Instant), outbound::OutboundError> {
        let version = match self.version {
            TokenReviewVersion::V1 => "authentication.k8s.io/v1",
            TokenReviewVersion::V1beta1 => "authentication.k8s.io/v1beta1",
        };
        let review = json!({
            "kind": "TokenReview", "apiVersion": version, "metadata": {},
            "spec": {"token": token, "audiences": audiences},
        });
        let response: TokenReview =
            self.outbound.review(&self.url, &review, TIMEOUT).await.inspect_err(|error| {
                tracing::error!(%error, "Failed to make webhook authenticator request");
            })?;
        Ok((review_result(response.status), Instant::now() + self.cache_ttl))
    }
}

fn review_result(status: TokenReviewStatus) -> ReviewResult {
    match status.authenticated {
        true => Ok((status.user.into(), Some(status.audiences).filter(|list| !list.is_empty()))),
        false => Err(status.error),
    }
}

/// Returns the cache key: a hash, so that the token is not kept in memory. Length prefixes keep different inputs
/// distinct.
fn cache_key(token: &str, audiences: &[String]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for part in std::iter::once(token).chain(audiences.iter().map(String::as_str)) {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part.as_bytes());
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_key_includes_the_audiences() {
        let list = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
        let keys = [
            cache_key("t", &[]),
            cache_key("t", &list(&["a"])),
            cache_key("t", &list(&["a", "b"])),
            cache_key("ta", &[]),
        ];
        for (i, one) in keys.iter().enumerate() {
            assert!(keys[i + 1..].iter().all(|other| other != one));
        }
    }
}
