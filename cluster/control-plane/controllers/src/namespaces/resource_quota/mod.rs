//! Usage of ResourceQuotas. The API server only adds new objects to it; this controller recalculates it after
//! deletions. `pod_usage` keeps the usage of pods, the most numerous objects, and `metadata_caches` the objects that are only counted.

mod metadata_caches;
mod pod_usage;

use crate::{
    common::{
        objects::{api_in, update_status},
        pods::is_terminal,
    },
    context::ControllerContext,
    controller::{Controller, Keys, changed_keys, keys_of_changes, mapped_keys, run_controller},
};
use api::json::{Value, json};
use api::{
    formats::amounts::{Amounts, amounts, written},
    pods::extended_resources::claim_status,
};
use client::{Api, Cache, Cacheable, Change, Changes, ObjectKey};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ResourceQuota, ResourceRequirements};
use kinds::admission::quota::{GroupResource, counts, extended, total, usage};
use metadata_caches::MetadataCaches;
use pod_usage::PodUsage;
use serde::Serialize;
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::sync::mpsc;

/// Capacity of the queue of changed quotas.
const WAITING_LIMIT: usize = 64;
/// Time for which workers wait for the first list of a resource, and the delay before the next attempt. An aggregated API or
/// a conversion webhook may fail for any time.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for which a calculation waits for idle caches to confirm the revision of the quota.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(150);
/// Resources for which quotas limit more than the number of objects; the controllers have caches of them.
const CACHED: [(&str, &str); 4] =
    [("", "pods"), ("", "services"), ("", "persistentvolumeclaims"), ("resource.k8s.io", "resourceclaims")];

pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let (wake, woken) = mpsc::channel(WAITING_LIMIT);
    let woken = futures::stream::unfold(woken, async |mut woken| Some((woken.recv().await?, woken))).boxed();
    let pod_usage = Arc::new(PodUsage::new(&caches.pods));
    let recording = pod_usage.clone();
    let quotas = caches.quotas.clone();
    let metadata_caches = Arc::new(MetadataCaches::new(context.clone(), wake));
    let sources = vec![
        changed_keys(&caches.quotas),
        in_namespace(&caches.quotas, caches.pods.later_changes(), move |change| {
            recording.record_changes();
            changes_pod_usage(change)
        }),
        mapped_keys(&caches.device_classes, move |_| {
            quotas.list().into_iter().map(|quota| ObjectKey::from_object(&*quota))
        }),
        in_namespace(&caches.quotas, caches.services.later_changes(), |_| true),
        in_namespace(&caches.quotas, caches.claims.later_changes(), |_| true),
        in_namespace(&caches.quotas, caches.resource_claims.later_changes(), |_| true),
        woken,
        metadata_caches.follow_definitions(),
    ];
    let controller = ResourceQuotaController { context: context.clone(), metadata_caches, pod_usage };
    run_controller(context, controller, sources).await;
}

/// Returns the quotas of each namespace with a relevant change.
fn in_namespace<K: Cacheable>(
    quotas: &Cache<ResourceQuota>,
    changes: Changes<K>,
    is_relevant: impl Fn(&Change<K>) -> bool + Send + 'static,
) -> Keys {
    let quotas = quotas.clone();
    keys_of_changes(changes, move |change| {
        let found = if is_relevant(change) { quotas.list_in(&change.key.namespace) } else { Vec::new() };
        found.iter().map(|quota| ObjectKey::from_object(&**quota)).collect::<Vec<_>>()
    })
}

/// Status changes are irrelevant, except the end of the pod or of a resize, and the claim for its extended resources.
fn changes_pod_usage(change: &Change<Pod>) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => {
            old.metadata.uid != new.metadata.uid
                || old.metadata.generation != new.metadata.generation
                || old.metadata.deletion_timestamp != new.metadata.deletion_timestamp
                || !actual_resources(old).eq(actual_resources(new))
                || is_terminal(old) != is_terminal(new)
                || claim_status(old) != claim_status(new)
        }
        _ => true,
    }
}

fn actual_resources(pod: &Pod) -> impl Iterator<Item = &ResourceRequirements> {
    pod.status.iter().flat_map(|status| {
        let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        containers.filter_map(|container| container.resources.as_ref()).chain(&status.resources)
    })
}

struct ResourceQuotaController {
    context: ControllerContext,
    metadata_caches: Arc<MetadataCaches>,
    pod_usage: Arc<PodUsage>,
}

impl Controller for ResourceQuotaController {
    fn name(&self) -> &'static str {
        "resource_quota"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(quota) = self.context.caches.quotas.get(&key.namespace, &key.name) else {
            self.pod_usage.forget(key);
            self.metadata_caches.release(key, &BTreeSet::new());
            return Ok(None);
        };
        let current = value(&*quota);
        let mut resources = counted(&current);
        self.metadata_caches.release(key, &resources);
        let mut used = Vec::new();
        let until_expiry = if resources.remove(&(String::new(), "pods".to_owned())) {
            catch_up(&self.context.caches.pods, &quota).await;
            let (of_pods, until_expiry) = self.pod_usage.used(key, &current, Timestamp::now());
            used.push(of_pods);
            until_expiry
        } else {
            self.pod_usage.forget(key);
            None
        };
        let hard = amounts(&current["spec"]["hard"]);
        let mut unknown = Vec::new();
        for (group, plural) in resources {
            let of = GroupResource::new(&group, &plural);
            match self.objects(of, &key.namespace, &quota).await? {
                Some(objects) => used.extend(usage_of(&current, of, &objects)),
                None => unknown.extend(kinds::admission::quota::limits(of, &hard)),
            }
        }
        used.extend(self.extended_usage(&key.namespace, &quota, &current).await);
        if let Some(status) = plan(&current, &used, &unknown) {
            let mut next = (*quota).clone();
            next.status = Some(api::json::from_value(status).map_err(kube::Error::SerdeError)?);
            let api: Api<ResourceQuota> = api_in(&self.context.client, &key.namespace);
            update_status(&api, &self.context.caches.quotas, &next).await?;
        }
        Ok(if unknown.is_empty() { until_expiry } else { Some(FIRST_LIST_TIMEOUT) })
    }
}

impl ResourceQuotaController {
    /// Returns the objects of one resource, at least as new as those charged to the quota. If only their number is
    /// needed, they are empty. `None`: the resource cannot be listed at present.
    async fn objects(
        &self,
        of: GroupResource<'_>,
        namespace: &str,
        quota: &ResourceQuota,
    ) -> Result<Option<Vec<Value>>, kube::Error> {
        let caches = &self.context.caches;
        Ok(Some(match (of.group, of.plural) {
            ("", "services") => up_to_date_objects(&caches.services, quota, namespace)
                .await
                .iter()
                .map(|o| value(&**o))
                .collect(),
            ("", "persistentvolumeclaims") => up_to_date_objects(&caches.claims, quota, namespace)
                .await
                .iter()
                .map(|o| value(&**o))
                .collect(),
            ("resource.k8s.io", "resourceclaims") => {
                up_to_date_objects(&caches.resource_claims, quota, namespace)
                    .await
                    .iter()
                    .map(|o| value(&**o))
                    .collect()
            }
            _ => match self.metadata_caches.cache(of, ObjectKey::from_object(quota)).await? {
                Some(cache) if !cache.is_synced() => return Ok(None),
                Some(cache) => vec![Value::Null; up_to_date_objects(&cache, quota, namespace).await.len()],
                None if has_usage(quota, of) && self.metadata_caches.may_have_objects(of) => return Ok(None),
                None => Vec::new(),
            },
        }))
    }

    /// Returns the extended resources that each ResourceClaim uses, if the quota limits any of them.
    async fn extended_usage(&self, namespace: &str, quota: &ResourceQuota, current: &Value) -> Vec<Amounts> {
        let caches = &self.context.caches;
        let classes = caches.device_classes.list();
        let names: extended::ResourceNames = classes
            .iter()
            .filter_map(|class| class.metadata.name.clone().zip(class.spec.extended_resource_name.clone()))
            .collect();
        if is_scoped(current) || !extended::is_limited(&amounts(&current["spec"]["hard"]), &names) {
            return Vec::new();
        }
        let claims = up_to_date_objects(&caches.resource_claims, quota, namespace).await;
        let mut by_pod: HashMap<Option<String>, Vec<Value>> = HashMap::new();
        for claim in claims.iter().map(|claim| value(&**claim)) {
            by_pod.entry(extended::owner(&claim).map(|(name, _)| name.to_owned())).or_default().push(claim);
        }
        let mut used = Vec::new();
        for (name, claims) in by_pod {
            let pod = name.and_then(|name| caches.pods.get(namespace, &name)).map(|pod| value(&*pod));
            used.extend(claims.iter().map(|claim| {
                extended::usage(
                    claim,
                    &names,
                    pod.as_ref().filter(|pod| extended::is_covered(claim, pod, &claims)),
                )
            }));
        }
        used
    }
}

/// Returns whether the status of a quota counts any objects of a resource.
fn has_usage(quota: &ResourceQuota, of: GroupResource<'_>) -> bool {
    let used = quota.status.as_ref().and_then(|status| status.used.as_ref());
    let count = used.and_then(|used| used.get(&format!("count/{}.{}", of.plural, of.group)));
    count.is_some_and(|count| count.0 != "0")
}

/// Returns whether the quota has scopes. No scope matches a ResourceClaim.
fn is_scoped(quota: &Value) -> bool {
    !quota["spec"]["scopes"][0].is_null() || !quota["spec"]["scopeSelector"]["matchExpressions"][0].is_null()
}

/// Returns the objects of the namespace after [`catch_up`].
async fn up_to_date_objects<K: Cacheable>(
    cache: &Cache<K>,
    quota: &ResourceQuota,
    namespace: &str,
) -> Vec<Arc<K>> {
    catch_up(cache, quota).await;
    cache.list_in(namespace)
}

/// Returns once the cache is as new as the quota: otherwise the charge for an object that the cache does not have yet
/// would be removed. Idle caches get only a short time to confirm that. A new quota does not wait: it has no charges,
/// and limits nothing until it has a status.
async fn catch_up<K: Cacheable>(cache: &Cache<K>, quota: &ResourceQuota) {
    let is_new = quota.status.as_ref().is_none_or(|status| status.used.is_none());
    let revision = quota.metadata.resource_version.as_deref().and_then(|r| r.parse().ok()).unwrap_or(0);
    if !is_new && tokio::time::timeout(CATCH_UP_LIMIT, cache.reached(revision)).await.is_err() {
        tracing::debug!(revision, "quota calculated from a cache that has not confirmed the revision");
    }
}

fn value<K: Serialize>(object: &K) -> Value {
    api::json::to_value(object).expect("an object of the API is JSON")
}

/// Returns the resources that the quota limits, as `(group, plural)`.
fn counted(quota: &Value) -> BTreeSet<(String, String)> {
    let hard = amounts(&quota["spec"]["hard"]);
    let named = |name: &str| {
        let plain = name.strip_prefix("count/").unwrap_or(name);
        let (plural, group) = plain.split_once('.').unwrap_or((plain, ""));
        (group.to_owned(), plural.to_owned())
    };
    let mut found: BTreeSet<_> = CACHED
        .iter()
        .filter(|(group, plural)| {
            kinds::admission::quota::limits(GroupResource::new(group, plural), &hard).next().is_some()
        })
        .map(|(group, plural)| ((*group).to_owned(), (*plural).to_owned()))
        .collect();
    let others = hard.keys().map(|name| named(name));
    found.extend(others.filter(|(group, plural)| {
        kinds::admission::quota::limits(GroupResource::new(group, plural), &hard).next().is_some()
    }));
    found
}

/// Returns the usage of each object that the quota counts.
fn usage_of(quota: &Value, of: GroupResource<'_>, objects: &[Value]) -> Vec<Amounts> {
    objects.iter().filter(|object| counts(quota, of, object)).map(|object| usage(of, object)).collect()
}

/// Returns the status to write; `None` if it is up to date. The names in `unknown` keep their usage, if they have any.
fn plan(quota: &Value, used: &[Amounts], unknown: &[&str]) -> Option<Value> {
    let hard = amounts(&quota["spec"]["hard"]);
    let mut used = total(&hard, used.iter());
    let reported = |list: &str| amounts(&quota["status"][list]);
    used.retain(|name, _| !unknown.contains(&name.as_str()));
    used.extend(reported("used").into_iter().filter(|(name, _)| unknown.contains(&name.as_str())));
    let same = reported("hard") == hard && reported("used") == used;
    (!same).then(|| json!({"hard": quota["spec"]["hard"], "used": written(&used)}))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(group: &str, plural: &str) -> (String, String) {
        (group.to_owned(), plural.to_owned())
    }

    #[test]
    fn which_resources_a_quota_counts() {
        let hard =
            json!({"limits.cpu": "1", "services.nodeports": "1", "secrets": "1", "count/jobs.batch": "1"});
        let quota = json!({"spec": {"hard": hard}});
        let expected = [key("", "pods"), key("", "secrets"), key("", "services"), key("batch", "jobs")];
        assert_eq!(counted(&quota).into_iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn usage_is_recalculated() {
        let hard = json!({"pods": "5", "cpu": "2", "secrets": "9"});
        let pod = |phase: &str| {
            let container = json!({"name": "c", "resources": {"requests": {"cpu": "250m"}}});
            json!({"spec": {"containers": [container]}, "status": {"phase": phase}})
        };
        let mut quota = json!({"spec": {"hard": hard}, "status": {}});
        let mut contents =
            usage_of(&quota, GroupResource::new("", "pods"), &["Running", "Succeeded", "Pending"].map(pod));
        contents.extend(usage_of(&quota, GroupResource::new("", "secrets"), &vec![Value::Null; 3]));
        let status = plan(&quota, &contents, &[]).expect("no status yet");
        assert_eq!(status, json!({"hard": hard, "used": {"pods": "2", "cpu": "500m", "secrets": "3"}}));
        quota["status"] = status;
        assert_eq!(plan(&quota, &contents, &[]), None, "up to date");
        assert_eq!(plan(&quota, &[], &["pods"]).unwrap()["used"]["pods"], quota["status"]["used"]["pods"]);
        quota["spec"]["hard"]["pods"] = "6".into();
        assert_eq!(plan(&quota, &contents, &[]).unwrap()["hard"]["pods"], "6");
    }

    #[test]
    fn the_end_of_a_resize_changes_the_usage() {
        let pod = |cpu: &str| -> Option<Arc<Pod>> {
            let pod =
                serde_json::json!({"metadata": {}, "status": {"resources": {"requests": {"cpu": cpu}}}});
            Some(Arc::new(crate::testing::object(pod)))
        };
        for (cpu, expected) in [("2", false), ("1", true)] {
            let change =
                Change { key: ObjectKey::new("ns", "a"), old: pod("2"), new: pod(cpu), stored: None };
            assert_eq!(changes_pod_usage(&change), expected);
        }
    }
}
