//! Garbage collector: deletes objects whose owners were deleted, and completes foreground deletion and orphaning of
//! owners with dependents.
//!
//! It watches every resource, including custom ones. The API server sends only changes of owners, finalizers and deletion:
//! see [`client::CacheBuilder::ownership_only`].

mod dependents;
mod graph;
mod graph_updater;
mod plan;
mod watches;

use crate::{
    common::{
        api_errors::{error_message, has_status_code, ignore_not_found, is_delete_protected},
        discovered::{Discovered, Meta},
        objects::name,
        slow_resources::SlowResources,
    },
    context::ControllerContext,
    controller::WORKERS,
};
use base::panics;
use client::{Api, EventType, Queue, Recorder};
pub(crate) use dependents::Dependents;
use graph::{Graph, Item, group_of};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, Preconditions, PropagationPolicy};
use parking_lot::Mutex;
use plan::{Action, OwnerState, plan};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{task::JoinSet, time::Instant};
use watches::Watches;

/// On an object that delete protection has kept: its deleted owners, as `KIND/NAME`, separated by commas.
pub(crate) const FORMER_OWNERS: &str = "trireme.io/former-owners";

/// Time after which objects are collected although custom resources or aggregated APIs have not been listed. That is safe: the
/// API confirms that an owner is absent.
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which owners are released, too, although they may have dependents in those resources. As in Kubernetes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_RETRY: Duration = Duration::from_millis(500);
/// Delay before the next check of an object whose owner is not in the graph: a watch may miss both its creation and its deletion.
const OWNER_RECHECK: Duration = Duration::from_secs(30);

/// State shared by the workers.
#[derive(Clone)]
struct Collector {
    client: kube::Client,
    graph: Arc<Mutex<Graph>>,
    queue: Queue<String>,
    resources: Arc<Mutex<Vec<Discovered>>>,
    recorder: Recorder,
    slow: SlowResources,
    /// Set when the graph has all objects, or after [`RELEASE_TIMEOUT`].
    releases_owners: Arc<AtomicBool>,
}

pub(crate) async fn run(context: ControllerContext, dependents: Dependents) {
    let collector = Collector {
        client: context.client.clone(),
        graph: Arc::default(),
        queue: Queue::named("garbage_collector", &context.metrics),
        resources: Arc::default(),
        recorder: context.recorder("garbage-collector-controller"),
        slow: SlowResources::default(),
        releases_owners: Arc::default(),
    };
    let mut tasks = JoinSet::new();
    let mut watches = Watches::new(collector.clone());
    let stopped = context.stop.clone();
    let collect = async {
        let started = Instant::now();
        watches.wait_for_objects(started + START_TIMEOUT).await;
        for _ in 0..WORKERS {
            tasks.spawn(collector.clone().run_worker());
        }
        watches.wait_for_objects(started + RELEASE_TIMEOUT).await;
        collector.releases_owners.store(true, Relaxed);
        dependents.graph.send_replace(Some(collector.graph.clone()));
        watches.follow_resources().await;
    };
    stopped.run_until_cancelled(collect).await;
    dependents.graph.send_replace(None);
    collector.queue.close();
    tasks.shutdown().await;
}

impl Collector {
    async fn run_worker(self) {
        while let Some(uid) = self.queue.next().await {
            match panics::catch_future(self.reconcile(&uid)).await {
                Ok(Ok(())) => self.queue.forget(&uid),
                Ok(Err(error)) => {
                    tracing::debug!(%uid, error = error_message(&error), "garbage collection failed, retrying");
                    self.queue.retry(uid.clone());
                }
                Err(_) => {
                    tracing::error!(%uid, "garbage collection panicked, retrying");
                    self.queue.retry(uid.clone());
                }
            }
            self.queue.done(&uid);
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Reconciles one object.
    async fn reconcile(&self, uid: &str) -> Result<(), kube::Error> {
        let releases_owners = self.releases_owners.load(Relaxed);
        let Some((item, action)) = self.decide(uid).await? else { return Ok(()) };
        match &action {
            Action::Orphan(_) | Action::FinishForeground(_) if !releases_owners => {
                self.queue.add_after(item.uid, RELEASE_RETRY);
                return Ok(());
            }
            // Without its finalizer the owner counts as present again, so the dependents cannot wait in the queue.
            Action::FinishForeground(dependents) => {
                for uid in dependents {
                    if let Err(error) = self.reconcile_dependent(uid).await {
                        tracing::debug!(%uid, error = error_message(&error), "deletion of a dependent failed, retrying");
                        self.queue.retry(uid.clone());
                    }
                }
            }
            _ => {}
        }
        self.act(&item, action).await
    }

    /// Reconciles an object out of its turn, unless it is being deleted.
    async fn reconcile_dependent(&self, uid: &str) -> Result<(), kube::Error> {
        match self.decide(uid).await? {
            Some((item, action)) if !item.deleting => self.act(&item, action).await,
            _ => Ok(()),
        }
    }

    /// Returns an object and its action; `None` if the graph does not have it.
    async fn decide(&self, uid: &str) -> Result<Option<(Item, Action)>, kube::Error> {
        let (item, dependents) = {
            let graph = self.graph.lock();
            let Some(item) = graph.get(uid).cloned() else { return Ok(None) };
            let dependents: Vec<Item> = graph.dependents(uid).cloned().collect();
            (item, dependents)
        };
        let mut owners = Vec::new();
        if !item.deleting {
            for owner in &item.owners {
                owners.push((owner.clone(), self.owner_state(&item, owner).await?));
            }
        }
        let action = plan(&item, &owners, &dependents);
        Ok(Some((item, action)))
    }

    /// Returns the state of an owner; requests it from the API if the graph does not have it.
    async fn owner_state(&self, item: &Item, owner: &OwnerReference) -> Result<OwnerState, kube::Error> {
        let known = self.graph.lock().owner(&owner.uid, &item.namespace);
        if let Some(known) = known {
            if known.is_in_scope {
                return Ok(if known.is_waiting { OwnerState::Waiting } else { OwnerState::Present });
            }
            // It counts as absent.
            let message = format!(
                "ownerRef [{}/{}, namespace: {}, name: {}, uid: {}] does not exist in namespace {:?}",
                owner.api_version, owner.kind, item.namespace, owner.name, owner.uid, item.namespace
            );
            self.recorder.event(&item.reference(), EventType::Warning, "OwnerRefInvalidNamespace", message);
        }
        let Some(resource) = self.resource_of(owner) else {
            // Its kind is not served, so the API cannot tell. It may have been deleted together with its definition.
            let is_deleted = self.graph.lock().has_lost_owner(&item.uid, &owner.uid);
            return Ok(if is_deleted { OwnerState::Absent } else { OwnerState::Unknown });
        };
        if resource.namespaced && item.namespace.is_empty() {
            return Ok(OwnerState::Unknown);
        }
        let api: Api<Meta> = match resource.namespaced {
            true => Api::namespaced_with(self.client.clone(), &item.namespace, &resource.resource),
            false => Api::all_with(self.client.clone(), &resource.resource),
        };
        match self.slow.limit(&resource, api.get(&owner.name)).await {
            Ok(found) if found.metadata.uid.as_deref() == Some(&owner.uid) => {
                if resource.watchable {
                    self.queue.add_after(item.uid.clone(), OWNER_RECHECK);
                }
                Ok(OwnerState::from_item(&Item::new(&resource, &found)))
            }
            Ok(_) => Ok(OwnerState::Absent),
            Err(error) if has_status_code(&error, 404) => Ok(OwnerState::Absent),
            Err(error) => Err(error),
        }
    }

    fn resource_of(&self, owner: &OwnerReference) -> Option<Discovered> {
        let group = group_of(owner);
        let resources = self.resources.lock();
        resources.iter().find(|r| r.resource.group == group && r.resource.kind == owner.kind).cloned()
    }

    fn api(&self, item: &Item) -> Api<DynamicObject> {
        match item.namespace.as_str() {
            "" => Api::all_with(self.client.clone(), &item.resource.resource),
            namespace => Api::namespaced_with(self.client.clone(), namespace, &item.resource.resource),
        }
    }

    async fn act(&self, item: &Item, action: Action) -> Result<(), kube::Error> {
        match action {
            Action::Nothing => {}
            Action::Reconcile(uids) => uids.into_iter().for_each(|uid| self.queue.add(uid)),
            Action::RemoveOwners(uids) => self.remove_owners(item, &uids).await?,
            Action::Orphan(dependents) => {
                for dependent in &dependents {
                    self.remove_owners(dependent, std::slice::from_ref(&item.uid)).await?;
                }
                self.remove_finalizer(item, api::meta::ORPHAN).await?;
            }
            Action::FinishForeground(_) => self.remove_finalizer(item, api::meta::FOREGROUND).await?,
            Action::Unblock(foreground) => {
                self.unblock(item).await?;
                self.delete(item, foreground).await?;
            }
            Action::Delete(policy) => self.delete(item, policy).await?,
        }
        Ok(())
    }

    /// Deletes the object if it still has the owners on which the decision was based: they may have been removed
    /// since. The watch delivers changed owners, which triggers a new decision.
    async fn delete(&self, item: &Item, policy: PropagationPolicy) -> Result<(), kube::Error> {
        let api = self.api(item);
        let now = self.slow.limit(&item.resource, api.get_metadata_opt(&item.name)).await?;
        let now = now.filter(|now| now.metadata.deletion_timestamp.is_none());
        let Some(now) = now.filter(|now| item.has_owners_of(&now.metadata)) else { return Ok(()) };
        let preconditions =
            Preconditions { uid: Some(item.uid.clone()), resource_version: now.metadata.resource_version };
        let params = DeleteParams {
            propagation_policy: Some(policy),
            preconditions: Some(preconditions),
            ..DeleteParams::default()
        };
        tracing::debug!(resource = %item.resource.name(), namespace = %item.namespace, name = %item.name, "deleting object without owners");
        let deleted =
            ignore_not_found(self.slow.limit(&item.resource, api.delete(&item.name, &params)).await);
        if deleted.as_ref().is_err_and(is_delete_protected) {
            if self.outlives_owners(item) {
                return self.keep(item).await;
            }
            self.unblock(item).await?;
        }
        if let Err(error) = &deleted
            && has_status_code(error, 403)
        {
            self.recorder.event(&item.reference(), EventType::Warning, "FailedDelete", error_message(error));
        }
        deleted.map(drop)
    }

    /// Returns whether an object that delete protection has saved stays for good, and not only while it is protected.
    /// A claim may be in use again by then, and pods and cluster-scoped owners are deleted in spite of the protection.
    /// An owner whose kind is gone may have been cluster-scoped.
    fn outlives_owners(&self, item: &Item) -> bool {
        let is_core =
            |found: &Discovered, kind: &str| found.resource.group.is_empty() && found.resource.kind == kind;
        let mut owners = item.owners.iter().map(|owner| self.resource_of(owner));
        is_core(&item.resource, "PersistentVolumeClaim")
            || owners.any(|owner| owner.is_none_or(|owner| !owner.namespaced || is_core(&owner, "Pod")))
    }

    /// Orphans an object whose owners are all deleted, and records them in [`FORMER_OWNERS`].
    async fn keep(&self, item: &Item) -> Result<(), kube::Error> {
        let owners: Vec<String> =
            item.owners.iter().map(|owner| format!("{}/{}", owner.kind, owner.name)).collect();
        let owners = owners.join(",");
        self.update_metadata(item, |meta| {
            if item.has_owners_of(meta) {
                meta.owner_references = None;
                meta.annotations.get_or_insert_default().insert(FORMER_OWNERS.to_owned(), owners.clone());
            }
        })
        .await?;
        let message =
            format!("Delete protection has kept this object after the deletion of its owner {owners}");
        self.recorder.event(&item.reference(), EventType::Normal, "Orphaned", message);
        Ok(())
    }

    async fn remove_owners(&self, item: &Item, uids: &[String]) -> Result<(), kube::Error> {
        self.update_metadata(item, |meta| {
            if let Some(owners) = &mut meta.owner_references {
                owners.retain(|owner| !uids.contains(&owner.uid));
            }
        })
        .await
    }

    async fn remove_finalizer(&self, item: &Item, finalizer: &str) -> Result<(), kube::Error> {
        self.update_metadata(item, |meta| {
            if let Some(finalizers) = &mut meta.finalizers {
                finalizers.retain(|f| f != finalizer);
            }
        })
        .await
    }

    /// Clears `blockOwnerDeletion`, so that the object no longer blocks the deletion of its owners.
    async fn unblock(&self, item: &Item) -> Result<(), kube::Error> {
        self.update_metadata(item, |meta| {
            for owner in meta.owner_references.iter_mut().flatten() {
                owner.block_owner_deletion = owner.block_owner_deletion.and(Some(false));
            }
        })
        .await
    }

    /// Changes owner references and finalizers of the object's current version. Annotations can be added with them.
    async fn update_metadata(
        &self,
        item: &Item,
        change: impl Fn(&mut kube::api::ObjectMeta),
    ) -> Result<(), kube::Error> {
        let api = self.api(item);
        let Some(now) = self.slow.limit(&item.resource, api.get_metadata_opt(&item.name)).await? else {
            return Ok(());
        };
        let mut meta = now.metadata.clone();
        change(&mut meta);
        let unchanged = (&meta.owner_references, &meta.finalizers)
            == (&now.metadata.owner_references, &now.metadata.finalizers);
        if meta.uid.as_deref() != Some(&item.uid) || unchanged {
            return Ok(());
        }
        let mut patch = serde_json::json!({ "metadata": { "uid": meta.uid, "resourceVersion": meta.resource_version,
            "ownerReferences": meta.owner_references, "finalizers": meta.finalizers } });
        if meta.annotations != now.metadata.annotations {
            patch["metadata"]["annotations"] = serde_json::json!(meta.annotations);
        }
        let params = PatchParams::default();
        let patch = Patch::Merge(patch);
        ignore_not_found(self.slow.limit(&item.resource, api.patch(name(&meta), &params, &patch)).await)?;
        Ok(())
    }
}
