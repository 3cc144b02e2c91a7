//! Cleans up the token Secrets that Kubernetes before v1.24 generated for service accounts; imported clusters have
//! them. A token that was unused for a year is invalidated with a label, and deleted a year later. Secrets that users
//! made (their account does not list them) and those that a pod refers to are kept.

use crate::{
    common::{
        api_errors::{has_status_code, ignore_not_found},
        objects::{api_in, creation_time, labels, name, namespace, uid},
        wall_clock::WallClock,
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
};
use api::accessors::Annotated;
use api::well_known::{TOKEN_INVALID_SINCE_LABEL, TOKEN_LAST_USED_LABEL};
use client::{Api, ObjectKey};
use futures::StreamExt;
use jiff::{Timestamp, civil::Date, tz::TimeZone};
use k8s_openapi::api::core::v1::{ConfigMap, Secret, ServiceAccount};
use kube::api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions};
use serde_json::json;
use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

/// ConfigMap in `kube-system` with the date `since` which the use of tokens is recorded.
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";
const UNUSED_DAYS: i32 = 365;
const INTERVAL: Duration = Duration::from_secs(24 * 3600);

pub(crate) async fn run(context: ControllerContext) {
    let first = futures::stream::iter([ObjectKey::new("kube-system", TRACKING)]).boxed();
    let changed = mapped_keys(&context.caches.system_config_maps, |change| {
        (&*change.key.name == TRACKING).then(|| change.key.clone())
    });
    run_controller(
        context.clone(),
        LegacyTokenCleaner { context, clock: WallClock::from_now() },
        vec![first, changed],
    )
    .await;
}

struct LegacyTokenCleaner {
    context: ControllerContext,
    clock: WallClock,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Invalidate,
    Delete,
}

impl Controller for LegacyTokenCleaner {
    fn name(&self) -> &'static str {
        "legacy_service_account_token_cleaner"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let today = date_of(Timestamp::now());
        let Some(tracking) = caches.system_config_maps.get(&key.namespace, &key.name) else {
            let metadata = ObjectMeta { name: Some(TRACKING.into()), ..ObjectMeta::default() };
            let data = Some([("since".to_owned(), today.to_string())].into());
            let tracking = ConfigMap { metadata, data, ..ConfigMap::default() };
            return match api_in(&self.context.client, &key.namespace)
                .create(&PostParams::default(), &tracking)
                .await
            {
                Err(error) if !has_status_code(&error, 409) => Err(error),
                _ => Ok(None),
            };
        };
        let Some(since) = tracking.data.as_ref().and_then(|data| data.get("since")?.parse().ok()) else {
            tracing::warn!(config_map = %key, "unused legacy tokens are kept: `since` is not a date");
            return Ok(None);
        };
        // By a clock that was set a year ahead, all tokens are unused.
        if self.clock.was_set() {
            return Ok(Some(INTERVAL));
        }
        let mut in_pods = HashMap::new();
        for secret in caches.account_secrets.list() {
            let space = namespace(&secret.metadata);
            let account = secret.metadata.annotation("kubernetes.io/service-account.name");
            let account = account.and_then(|account| caches.service_accounts.get(space, account));
            let Some(step) = account.and_then(|account| plan(&secret, &account, since, today)) else {
                continue;
            };
            let in_pods = in_pods.entry(space.to_owned()).or_insert_with(|| self.secrets_of_pods(space));
            if !in_pods.contains(name(&secret.metadata)) {
                self.act(&secret, step, today).await?;
            }
        }
        Ok(Some(INTERVAL))
    }
}

impl LegacyTokenCleaner {
    fn secrets_of_pods(&self, namespace: &str) -> HashSet<String> {
        let mut names = HashSet::new();
        for pod in self.context.caches.pods.list_in(namespace) {
            names.extend(
                api::pods::references::of(&api::json::json!(*pod)).secrets.into_iter().map(str::to_owned),
            );
        }
        names
    }

    /// Both steps fail if the Secret has changed, as it does when its token is used.
    async fn act(&self, secret: &Secret, step: Step, today: Date) -> Result<(), kube::Error> {
        let meta = &secret.metadata;
        let api: Api<Secret> = api_in(&self.context.client, namespace(meta));
        let resource_version = meta.resource_version.clone();
        if step == Step::Invalidate {
            let labels = json!({TOKEN_INVALID_SINCE_LABEL: today.to_string()});
            let patch =
                Patch::Merge(json!({"metadata": {"resourceVersion": resource_version, "labels": labels}}));
            ignore_not_found(api.patch(name(meta), &PatchParams::default(), &patch).await)?;
        } else {
            let preconditions = Some(Preconditions { resource_version, uid: None });
            ignore_not_found(
                api.delete(name(meta), &DeleteParams { preconditions, ..Default::default() }).await,
            )?;
        }
        tracing::info!(secret = %ObjectKey::from_object(secret), ?step, "cleaned up an unused legacy token");
        Ok(())
    }
}

/// Returns the step for a token that no pod refers to. Use of tokens is recorded since the date `tracked`.
fn plan(secret: &Secret, account: &ServiceAccount, tracked: Date, today: Date) -> Option<Step> {
    let meta = &secret.metadata;
    let is_old = |date: Date| (today - date).get_days() > UNUSED_DAYS;
    let label = |key| labels(meta).get(key).map(|text| text.parse::<Date>());
    let is_generated = account.secrets.iter().flatten().any(|listed| listed.name == meta.name)
        && meta.annotation("kubernetes.io/service-account.uid").is_none_or(|id| id == uid(&account.metadata));
    let is_unused = is_old(tracked)
        && is_old(date_of(creation_time(meta)))
        && label(TOKEN_LAST_USED_LABEL).is_none_or(|used| used.is_ok_and(is_old));
    if !is_generated || !is_unused || meta.deletion_timestamp.is_some() {
        return None;
    }
    match label(TOKEN_INVALID_SINCE_LABEL) {
        Some(Ok(since)) => is_old(since).then_some(Step::Delete),
        _ => Some(Step::Invalidate),
    }
}

fn date_of(at: Timestamp) -> Date {
    at.to_zoned(TimeZone::UTC).date()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;

    #[test]
    fn generated_tokens_are_invalidated_after_a_year_and_deleted_after_another() {
        let old = "2024-12-31";
        let recent = "2025-01-01";
        let account = object(json!({"metadata": {"uid": "u"}, "secrets": [{"name": "generated"}]}));
        // Name, creation, start of tracking, labels.
        for (name, created, tracked, labels, expected) in [
            ("generated", old, old, json!({}), Some(Step::Invalidate)),
            ("generated", old, old, json!({TOKEN_LAST_USED_LABEL: old}), Some(Step::Invalidate)),
            ("generated", old, old, json!({TOKEN_LAST_USED_LABEL: recent}), None),
            ("generated", old, old, json!({TOKEN_LAST_USED_LABEL: "soon"}), None),
            ("generated", old, old, json!({TOKEN_INVALID_SINCE_LABEL: recent}), None),
            ("generated", old, old, json!({TOKEN_INVALID_SINCE_LABEL: old}), Some(Step::Delete)),
            (
                "generated",
                old,
                old,
                json!({TOKEN_INVALID_SINCE_LABEL: old, TOKEN_LAST_USED_LABEL: recent}),
                None,
            ),
            ("generated", recent, old, json!({}), None),
            ("generated", old, recent, json!({}), None),
            ("manual", old, old, json!({}), None),
        ] {
            let meta =
                json!({"name": name, "creationTimestamp": format!("{created}T12:00:00Z"), "labels": labels});
            let found = plan(
                &object(json!({"metadata": meta})),
                &account,
                tracked.parse().unwrap(),
                Date::constant(2026, 1, 1),
            );
            assert_eq!(found, expected, "{meta} {tracked}");
        }
    }
}
