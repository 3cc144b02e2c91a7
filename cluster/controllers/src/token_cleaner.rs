//! Deletes the Secrets of expired bootstrap tokens. (Expired tokens are rejected independently of this.)

use crate::{
    api_errors::ignore_not_found,
    bootstrap_tokens::expiration,
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
    objects::{api_in, version_precondition},
};
use client::ObjectKey;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use std::time::Duration;

pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![changed_keys(&context.caches.bootstrap_tokens)];
    run_controller(context.clone(), TokenCleaner { context }, sources).await;
}

struct TokenCleaner {
    context: ControllerContext,
}

impl Controller for TokenCleaner {
    fn name(&self) -> &'static str {
        "token_cleaner"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let token = self.context.caches.bootstrap_tokens.get(&key.namespace, &key.name);
        let Some(token) = token else { return Ok(None) };
        let left = time_left(&token, Timestamp::now());
        if left.is_some_and(|left| left.is_zero()) {
            let api: Api<Secret> = api_in(&self.context.client, &key.namespace);
            ignore_not_found(api.delete(&key.name, &version_precondition(&token.metadata)).await)?;
            tracing::info!(secret = %key, "deleted an expired bootstrap token");
            return Ok(None);
        }
        Ok(left)
    }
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
}
