//! DaemonSets: run one pod on every matching node. `plan.rs` decides; `memory.rs` has the state between reconciliations.

mod memory;
mod plan;

use super::pod_creation::create_pod;
use crate::{
    common::{
        api_errors::{error_message, ignore_not_found},
        batch::{slow_start_batch, wait_for_all},
        indexes::claimable,
        objects::{
            adopt_and_release, api_in, controller_key, controller_of, labels, name, namespace,
            owner_reference, selector, uid_precondition, update_status,
        },
        pods::{BURST_REPLICAS, is_deleting, phase},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, keys_of_changes, mapped_keys, pod_keys, run_controller},
    workloads::revisions::{construct_history, delete_revisions, hash_of, revisions_of},
};
use client::{Api, EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{Node, Pod},
};
use memory::Memory;
use parking_lot::Mutex;
use plan::{Plan, Snapshot, plan};
use std::{collections::BTreeMap, time::Duration};

pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let sets = caches.daemon_sets.clone();
    let pods = pod_keys(&caches.pods, move |change| {
        let mut keys: Vec<ObjectKey> =
            change.both().filter_map(|pod| controller_key(&**pod, "DaemonSet")).collect();
        if let Some(orphan) = change.new.as_ref().filter(|pod| controller_of(&pod.metadata).is_none()) {
            for set in sets.list_in(&change.key.namespace) {
                let selector = set.spec.as_ref().and_then(|spec| selector(&spec.selector));
                if selector.is_some_and(|selector| selector.matches_labels(labels(&orphan.metadata))) {
                    keys.push(ObjectKey::from_object(&*set));
                }
            }
        }
        keys
    });
    let all = caches.daemon_sets.clone();
    let nodes = keys_of_changes(caches.nodes.later_changes(), move |change| {
        let relevant = |node: &Node| {
            let spec = node.spec.clone().unwrap_or_default();
            (node.metadata.labels.clone(), spec.taints, spec.unschedulable)
        };
        let same = change.old.as_deref().map(relevant) == change.new.as_deref().map(relevant);
        let sets = if same { Vec::new() } else { all.list() };
        sets.iter().map(|set| ObjectKey::from_object(&**set)).collect::<Vec<_>>()
    });
    let deleted_revisions = mapped_keys(&caches.revisions, |change| {
        controller_key(change.old.as_deref().filter(|_| change.new.is_none())?, "DaemonSet")
    });
    let recorder = context.recorder("daemonset-controller");
    let sources = vec![changed_keys(&caches.daemon_sets), pods, nodes, deleted_revisions];
    run_controller(
        context.clone(),
        DaemonSetController { context, recorder, memories: Mutex::default() },
        sources,
    )
    .await;
}

struct DaemonSetController {
    context: ControllerContext,
    recorder: Recorder,
    memories: Mutex<BTreeMap<ObjectKey, Memory>>,
}

impl Controller for DaemonSetController {
    fn name(&self) -> &'static str {
        "daemonset"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let set = caches.daemon_sets.get(&key.namespace, &key.name);
        let Some(set) = set.filter(|set| set.metadata.deletion_timestamp.is_none()) else {
            self.memories.lock().remove(key);
            return Ok(None);
        };
        let Some(spec) = &set.spec else { return Ok(None) };
        let collisions = set.status.as_ref().and_then(|status| status.collision_count);
        let revisions = revisions_of(&self.context, &*set, &spec.selector).await?;
        let history = construct_history(&*set, &spec.template, collisions, revisions);
        if !history.write_current(&self.context, &key.namespace).await? {
            return self.increase_collision_count(&set).await;
        }
        let Some(plan) = self.decide(key, &set, hash_of(&history.current)) else { return Ok(None) };
        self.act(&set, &plan).await?;
        let limit = history.limit_of_unused(spec.revision_history_limit, &plan.hashes_in_use);
        let surplus = history.beyond_limit(Some(limit), &plan.hashes_in_use);
        delete_revisions(&self.context, &key.namespace, &surplus).await?;
        Ok(plan.again_after)
    }
}

impl DaemonSetController {
    /// Plans the next step, and counts and reports the ended pods that it deletes.
    fn decide(&self, key: &ObjectKey, set: &DaemonSet, hash: &str) -> Option<Plan> {
        let caches = &self.context.caches;
        let now = Timestamp::now();
        let pods = claimable(&caches.pods, &set.metadata, selector(&set.spec.as_ref()?.selector).as_ref());
        let mut memory = self.memories.lock().remove(key).unwrap_or_default();
        memory.refresh(set, now);
        let plan =
            plan(&Snapshot { set, nodes: &caches.nodes.list(), pods: &pods, hash, memory: &memory }, now)?;
        for (pod, node) in &plan.ended {
            let subject = format!("daemon pod {}/{} on node {node}", key.namespace, name(&pod.metadata));
            if phase(pod) == "Failed" {
                memory.count_failure(node, now);
                let message = format!("Found failed {subject}, will try to kill it");
                self.recorder.event_for(set, EventType::Warning, "FailedDaemonPod", message);
            } else {
                let message = format!("Found succeeded {subject}, will try to delete it");
                self.recorder.event_for(set, EventType::Normal, "SucceededDaemonPod", message);
            }
        }
        self.memories.lock().insert(key.clone(), memory);
        Some(plan)
    }

    async fn act(&self, set: &DaemonSet, plan: &Plan) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let pods: Api<Pod> = api_in(&self.context.client, namespace(&set.metadata));
        adopt_and_release(&pods, &caches.pods, &owner_reference(set), &plan.claimed).await?;
        let deleted =
            wait_for_all(plan.delete.iter().take(BURST_REPLICAS).map(|pod| self.delete(set, &pods, pod)))
                .await;
        let created =
            slow_start_batch(plan.create.len(), |index| self.create(set, &pods, &plan.create[index])).await;
        if let Some(status) = &plan.status {
            let api: Api<DaemonSet> = api_in(&self.context.client, namespace(&set.metadata));
            update_status(
                &api,
                &caches.daemon_sets,
                &DaemonSet { status: Some(status.clone()), ..set.clone() },
            )
            .await?;
        }
        deleted.and(created)
    }

    async fn delete(&self, set: &DaemonSet, pods: &Api<Pod>, pod: &Pod) -> Result<(), kube::Error> {
        let result =
            ignore_not_found(pods.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await);
        let answer = result.inspect_err(|error| {
            let message = format!("Error deleting: {}", error_message(error));
            self.recorder.event_for(set, EventType::Warning, "FailedDelete", message);
        })?;
        let Some(answer) = answer else { return Ok(()) };
        if let Some(deleted) = answer.filter(is_deleting) {
            self.context.caches.pods.record_write(deleted);
        }
        let message = format!("Deleted pod: {}", name(&pod.metadata));
        self.recorder.event_for(set, EventType::Normal, "SuccessfulDelete", message);
        Ok(())
    }

    async fn create(&self, set: &DaemonSet, pods: &Api<Pod>, pod: &Pod) -> Result<(), kube::Error> {
        let created = create_pod(pods, &self.recorder, &client::reference_to(set), pod).await?;
        self.context.caches.pods.record_write(created);
        Ok(())
    }

    async fn increase_collision_count(&self, set: &DaemonSet) -> Result<Option<Duration>, kube::Error> {
        let mut updated = set.clone();
        let status = updated.status.get_or_insert_default();
        status.collision_count = Some(status.collision_count.unwrap_or(0) + 1);
        let api: Api<DaemonSet> = api_in(&self.context.client, namespace(&set.metadata));
        update_status(&api, &self.context.caches.daemon_sets, &updated).await?;
        Ok(None)
    }
}
