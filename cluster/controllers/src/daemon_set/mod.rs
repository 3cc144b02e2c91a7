//! DaemonSets: run one pod on every matching node.

mod plan;

use crate::{
    api_errors::{error_message, ignore_not_found},
    batch::slow_start_batch,
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, pod_keys, run_controller},
    history::{construct_history, delete_revisions, revisions_of},
    indexes::claimable,
    objects::{
        adopt_and_release, api_in, controller_key, name, namespace, owner_reference, selector,
        uid_precondition, update_status,
    },
    pods::is_deleting,
};
use client::{EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{Node, Pod},
};
use kube::{Api, api::PostParams};
use plan::{Plan, Snapshot, plan};
use std::time::Duration;

pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let pods = pod_keys(&caches.pods, |change| {
        change.both().filter_map(|pod| controller_key(&**pod, "DaemonSet")).collect::<Vec<_>>()
    });
    let all = caches.daemon_sets.clone();
    let nodes = mapped_keys(&caches.nodes, move |change| {
        let relevant = |node: &Node| {
            let spec = node.spec.clone().unwrap_or_default();
            (node.metadata.labels.clone(), spec.taints, spec.unschedulable)
        };
        let same = change.old.as_deref().map(relevant) == change.new.as_deref().map(relevant);
        let sets = if same { Vec::new() } else { all.list() };
        sets.iter().map(|set| ObjectKey::from_object(&**set)).collect::<Vec<_>>()
    });
    let recorder = context.recorder("daemonset-controller");
    let sources = vec![changed_keys(&caches.daemon_sets), pods, nodes];
    run_controller(context.clone(), DaemonSetController { context, recorder }, sources).await;
}

struct DaemonSetController {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for DaemonSetController {
    fn name(&self) -> &'static str {
        "daemonset"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(set) = caches.daemon_sets.get(&key.namespace, &key.name) else { return Ok(None) };
        let Some(spec) = &set.spec else { return Ok(None) };
        let collisions = set.status.as_ref().and_then(|status| status.collision_count);
        let revisions = revisions_of(&self.context, &*set, &spec.selector).await?;
        let history = construct_history(&*set, &spec.template, collisions, revisions);
        if set.metadata.deletion_timestamp.is_none()
            && !history.write_current(&self.context, &key.namespace).await?
        {
            return self.increase_collision_count(&set).await;
        }
        let snapshot = Snapshot {
            set: &set,
            nodes: &caches.nodes.list(),
            pods: &claimable(&caches.pods, &set.metadata, selector(&spec.selector).as_ref()),
            hash: crate::history::hash_of(&history.current),
        };
        let Some(plan) = plan(&snapshot, Timestamp::now()) else { return Ok(None) };
        self.act(&set, &plan).await?;
        let surplus = history.beyond_limit(spec.revision_history_limit, &plan.hashes_in_use);
        delete_revisions(&self.context, &key.namespace, &surplus).await?;
        Ok(plan.again_after)
    }
}

impl DaemonSetController {
    async fn act(&self, set: &DaemonSet, plan: &Plan) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let pods: Api<Pod> = api_in(&self.context.client, namespace(&set.metadata));
        adopt_and_release(&pods, &caches.pods, &owner_reference(set), &plan.claimed).await?;
        for pod in &plan.delete {
            let deleted =
                ignore_not_found(pods.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await)?;
            if let Some(deleted) = deleted.and_then(|d| d.left()).filter(is_deleting) {
                caches.pods.record_write(deleted);
            }
            let message = format!("Deleted pod: {}", name(&pod.metadata));
            self.recorder.event_for(set, EventType::Normal, "SuccessfulDelete", message);
        }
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
        created
    }

    async fn create(&self, set: &DaemonSet, pods: &Api<Pod>, pod: &Pod) -> Result<(), kube::Error> {
        match pods.create(&PostParams::default(), pod).await {
            Ok(created) => {
                let message = format!("Created pod: {}", name(&created.metadata));
                self.recorder.event_for(set, EventType::Normal, "SuccessfulCreate", message);
                self.context.caches.pods.record_write(created);
                Ok(())
            }
            Err(error) => {
                let message = format!("Error creating: {}", error_message(&error));
                self.recorder.event_for(set, EventType::Warning, "FailedCreate", message);
                Err(error)
            }
        }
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
