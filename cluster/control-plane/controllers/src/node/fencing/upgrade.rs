//! Annotates what an earlier release has fenced for a toleration, or for the age of the cluster. See [`client::upgrade`].
//!
//! The trace of both rules is the reason of the pod's request, which this release never writes. Releases before 0.4 fenced
//! without a request, so their clusters get one pass over all pods, which [`FENCING_UPGRADED`] records.

use super::{
    decision::{Request, Surroundings, decide},
    workload::Workload,
};
use crate::{
    caches::MAY_BE_FENCED,
    common::{
        api_errors::has_status_code,
        objects::{api_in, controller_of, namespace},
        pods::is_terminal,
    },
    context::ControllerContext,
    node::options::NodeMonitoring,
};
use api::accessors::Conditions;
use api::annotations::{FENCE_BY_DEFAULT, FENCE_BY_TOLERATION, FENCING, FENCING_UPGRADED};
use api::well_known::SYSTEM_NAMESPACE;
use client::{
    Api, Cache, Cacheable, Recorder,
    upgrade::{Kept, complete},
};
use k8s_openapi::{NamespaceResourceScope, api::core::v1::Pod};
use kube::{Resource, ResourceExt};
use rules::fencing::conditions::{self, REQUESTED};
use std::sync::Arc;

const BY_TOLERATION: &str = "Toleration";
const BY_DEFAULT: &str = "ClusterDefault";

#[derive(Clone)]
pub(super) struct Upgrade {
    pub context: ControllerContext,
    pub recorder: Recorder,
    pub options: NodeMonitoring,
}

impl Upgrade {
    /// Annotates for a pod whose request is from a removed rule. Returns whether it did: the pod must then be read again.
    pub async fn keep_declared_pod(&self, pod: &Pod, around: &Surroundings) -> Result<bool, kube::Error> {
        let needs_annotation = self.has_earlier_request(pod) && self.would_lose_fencing(pod, around);
        if needs_annotation {
            self.annotate(pod, around).await?;
        }
        Ok(needs_annotation)
    }

    /// Annotates for the pods of a cluster from before release 0.4 that have no request yet, once.
    pub async fn keep_undeclared_pods(&self) {
        let caches = &self.context.caches;
        let is_due = self.options.upgrades_fencing
            && self.setting(FENCE_BY_DEFAULT).is_none()
            && self.setting(FENCING_UPGRADED).is_none();
        let (true, Some(system)) = (is_due, caches.namespaces.get("", SYSTEM_NAMESPACE)) else { return };
        if self.fenced_by_age() {
            let namespaces = caches.pods.index_values(MAY_BE_FENCED);
            let pods = Vec::from_iter(namespaces.iter().flat_map(|name| self.running_pods(name)));
            complete("annotate fenced workloads", || self.annotate_undeclared(&pods)).await;
        }
        let kept = Kept {
            annotations: [(FENCING_UPGRADED, env!("CARGO_PKG_VERSION").to_owned())].into(),
            explanation: format!(
                "Fenced workloads stay fenced. New ones need the annotation {FENCING}=true, or servers with --fence-by-default"
            ),
            uses_status: true,
        };
        let write = || {
            kept.write(Api::all(self.context.client.clone()), &caches.namespaces, &self.recorder, &*system)
        };
        complete("record the upgrade of fencing", write).await;
    }

    async fn annotate_undeclared(&self, pods: &[Arc<Pod>]) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let mut result = Ok(());
        for listed in pods {
            let Some(pod) = caches.pods.get(namespace(&listed.metadata), &listed.name_any()) else {
                continue;
            };
            let Some(around) = Surroundings::of_pod(&pod, caches, &self.options) else { continue };
            let by_default = Surroundings { is_cluster_default: true, ..around.clone() };
            let was_fenced = pod.condition(REQUESTED).is_none() && self.is_fenced(&pod, &by_default);
            if was_fenced && self.would_lose_fencing(&pod, &around) {
                match self.annotate(&pod, &around).await {
                    // A tenant can cause this with too many annotations, and must not keep the pass open.
                    Err(error) if has_status_code(&error, 422) => {}
                    other => result = result.and(other),
                }
            }
        }
        result
    }

    fn running_pods(&self, namespace: &str) -> Vec<Arc<Pod>> {
        let mut pods = self.context.caches.pods.by_index(MAY_BE_FENCED, namespace);
        pods.retain(|pod| !is_terminal(pod));
        pods
    }

    fn setting(&self, key: &str) -> Option<String> {
        self.context.caches.namespaces.get("", SYSTEM_NAMESPACE)?.annotations().get(key).cloned()
    }

    fn fenced_by_age(&self) -> bool {
        self.options.fence_by_default.is_none() && self.setting(FENCE_BY_DEFAULT).is_none()
    }

    fn has_earlier_request(&self, pod: &Pod) -> bool {
        self.options.upgrades_fencing
            && match pod.condition(REQUESTED).and_then(|request| request.reason.as_deref()) {
                Some(BY_TOLERATION) => self.setting(FENCE_BY_TOLERATION).is_none_or(|value| value == "true"),
                Some(BY_DEFAULT) => self.fenced_by_age(),
                _ => false,
            }
    }

    fn is_fenced(&self, pod: &Pod, around: &Surroundings) -> bool {
        matches!(decide(pod, around, &self.options), Request::Fence(..))
    }

    /// Returns whether the pod is not fenced, and an annotation of its workload would change that.
    fn would_lose_fencing(&self, pod: &Pod, around: &Surroundings) -> bool {
        let annotated = Surroundings { workload_choice: Some("true".into()), ..around.clone() };
        around.workload_choice.is_none() && !self.is_fenced(pod, around) && self.is_fenced(pod, &annotated)
    }

    /// Returns whether an annotation of the namespace would fence only pods that are fenced already.
    fn fences_whole_namespace(&self, namespace: &str) -> bool {
        let would_gain_fencing = |pod: &Arc<Pod>| {
            let Some(around) = Surroundings::of_pod(pod, &self.context.caches, &self.options) else {
                return false;
            };
            let annotated = Surroundings { namespace_choice: Some("true".into()), ..around };
            conditions::requested(pod).is_none() && self.is_fenced(pod, &annotated)
        };
        self.fenced_by_age() || !self.running_pods(namespace).iter().any(would_gain_fencing)
    }

    /// Annotates the smallest object that also covers the pod's replacements.
    async fn annotate(&self, pod: &Pod, around: &Surroundings) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let workload = Workload::of_pod(pod, caches);
        // An operator would create the replacement, or its ReplicaSet or Job, without the annotation.
        let has_operator = match &workload {
            Some(Workload::ReplicaSet(set)) => controller_of(&set.metadata).is_some(),
            Some(Workload::Job(job)) => controller_of(&job.metadata).is_some(),
            Some(_) => false,
            None => controller_of(&pod.metadata).is_some() && pod.metadata.deletion_timestamp.is_none(),
        };
        let name = namespace(&pod.metadata);
        if has_operator && around.namespace_choice.is_none() && self.fences_whole_namespace(name) {
            let Some(namespace) = caches.namespaces.get("", name) else { return Ok(()) };
            let api = Api::all(self.context.client.clone());
            return kept(false).write(api, &caches.namespaces, &self.recorder, &*namespace).await;
        }
        let kept = &kept(has_operator);
        match workload {
            Some(Workload::Deployment(owner)) => self.write(kept, &caches.deployments, &owner).await,
            Some(Workload::ReplicaSet(owner)) => self.write(kept, &caches.replica_sets, &owner).await,
            Some(Workload::ReplicationController(owner)) => {
                self.write(kept, &caches.replication_controllers, &owner).await
            }
            Some(Workload::StatefulSet(owner)) => self.write(kept, &caches.stateful_sets, &owner).await,
            Some(Workload::CronJob(owner)) => self.write(kept, &caches.cron_jobs, &owner).await,
            Some(Workload::Job(owner)) => self.write(kept, &caches.jobs, &owner).await,
            None => self.write(kept, &caches.pods, pod).await,
        }
    }

    async fn write<K>(&self, kept: &Kept, cache: &Cache<K>, object: &K) -> Result<(), kube::Error>
    where
        K: Cacheable + Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        kept.write(api_in(&self.context.client, namespace(object.meta())), cache, &self.recorder, object)
            .await
    }
}

fn kept(has_operator: bool) -> Kept {
    let advice = match has_operator {
        true => "Replacements are not fenced until their operator sets it, too",
        false => "Add it to your manifest, or set it to false to end the fencing",
    };
    Kept {
        annotations: [(FENCING, "true".to_owned())].into(),
        explanation: format!(
            "It keeps the fencing that an earlier release applied without a request. {advice}"
        ),
        uses_status: true,
    }
}
