//! Deletes the Secrets of expired bootstrap tokens. (Expired tokens are rejected independently of this.)

use crate::{
    common::{
        api_errors::ignore_not_found,
        bootstrap_tokens::expiration,
        objects::{api_in, creation_time, version_precondition},
        wall_clock::WallClock,
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
};
use client::{Api, ObjectKey};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use std::time::Duration;

const OVERDUE: SignedDuration = SignedDuration::from_mins(10);
/// Time for the correction of a wrong clock, before an overdue token is deleted.
const SETTLE: Duration = Duration::from_secs(24 * 3600);

pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![changed_keys(&context.caches.bootstrap_tokens)];
    run_controller(context.clone(), TokenCleaner { context, clock: WallClock::from_now() }, sources).await;
}

struct TokenCleaner {
    context: ControllerContext,
    clock: WallClock,
}

impl Controller for TokenCleaner {
    fn name(&self) -> &'static str {
        "token_cleaner"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let token = self.context.caches.bootstrap_tokens.get(&key.namespace, &key.name);
        let Some(token) = token else { return Ok(None) };
        let now = Timestamp::now();
        if let Some(wait) = self.clock.time_to_settle(SETTLE).filter(|_| is_overdue(&token, now)) {
            return Ok(Some(wait));
        }
        let left = time_left(&token, now);
        if left.is_some_and(|left| left.is_zero()) {
            let api: Api<Secret> = api_in(&self.context.client, &key.namespace);
            ignore_not_found(api.delete(&key.name, &version_precondition(&token.metadata)).await)?;
            tracing::info!(secret = %key, "deleted an expired bootstrap token");
            return Ok(None);
        }
        Ok(left)
    }
}

/// Returns whether the expiry of a token passed unseen: the servers were off, or the clock is ahead.
fn is_overdue(token: &Secret, now: Timestamp) -> bool {
    expiration(token)
        .is_some_and(|end| end > creation_time(&token.metadata) && now.duration_since(end) > OVERDUE)
}

/// Returns the remaining lifetime of the token; `None` if it does not expire.
fn time_left(token: &Secret, now: Timestamp) -> Option<Duration> {
    let end = expiration(token)?;
    Some(Duration::try_from(end.duration_since(now)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};
    use base64::{Engine, engine::general_purpose::STANDARD};
    use serde_json::json;

    #[test]
    fn tokens_are_deleted_when_they_expire() {
        let token = |expiration: &str| object(json!({"data": {"expiration": STANDARD.encode(expiration)}}));
        assert_eq!(time_left(&token(START), at(-5)), Some(Duration::from_secs(5)));
        assert_eq!(time_left(&token(START), at(5)), Some(Duration::ZERO));
        assert_eq!(time_left(&token("tomorrow"), at(5)), Some(Duration::ZERO));
        assert_eq!(time_left(&object(json!({"data": {}})), at(5)), None);
    }

    #[test]
    fn only_an_expiry_that_passed_unseen_is_doubted() {
        for (end, now, expected) in [(60, 61, false), (60, 90_000_000, true), (-3600, 0, false)] {
            let data = json!({"expiration": STANDARD.encode(at(end).to_string())});
            let token: Secret = object(json!({"metadata": {"creationTimestamp": START}, "data": data}));
            assert_eq!(is_overdue(&token, at(now)), expected, "{end} {now}");
        }
    }
}
