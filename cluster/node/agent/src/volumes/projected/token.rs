//! Service account tokens for a pod's volumes. Cached, and renewed after four fifths of their lifetime, or when
//! another key signs them.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authentication::v1::TokenRequestStatus;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;

use super::content::token_projections;
use super::signing_key::SigningKey;
use crate::contact::offline::{Fetched, OfflineCopies};
use crate::contact::service_account_token::{TokenError, TokenOptions, request};
use crate::pod::spec;

const DEFAULT_EXPIRATION_S: i64 = 3600;
/// Longest use of a token, in seconds. Longer-lived tokens are renewed then, too.
const MAX_USE_S: i64 = 24 * 3600;
/// Tolerated difference between clocks, in seconds. Beyond it, tokens are renewed at this interval, so that a pod has a valid
/// one soon after the clocks are corrected.
const CLOCK_SKEW_S: i64 = 60;
const RETRY: SignedDuration = SignedDuration::from_secs(10);

#[derive(Clone)]
struct CachedToken {
    status: TokenRequestStatus,
    renew_at: Timestamp,
    /// Time of the last request, even if it failed.
    requested_at: Timestamp,
}

/// Use of a token: a volume, and a path in it or an audience.
pub type Key = (String, String);

/// Tokens of one pod.
#[derive(Default)]
pub struct Tokens {
    tokens: BTreeMap<Key, CachedToken>,
    signing_key: Option<watch::Receiver<Option<SigningKey>>>,
}

impl Tokens {
    pub fn new(signing_key: watch::Receiver<Option<SigningKey>>) -> Self {
        Self { tokens: BTreeMap::new(), signing_key: Some(signing_key) }
    }

    /// Requests every token of the pod's projected volumes that is missing or due for renewal at `now`.
    /// Without a server it takes their copies, even expired ones: most pods never use their token.
    pub async fn renew(
        &mut self,
        client: &kube::Client,
        offline: &OfflineCopies,
        pod: &Pod,
        now: Timestamp,
    ) -> Result<(), TokenError> {
        let request = Box::pin(self.request_due(client, pod, now));
        let fetched = offline.fetch(spec::uid(pod), "tokens", request, |all| !all.is_empty()).await?;
        if let Fetched::Copy(all) = fetched {
            let renew_at = Timestamp::now() + RETRY;
            for (key, copy) in all {
                let status = self.tokens.remove(&key).map_or(copy, |cached| cached.status);
                self.tokens.insert(key, CachedToken { status, renew_at, requested_at: now });
            }
        }
        Ok(())
    }

    /// Requests the tokens that are missing or due, and returns all.
    async fn request_due(
        &mut self,
        client: &kube::Client,
        pod: &Pod,
        now: Timestamp,
    ) -> Result<Vec<(Key, TokenRequestStatus)>, TokenError> {
        for volume in spec::spec(pod).volumes.iter().flatten() {
            for projection in token_projections(volume) {
                let key = (volume.name.clone(), projection.path.clone());
                let audience = projection.audience.as_deref().unwrap_or_default();
                let expiration_s = Some(projection.expiration_seconds.unwrap_or(DEFAULT_EXPIRATION_S));
                let options = TokenOptions { audience, expiration_s, ..TokenOptions::default() };
                self.get(client, pod, key, options, now).await?;
            }
        }
        Ok(self.tokens.iter().map(|(key, token)| (key.clone(), token.status.clone())).collect())
    }

    /// Returns the token for `key`: the cached one, or a new one if that is due for renewal at `now`.
    pub async fn get(
        &mut self,
        client: &kube::Client,
        pod: &Pod,
        key: Key,
        options: TokenOptions<'_>,
        now: Timestamp,
    ) -> Result<TokenRequestStatus, TokenError> {
        let is_current = |token: &&CachedToken| {
            self.due_at(token) > now && token.requested_at.as_second() < now.as_second() + CLOCK_SKEW_S
        };
        if let Some(cached) = self.tokens.get(&key).filter(is_current) {
            return Ok(cached.status.clone());
        }
        match request(client, pod, options).await {
            Ok(status) => {
                let cached = CachedToken {
                    renew_at: renew_at(&status, options.expiration_s.unwrap_or(DEFAULT_EXPIRATION_S), now),
                    requested_at: now,
                    status: status.clone(),
                };
                self.tokens.insert(key, cached);
                Ok(status)
            }
            // The old token is valid for some time: keep it, and try again soon.
            Err(error) => match self.tokens.get_mut(&key) {
                Some(old) => {
                    tracing::warn!(pod = %spec::display(pod), %error, "token not renewed");
                    (old.renew_at, old.requested_at) = (now + RETRY, now);
                    Ok(old.status.clone())
                }
                None => Err(error),
            },
        }
    }

    /// Current tokens.
    pub fn values(&self) -> BTreeMap<Key, String> {
        self.tokens.iter().map(|(k, h)| (k.clone(), h.status.token.clone().unwrap_or_default())).collect()
    }

    /// Time of the next renewal.
    pub fn renew_at(&self) -> Option<Timestamp> {
        self.tokens.values().map(|token| self.due_at(token)).min()
    }

    fn due_at(&self, token: &CachedToken) -> Timestamp {
        let early = || {
            self.signing_key
                .as_ref()?
                .borrow()
                .as_ref()?
                .replace_at(token.status.token.as_ref()?, token.requested_at)
        };
        early().map_or(token.renew_at, |early| early.min(token.renew_at))
    }
}

fn renew_at(status: &TokenRequestStatus, requested_s: i64, now: Timestamp) -> Timestamp {
    let end = status.expiration_timestamp.as_ref().map(|t| t.0.as_second() - now.as_second());
    let use_s = match end {
        Some(end) if end < 0 || end > requested_s.saturating_add(CLOCK_SKEW_S) => CLOCK_SKEW_S,
        _ => (end.unwrap_or(DEFAULT_EXPIRATION_S) * 4 / 5).min(MAX_USE_S),
    };
    now + SignedDuration::from_secs(use_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_renewed_before_they_expire() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        let after = |life_s: Option<i64>| {
            let end = life_s.map(|s| serde_json::json!(now + SignedDuration::from_secs(s)));
            let status = serde_json::json!({ "token": "t", "expirationTimestamp": end });
            renew_at(&serde_json::from_value(status).unwrap(), 1_000_000, now).as_second() - now.as_second()
        };
        assert_eq!((after(Some(600)), after(None), after(Some(-5))), (480, 2880, CLOCK_SKEW_S));
        assert_eq!(after(Some(90_000_000)), CLOCK_SKEW_S, "the server's clock is ahead");
        assert_eq!(after(Some(1_000_000)), MAX_USE_S);
    }

    #[tokio::test]
    async fn tokens_are_requested_again_after_a_step_of_the_clock() {
        let service = tower::service_fn(|_: http::Request<kube::client::Body>| async {
            let answer = br#"{"metadata": {}, "spec": {"audiences": []}, "status": {"token": "new"}}"#;
            Ok::<_, std::convert::Infallible>(http::Response::new(kube::client::Body::from(answer.to_vec())))
        });
        let client = kube::Client::new(service, "default");
        let pod = serde_json::json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"serviceAccountName": "default", "containers": []},
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let at = |seconds: i64| Timestamp::from_second(1_800_000_000 + seconds).unwrap();
        for (now, expected) in [(-30, "old"), (100, "old"), (-90_000_000, "new"), (90_000_000, "new")] {
            let status = TokenRequestStatus { token: Some("old".to_owned()), ..Default::default() };
            let mut tokens = Tokens::default();
            tokens
                .tokens
                .insert(Key::default(), CachedToken { status, renew_at: at(2880), requested_at: at(0) });
            let found = tokens.get(&client, &pod, Key::default(), TokenOptions::default(), at(now)).await;
            assert_eq!(found.unwrap().token.as_deref(), Some(expected), "{now}");
        }
    }
}
