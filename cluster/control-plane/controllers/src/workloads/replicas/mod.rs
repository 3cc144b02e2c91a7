//! ReplicaSets and ReplicationControllers: keep a given number of pods running.

mod plan;
mod rank;

use api::selector::LabelSelector;
use plan::{Owner, Plan, Status, plan};

use super::pod_creation::create_pod;
use crate::{
    caches::BY_CONTROLLER,
    common::{
        api_errors::{error_message, has_status_code, ignore_not_found, is_namespace_terminating},
        batch::{slow_start_batch, wait_for_all},
        indexes::{claimable, selecting},
        objects::{
            adopt_and_release, api_in, controller_key, controller_of, labels, name, namespace, selector, uid,
            uid_precondition, update_status,
        },
        pods,
    },
    context::ControllerContext,
    controller::{Controller, Keys, changed_keys, pod_keys, run_controller},
    sabotage::{self, Sabotage},
};
use api::annotations::REPLACEMENT_REQUESTED;
use client::{Api, Cache, EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::ReplicaSet,
    core::v1::{ObjectReference, Pod, ReplicationController},
};
use kube::{
    Resource,
    api::{Patch, PatchParams, PostParams},
};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

pub(crate) async fn run_replica_sets(context: ControllerContext) {
    let sets = context.caches.replica_sets.clone();
    let orphans = sets.clone();
    let adopters = move |pod: &Pod| {
        selecting(&orphans, &pod.metadata)
            .into_iter()
            .filter_map(|set| {
                let selector = selector(&set.spec.as_ref()?.selector)?;
                selector.matches_labels(labels(&pod.metadata)).then(|| ObjectKey::from_object(&*set))
            })
            .collect()
    };
    let sources = vec![changed_keys(&sets), from_pods(&context, "ReplicaSet", adopters)];
    let controller = ReplicaController::new(
        &context,
        "replicaset",
        "replicaset-controller",
        sets,
        Owner::from_replica_set,
    );
    run_controller(context, controller, sources).await;
}

pub(crate) async fn run_replication_controllers(context: ControllerContext) {
    let all = context.caches.replication_controllers.clone();
    let orphans = all.clone();
    let adopters = move |pod: &Pod| {
        selecting(&orphans, &pod.metadata)
            .into_iter()
            .filter_map(|rc| {
                let selector = LabelSelector::from_labels(rc.spec.as_ref()?.selector.as_ref()?);
                (!selector.is_empty() && selector.matches_labels(labels(&pod.metadata)))
                    .then(|| ObjectKey::from_object(&*rc))
            })
            .collect()
    };
    let sources = vec![changed_keys(&all), from_pods(&context, "ReplicationController", adopters)];
    let controller = ReplicaController::new(
        &context,
        "replicationmanager",
        "replication-controller",
        all,
        Owner::from_replication_controller,
    );
    run_controller(context, controller, sources).await;
}

/// Returns the owners of changed pods; for a pod without one, those that may adopt it.
fn from_pods(
    context: &ControllerContext,
    kind: &'static str,
    adopters: impl Fn(&Pod) -> Vec<ObjectKey> + Send + 'static,
) -> Keys {
    pod_keys(&context.caches.pods, move |change| {
        let mut keys: Vec<ObjectKey> = change.both().filter_map(|pod| controller_key(&**pod, kind)).collect();
        if let Some(pod) = change.new.as_ref().filter(|pod| controller_of(&pod.metadata).is_none()) {
            keys.extend(adopters(pod));
        }
        keys
    })
}

/// Differences between the two kinds.
pub(crate) trait ReplicaOwner:
    client::Cacheable + Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope> + serde::Serialize
{
    fn with_status(&self, status: Status) -> Self;
}

impl ReplicaOwner for ReplicaSet {
    fn with_status(&self, status: Status) -> Self {
        Self { status: Some(status.into_replica_set()), ..self.clone() }
    }
}

impl ReplicaOwner for ReplicationController {
    fn with_status(&self, status: Status) -> Self {
        Self { status: Some(status.into_replication_controller()), ..self.clone() }
    }
}

struct ReplicaController<K> {
    name: &'static str,
    context: ControllerContext,
    owners: Cache<K>,
    to_owner: fn(&K) -> Option<Owner>,
    recorder: Recorder,
}

impl<K: ReplicaOwner> Controller for ReplicaController<K> {
    fn name(&self) -> &'static str {
        self.name
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(object) = self.owners.get(&key.namespace, &key.name) else { return Ok(None) };
        let Some(mut owner) = (self.to_owner)(&object) else { return Ok(None) };
        owner.progress_deadline_seconds = controller_key(&*object, "Deployment")
            .and_then(|key| self.context.caches.deployments.get(&key.namespace, &key.name))
            .and_then(|deployment| deployment.spec.as_ref()?.progress_deadline_seconds);
        let candidates = claimable(&self.context.caches.pods, &owner.meta, Some(&owner.selector));
        let related = self.related(&owner);
        let plan = plan(&owner, &candidates, &related, Timestamp::now());
        let pods: Api<Pod> = api_in(&self.context.client, &key.namespace);
        adopt_and_release(&pods, &self.context.caches.pods, &owner.reference, &plan.claimed).await?;
        let failure = self.act(&object, &owner, &plan).await;
        let reported = failure.as_ref().err().filter(|error| !is_namespace_terminating(error));
        if let Some(status) = plan.status(&owner, reported, Timestamp::now()) {
            let api: Api<K> = api_in(&self.context.client, &key.namespace);
            update_status(&api, &self.owners, &object.with_status(status)).await?;
        }
        failure?;
        self.end_replacements(&object, &plan).await?;
        Ok(plan.again_after)
    }
}

impl<K: ReplicaOwner> ReplicaController<K> {
    fn new(
        context: &ControllerContext,
        name: &'static str,
        component: &str,
        owners: Cache<K>,
        to_owner: fn(&K) -> Option<Owner>,
    ) -> Self {
        let recorder = context.recorder(component);
        Self { name, context: context.clone(), owners, to_owner, recorder }
    }

    /// Returns the own pods and those of the ReplicaSets with the same controller: on nodes with many of them, pods are
    /// deleted first. Without a controller, nodes do not count.
    fn related(&self, owner: &Owner) -> Vec<Arc<Pod>> {
        let caches = &self.context.caches;
        let Some(manager) = controller_of(&owner.meta) else { return Vec::new() };
        let siblings = caches.replica_sets.by_index(BY_CONTROLLER, &manager.uid);
        let own = uid(&owner.meta);
        let others = siblings.iter().map(|set| uid(&set.metadata)).filter(|other| *other != own);
        others.chain([own]).flat_map(|set| caches.pods.by_index(BY_CONTROLLER, set)).collect()
    }

    async fn act(&self, object: &K, owner: &Owner, plan: &Plan) -> Result<(), kube::Error> {
        let api: Api<Pod> = api_in(&self.context.client, namespace(&owner.meta));
        let reference = reference_to(object);
        let pod = pods::from_template(
            &owner.template,
            name(&owner.meta),
            namespace(&owner.meta),
            owner.reference.clone(),
        );
        slow_start_batch(plan.create.min(pods::BURST_REPLICAS), |_| self.create(&api, &reference, &pod))
            .await?;
        wait_for_all(
            plan.delete.iter().take(pods::BURST_REPLICAS).map(|pod| self.delete(&api, &reference, pod)),
        )
        .await?;
        Ok(())
    }

    /// Evicts replaced pods, and removes expired marks.
    async fn end_replacements(&self, object: &K, plan: &Plan) -> Result<(), kube::Error> {
        let api: Api<Pod> = api_in(&self.context.client, namespace(object.meta()));
        for pod in &plan.unmark {
            let patch = json!({ "metadata": {
                "resourceVersion": pod.metadata.resource_version, "annotations": { REPLACEMENT_REQUESTED: null },
            } });
            let unmarked =
                api.patch(name(&pod.metadata), &PatchParams::default(), &Patch::Merge(patch)).await?;
            self.context.caches.pods.record_write(unmarked);
        }
        for pod in &plan.evict {
            let pod_name = name(&pod.metadata);
            let params = PostParams::default();
            let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod_name },
                "deleteOptions": uid_precondition(&pod.metadata) });
            match ignore_not_found(
                api.create_subresource::<_, Value>("eviction", pod_name, &params, &eviction).await,
            ) {
                Ok(None) => {}
                Ok(Some(_)) => {
                    let message = format!("Evicted pod {pod_name}: its replacement is available");
                    self.recorder.event_for(object, EventType::Normal, "SuccessfulEvict", message);
                }
                Err(error) => {
                    let message =
                        format!("Error evicting replaced pod {pod_name}: {}", error_message(&error));
                    self.recorder.event_for(object, EventType::Warning, "FailedEvict", message);
                    // The plan repeats it after a pause. A backoff would delay the expiry of the mark.
                    if !has_status_code(&error, 429) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    async fn create(
        &self,
        api: &Api<Pod>,
        reference: &ObjectReference,
        pod: &Pod,
    ) -> Result<(), kube::Error> {
        let created = create_pod(api, &self.recorder, reference, pod).await?;
        if !sabotage::is(Sabotage::OwnWritesNotRecorded) {
            self.context.caches.pods.record_write(created);
        }
        Ok(())
    }

    async fn delete(
        &self,
        api: &Api<Pod>,
        reference: &ObjectReference,
        pod: &Pod,
    ) -> Result<(), kube::Error> {
        match ignore_not_found(api.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await) {
            Ok(None) => Ok(()),
            Ok(Some(answer)) => {
                if let Some(deleted) = answer.filter(pods::is_deleting) {
                    self.context.caches.pods.record_write(deleted);
                }
                let message = format!("Deleted pod: {}", name(&pod.metadata));
                self.recorder.event(reference, EventType::Normal, "SuccessfulDelete", message);
                Ok(())
            }
            Err(error) => {
                self.recorder.event(
                    reference,
                    EventType::Warning,
                    "FailedDelete",
                    format!("Error deleting: {}", error_message(&error)),
                );
                Err(error)
            }
        }
    }
}

fn reference_to<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    let mut reference = object.object_ref(&());
    reference.resource_version = object.meta().resource_version.clone();
    reference
}
