//! Fast failover: starts an extra replica for each interchangeable pod of a machine that has failed alone, and deletes the
//! original when that replica is available. If the node returns first, or a rollout needs its room, the extra replica goes.
//!
//! Invariant: no pod but an extra replica is deleted before its replacement is available, and no pod is removed by force.
//! The only state is the extra replica's annotation with the name of its original. While both are active, the ReplicaSet
//! controller does not count the extra replica, and the scheduler preempts no pod for it.
//!
//! - `start`: creates the extra replicas, by the decisions of `lost_node` and `interchangeable`
//! - this file: applies the decisions of `outcome` to them

mod interchangeable;
mod lost_node;
mod outcome;
mod start;

use super::{heartbeats::Heartbeats, is_unreachable, machine::Prober, options::NodeMonitoring};
use crate::{
    caches::{Caches, EXTRA_REPLICAS},
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, controller_of, name, namespace},
        pods::{extra_replica_for, is_active, is_deleting, node_name, original_key},
    },
    context::ControllerContext,
    controller::{Controller, keys_of_changes, mapped_keys, pod_keys, run_controller},
    workloads::deployment::surge::Surge,
};
use api::annotations::EXTRA_REPLICA_FOR;
use client::{EventType, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use outcome::{Original, Outcome, decide};
use start::{ExtraReplicaStarter, live_controller};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub(crate) async fn run(
    context: ControllerContext,
    heartbeats: Heartbeats,
    prober: Prober,
    options: NodeMonitoring,
) {
    let caches = context.caches.clone();
    // The end of an extra replica makes room for the next one.
    let extras = keys_of_changes(caches.pods.changes_from_index(EXTRA_REPLICAS), |change| {
        let is_extra = change.both().any(|pod| extra_replica_for(pod).is_some());
        is_extra.then(|| [change.key.clone(), search()]).into_iter().flatten()
    });
    let originals = pod_keys(&context.caches.pods, move |change| {
        extra_replicas(&caches, &original_key(&change.key.namespace, &change.key.name))
    });
    let caches = context.caches.clone();
    let nodes = mapped_keys(&context.caches.nodes, move |change| {
        let [old, new] = [&change.old, &change.new].map(|node| node.as_deref().is_some_and(is_unreachable));
        if old == new {
            return Vec::new();
        }
        let originals = caches.pods.index_values(EXTRA_REPLICAS);
        originals.iter().flat_map(|original| extra_replicas(&caches, original)).chain([search()]).collect()
    });
    // A rollout or a new size may need the room of extra replicas.
    let pods = context.caches.pods.clone();
    let deployments = mapped_keys(&context.caches.deployments, move |_| {
        (!pods.index_values(EXTRA_REPLICAS).is_empty()).then(search)
    });
    let recorder = context.recorder("node-controller");
    let starter = ExtraReplicaStarter { context: context.clone(), recorder, heartbeats, prober, options };
    let controller = FailoverController { context: context.clone(), starter };
    run_controller(context, controller, vec![extras, originals, nodes, deployments]).await;
}

/// Returns the key of the search for pods that need an extra replica. With one key, no two workers use the same surge.
fn search() -> ObjectKey {
    ObjectKey::new("", "")
}

fn extra_replicas(caches: &Caches, original: &str) -> Vec<ObjectKey> {
    caches.pods.by_index(EXTRA_REPLICAS, original).iter().map(|pod| ObjectKey::from_object(&**pod)).collect()
}

struct FailoverController {
    context: ControllerContext,
    starter: ExtraReplicaStarter,
}

impl Controller for FailoverController {
    fn name(&self) -> &'static str {
        "node_failover"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        if *key == search() {
            let next = self.starter.start_due().await;
            return self.delete_surplus().await.map(|()| next);
        }
        let caches = &self.context.caches;
        let extra = caches.pods.get(&key.namespace, &key.name);
        let Some(extra) = extra.filter(|pod| is_active(pod) && extra_replica_for(pod).is_some()) else {
            return Ok(None);
        };
        let set =
            controller_of(&extra.metadata).and_then(|by| caches.replica_sets.get(&key.namespace, &by.name));
        let min_ready_seconds = set.as_ref().and_then(|set| set.spec.as_ref()?.min_ready_seconds);
        let pod = self.original_of(&extra).filter(|_| set.is_some());
        let node_of = |pod: &Pod| caches.nodes.get("", node_name(pod)?);
        let is_reachable = pod.as_deref().and_then(node_of).is_some_and(|node| !is_unreachable(&node));
        let is_stranded = node_of(&extra).is_some_and(|node| is_unreachable(&node));
        let original = pod.as_deref().map(|pod| Original { pod, is_reachable });
        match (decide(&extra, is_stranded, original, min_ready_seconds.unwrap_or(0), Timestamp::now()), pod) {
            (Outcome::Undecided(left), _) => return Ok(left),
            (Outcome::DeleteOriginal, Some(pod)) => {
                let message =
                    format!("Its node did not answer, and its replacement {} is available", key.name);
                self.delete(&pod, "Replaced", message).await?;
            }
            (Outcome::DeleteExtra, Some(pod)) => {
                let message = format!("The node of {} is back", name(&pod.metadata));
                self.delete(&extra, "ExtraReplicaUnneeded", message).await?;
            }
            (Outcome::DeleteStranded, _) => {
                self.delete(&extra, "ExtraReplicaUnneeded", "Its own node does not answer".to_owned())
                    .await?;
            }
            _ => self.promote(&extra).await?,
        }
        Ok(None)
    }
}

impl FailoverController {
    /// Deletes the extra replicas that the `maxSurge` of their Deployment has no room for.
    async fn delete_surplus(&self) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let originals = caches.pods.index_values(EXTRA_REPLICAS);
        let extras = originals.iter().flat_map(|original| caches.pods.by_index(EXTRA_REPLICAS, original));
        let deployments: BTreeMap<_, _> = extras
            .filter_map(|extra| {
                live_controller(&*live_controller(&*extra, &caches.replica_sets)?, &caches.deployments)
            })
            .map(|deployment| (deployment.metadata.uid.clone(), deployment))
            .collect();
        for deployment in deployments.values() {
            for extra in Surge::from_caches(deployment, caches).surplus() {
                let message =
                    format!("Deployment {} has no room for it within maxSurge", name(&deployment.metadata));
                self.delete(&extra, "ExtraReplicaUnneeded", message).await?;
            }
        }
        Ok(())
    }

    /// Returns the active pod of the same owner that the extra replica names.
    fn original_of(&self, extra: &Pod) -> Option<Arc<Pod>> {
        let pod = self.context.caches.pods.get(namespace(&extra.metadata), extra_replica_for(extra)?)?;
        let owner = |pod: &Pod| controller_of(&pod.metadata).map(|owner| owner.uid.clone());
        (is_active(&pod) && owner(&pod) == owner(extra)).then_some(pod)
    }

    /// Fails if the pod has changed: its node may have reported it as ready.
    async fn delete(&self, pod: &Pod, reason: &str, message: String) -> Result<(), kube::Error> {
        let ObjectMeta { uid, resource_version, .. } = pod.metadata.clone();
        let mut params = DeleteParams::default().preconditions(Preconditions { uid, resource_version });
        // A grace period of 0 would remove the object while the pod may still run.
        if pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds) == Some(0) {
            params = params.grace_period(1);
        }
        let api = api_in::<Pod>(&self.context.client, namespace(&pod.metadata));
        if let Some(deleted) = ignore_not_found(api.delete(name(&pod.metadata), &params).await)? {
            self.starter.recorder.event_for(pod, EventType::Normal, reason, message);
            if let Some(deleted) = deleted.filter(is_deleting) {
                self.context.caches.pods.record_write(deleted);
            }
        }
        Ok(())
    }

    async fn promote(&self, extra: &Pod) -> Result<(), kube::Error> {
        let metadata =
            serde_json::json!({ "uid": extra.metadata.uid, "annotations": { EXTRA_REPLICA_FOR: null } });
        let patch = Patch::Merge(serde_json::json!({ "metadata": metadata }));
        let api = api_in::<Pod>(&self.context.client, namespace(&extra.metadata));
        if let Some(promoted) =
            ignore_not_found(api.patch(name(&extra.metadata), &PatchParams::default(), &patch).await)?
        {
            self.context.caches.pods.record_write(promoted);
        }
        Ok(())
    }
}
