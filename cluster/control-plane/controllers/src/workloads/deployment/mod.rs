//! Deployments: roll out a template through ReplicaSets, one per revision.

mod plan;
mod revision;
pub(crate) mod rollout;
mod status;
pub(crate) mod surge;

use crate::{
    caches::{BY_CONTROLLER, EXTRA_REPLICAS},
    common::{
        api_errors::{error_message, has_status_code, ignore_not_found, is_namespace_terminating},
        indexes::{claimable, selecting},
        objects::{
            adopt_and_release, api_in, controller_key, controller_of, labels, name, namespace,
            owner_reference, selector, uid, uid_precondition, update_status,
        },
    },
    context::ControllerContext,
    controller::{Controller, Keys, changed_keys, mapped_keys, pod_keys, run_controller},
};
use api::accessors::Annotated;
use client::{Api, EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};
use kube::api::PostParams;
use plan::{Plan, Snapshot, plan};
use std::time::Duration;
use surge::Surge;

/// Pause before a step that waits for the end of extra replicas is planned again.
const SURGE_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(context: ControllerContext) {
    let recorder = context.recorder("deployment-controller");
    let sources = vec![changed_keys(&context.caches.deployments), from_sets(&context), from_pods(&context)];
    run_controller(context.clone(), DeploymentController { context, recorder }, sources).await;
}

fn from_sets(context: &ControllerContext) -> Keys {
    let deployments = context.caches.deployments.clone();
    mapped_keys(&context.caches.replica_sets, move |change| {
        let mut keys: Vec<ObjectKey> =
            change.both().filter_map(|set| controller_key(&**set, "Deployment")).collect();
        if let Some(set) = change.new.as_ref().filter(|set| controller_of(&set.metadata).is_none()) {
            for deployment in selecting(&deployments, &set.metadata) {
                let selector = deployment.spec.as_ref().and_then(|spec| selector(&spec.selector));
                if selector.is_some_and(|s| !s.is_empty() && s.matches_labels(labels(&set.metadata))) {
                    keys.push(ObjectKey::from_object(&*deployment));
                }
            }
        }
        keys
    })
}

/// A Recreate rollout waits for old pods to end; their end triggers it.
fn from_pods(context: &ControllerContext) -> Keys {
    let sets = context.caches.replica_sets.clone();
    let deployments = context.caches.deployments.clone();
    pod_keys(&context.caches.pods, move |change| {
        let ended = change.new.as_ref().is_none_or(|pod| crate::common::pods::is_terminal(pod));
        let key = controller_key(&**change.latest(), "ReplicaSet").filter(|_| ended);
        let set = key.and_then(|key| sets.get(&key.namespace, &key.name));
        set.and_then(|set| controller_key(&*set, "Deployment")).filter(|key| {
            let deployment = deployments.get(&key.namespace, &key.name);
            deployment.is_some_and(|d| rollout::is_recreate(&d))
        })
    })
}

struct DeploymentController {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for DeploymentController {
    fn name(&self) -> &'static str {
        "deployment"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(deployment) = caches.deployments.get(&key.namespace, &key.name) else { return Ok(None) };
        let selector = deployment.spec.as_ref().and_then(|spec| selector(&spec.selector));
        let replica_sets = claimable(&caches.replica_sets, &deployment.metadata, selector.as_ref());
        let owned_pods = |uid: &str| caches.pods.by_index(BY_CONTROLLER, uid);
        let snapshot =
            Snapshot { deployment: &deployment, replica_sets: &replica_sets, owned_pods: &owned_pods };
        let Some(plan) = plan(&snapshot, Timestamp::now()) else {
            let message = "This deployment is selecting all pods. A non-empty selector is required.";
            self.recorder.event_for(&*deployment, EventType::Warning, "SelectingAll", message);
            return Ok(None);
        };
        if plan.grows(&replica_sets)
            && !caches.pods.index_values(EXTRA_REPLICAS).is_empty()
            && Surge::from_caches(&deployment, caches).excess() > 0
        {
            return Ok(Some(SURGE_PAUSE));
        }
        self.act(&deployment, &plan).await?;
        Ok(plan.again_after)
    }
}

impl DeploymentController {
    async fn act(&self, deployment: &Deployment, plan: &Plan) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let sets: Api<ReplicaSet> = api_in(&self.context.client, namespace(&deployment.metadata));
        let api: Api<Deployment> = api_in(&self.context.client, namespace(&deployment.metadata));
        adopt_and_release(&sets, &caches.replica_sets, &owner_reference(deployment), &plan.claimed).await?;
        if let Some(set) = &plan.create {
            self.create(deployment, &sets, &api, set).await?;
        }
        for update in &plan.update {
            let written =
                sets.replace(name(&update.set.metadata), &PostParams::default(), &update.set).await?;
            caches.replica_sets.record_write(written);
            if let Some(message) = &update.event {
                self.recorder.event_for(deployment, EventType::Normal, "ScalingReplicaSet", message.clone());
            }
        }
        for set in &plan.delete {
            ignore_not_found(sets.delete(name(&set.metadata), &uid_precondition(&set.metadata)).await)?;
        }
        let mut current = deployment.clone();
        if let Some(revision) = &plan.revision {
            // Through the status, annotations change without a new generation.
            current
                .metadata
                .annotations
                .get_or_insert_default()
                .insert(revision::REVISION.into(), revision.clone());
        }
        current.status = plan.status.clone().or(current.status);
        if plan.revision.is_some() || plan.status.is_some() {
            update_status(&api, &caches.deployments, &current).await?;
        }
        Ok(())
    }

    async fn create(
        &self,
        deployment: &Deployment,
        sets: &Api<ReplicaSet>,
        api: &Api<Deployment>,
        set: &ReplicaSet,
    ) -> Result<(), kube::Error> {
        let error = match sets.create(&PostParams::default(), set).await {
            Ok(created) => {
                let count = created.spec.as_ref().and_then(|s| s.replicas).unwrap_or(0);
                if count > 0 {
                    let message =
                        format!("Scaled up replica set {} from 0 to {count}", name(&created.metadata));
                    self.recorder.event_for(deployment, EventType::Normal, "ScalingReplicaSet", message);
                }
                self.context.caches.replica_sets.record_write(created);
                return Ok(());
            }
            Err(error) if is_namespace_terminating(&error) => return Err(error),
            Err(error) => error,
        };
        if has_status_code(&error, 409) {
            return self.resolve_collision(deployment, sets, api, set, error).await;
        }
        let message =
            format!("Failed to create new replica set {:?}: {}", name(&set.metadata), error_message(&error));
        self.recorder.event_for(deployment, EventType::Warning, "ReplicaSetCreateError", message.clone());
        if status::deadline(deployment).is_none() {
            return Err(error);
        }
        let mut failed = deployment.clone();
        let status = failed.status.get_or_insert_default();
        status::set(status, "Progressing", "False", "ReplicaSetCreateError", &message, Timestamp::now());
        update_status(api, &self.context.caches.deployments, &failed).await?;
        Err(error)
    }

    /// Handles an existing ReplicaSet with the name of a new one: either our own, after a lost response, or a hash
    /// collision, which a higher collision count resolves.
    async fn resolve_collision(
        &self,
        deployment: &Deployment,
        sets: &Api<ReplicaSet>,
        api: &Api<Deployment>,
        set: &ReplicaSet,
        error: kube::Error,
    ) -> Result<(), kube::Error> {
        let existing = sets.get(name(&set.metadata)).await?;
        let ours =
            controller_of(&existing.metadata).is_some_and(|owner| owner.uid == uid(&deployment.metadata));
        if ours && revision::same_template(&existing, deployment) {
            self.context.caches.replica_sets.record_write(existing);
            return Ok(());
        }
        let mut updated = deployment.clone();
        let status: &mut DeploymentStatus = updated.status.get_or_insert_default();
        status.collision_count = Some(status.collision_count.unwrap_or(0) + 1);
        update_status(api, &self.context.caches.deployments, &updated).await?;
        tracing::info!(
            deployment = name(&deployment.metadata),
            replicaset = name(&set.metadata),
            annotation = set.metadata.annotation(revision::REVISION),
            "hash collision, retrying with another hash"
        );
        Err(error)
    }
}
