//! Watches of the cluster-wide kinds of policies. They are custom resources: each is watched while its definition exists.

use std::path::PathBuf;
use std::sync::Arc;

use api::accessors::Conditions;
use client::{Api, Cache};
use futures::StreamExt;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::cluster_rules::ClusterPolicy;
use crate::caches::Caches;

/// API group of the cluster-wide policies.
pub const GROUP: &str = "policy.networking.k8s.io";
/// Their kinds and resources.
pub const KINDS: [(&str, &str); 3] = [
    ("ClusterNetworkPolicy", "clusternetworkpolicies"),
    ("AdminNetworkPolicy", "adminnetworkpolicies"),
    ("BaselineAdminNetworkPolicy", "baselineadminnetworkpolicies"),
];

/// The definitions, and the policies of those that exist.
pub struct ClusterWatches {
    client: kube::Client,
    dir: PathBuf,
    definitions: [Watch; 3],
    installed: Mutex<[Option<(Installed, DropGuard)>; 3]>,
    /// Notified after each change, and when a list is complete.
    pub changed: Arc<Notify>,
}

/// A kind that the servers serve.
#[derive(Clone)]
pub struct Installed {
    pub resource: ApiResource,
    pub policies: Cache<DynamicObject>,
}

/// A cache, and the handle of the task that reports its changes.
type Watch = (Cache<DynamicObject>, DropGuard);

impl ClusterWatches {
    pub fn start(caches: &Caches) -> Self {
        let changed = Arc::new(Notify::new());
        let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        let resource = ApiResource::from_gvk_with_plural(&kind, "customresourcedefinitions");
        let definitions = KINDS.map(|(_, plural)| {
            let builder = Cache::builder(Api::all_with(caches.client.clone(), &resource)).consistent();
            let builder = builder.fields(&format!("metadata.name={plural}.{GROUP}")).trim(keep_only_version);
            let cache = builder.keep_in(caches.dir.join(format!("{plural}-definition.json"))).start();
            (cache.clone(), report_changes(cache, None, changed.clone()))
        });
        Self {
            client: caches.client.clone(),
            dir: caches.dir.clone(),
            definitions,
            installed: Mutex::default(),
            changed,
        }
    }

    /// Returns the installed kinds, after it has started and stopped their watches.
    pub fn installed(&self) -> Vec<Installed> {
        let mut installed = self.installed.lock();
        for (((kind, plural), (definitions, _)), slot) in
            KINDS.iter().zip(&self.definitions).zip(installed.iter_mut())
        {
            let definition = definitions.get("", &format!("{plural}.{GROUP}"));
            let version = definition.as_ref().and_then(|definition| definition.data["version"].as_str());
            if slot.as_ref().map(|(old, _)| old.resource.version.as_str()) == version {
                continue;
            }
            *slot = version.map(|version| {
                let resource =
                    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(GROUP, version, kind), plural);
                let builder = Cache::<DynamicObject>::builder(Api::all_with(self.client.clone(), &resource));
                let builder = builder.consistent().trim(|policy| policy.metadata.annotations = None);
                let policies = builder.keep_in(self.dir.join(format!("{plural}.json"))).start();
                let task = report_changes(policies.clone(), Some(*kind), self.changed.clone());
                (Installed { resource, policies }, task)
            });
        }
        installed.iter().flatten().map(|(kind, _)| kind.clone()).collect()
    }

    /// Returns all policies in their order, and whether servers have sent all lists.
    pub fn snapshot(&self) -> (Vec<ClusterPolicy>, bool) {
        let has_definitions = self.definitions.iter().all(|(cache, _)| cache.is_current());
        let installed = self.installed();
        let is_current = has_definitions && installed.iter().all(|kind| kind.policies.is_current());
        let of_kind = |kind: &Installed| {
            kind.policies.list().iter().map(|p| read(&kind.resource.kind, p)).collect::<Vec<_>>()
        };
        let mut policies: Vec<ClusterPolicy> = installed.iter().flat_map(of_kind).collect();
        policies.sort_by_key(|policy| policy.priority);
        (policies, is_current)
    }

    /// Returns once the definitions are known, from a server or from the disk.
    pub async fn definitions_synced(&self) {
        for (cache, _) in &self.definitions {
            cache.synced().await;
        }
    }
}

fn read(kind: &str, policy: &DynamicObject) -> ClusterPolicy {
    ClusterPolicy::read(kind, policy.metadata.name.as_deref().unwrap_or_default(), &policy.data["spec"])
}

/// Starts a task that notifies `changed`, and logs the problems of policies of `kind`. It ends when the result is dropped.
fn report_changes(
    cache: Cache<DynamicObject>,
    kind: Option<&'static str>,
    changed: Arc<Notify>,
) -> DropGuard {
    let stop = CancellationToken::new();
    tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
        let mut changes = cache.changes();
        let mut is_current = false;
        loop {
            tokio::select! {
                () = cache.current(), if !is_current => is_current = true,
                change = changes.next() => {
                    let Some(change) = change else { return };
                    let Some(policy) = kind.zip(change.new).map(|(kind, new)| read(kind, &new)) else {
                        changed.notify_one();
                        continue;
                    };
                    for problem in &policy.problems {
                        tracing::warn!(policy = policy.name, problem, "a part of a policy fails closed");
                    }
                }
            }
            changed.notify_one();
        }
    }));
    stop.drop_guard()
}

/// Reduces a definition to the version in which its objects can be read, if it is established.
fn keep_only_version(definition: &mut DynamicObject) {
    let is_established = definition.data.is_true("Established");
    let versions = definition.data["spec"]["versions"].as_array().into_iter().flatten();
    let version =
        versions.filter(|v| is_established && v["served"] == true).max_by_key(|v| v["storage"] == true);
    definition.data = json!({"version": version.map(|version| &version["name"])});
    definition.metadata.annotations = None;
}
