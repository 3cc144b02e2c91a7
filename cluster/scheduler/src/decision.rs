//! The whole decision for one pod: placement beside the pods that are nominated for nodes, and preemption if no node fits.

use crate::{
    affinity::{InterPodAffinity, has_required_affinity},
    cluster_state::{ClusterState, priority, uid},
    devices::{
        binding_conditions::{Readiness, least_ready},
        released,
    },
    plan::{Decision, plan_with},
    preemption::preempt,
};
use client::{
    ObjectKey,
    resource_claims::{claim_name, entries},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

/// Decides what to do for a pod. The cluster state is changed for simulations only: it is the same afterwards.
pub(crate) fn decide(cluster: &mut ClusterState, pod: &Pod, now: Timestamp) -> Decision {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or("");
    let is_being_written = |name| cluster.devices.is_being_written(&ObjectKey::new(namespace, name));
    if entries(pod)
        .iter()
        .any(|entry| claim_name(pod, entry).map_or(true, |name| name.is_some_and(is_being_written)))
    {
        return Decision::WaitForClaims { node: None };
    }
    let are_devices_ready = match least_ready(pod, &cluster.devices, now) {
        Some((Readiness::Failed, claim)) => {
            return match released(claim, pod) {
                Some(claim) => Decision::WriteClaims { node: None, claims: vec![claim] },
                None => Decision::Unschedulable(format!(
                    "binding of the devices of claim {} failed",
                    ObjectKey::from_object(claim)
                )),
            };
        }
        other => other.is_none_or(|(readiness, _)| readiness == Readiness::Ready),
    };
    // Room that was made for a pod is not available to pods of the same or a lower priority.
    let is_ahead = |other: &Pod| {
        uid(other) != uid(pod) && priority(other) >= priority(pod) && !cluster.has_pod(uid(other))
    };
    let ahead: Vec<_> = cluster.nominated.values().filter(|(_, other)| is_ahead(other)).cloned().collect();
    // Nominated pods may still go elsewhere, so they satisfy no affinity.
    let of_placed_pods =
        (!ahead.is_empty() && has_required_affinity(pod)).then(|| InterPodAffinity::new(pod, cluster));
    ahead.iter().for_each(|(node, other)| cluster.put_pod(node, other.clone()));
    let decision = match plan_with(cluster, pod, of_placed_pods.as_ref()) {
        Decision::Unschedulable(message) => preempt(cluster, pod, of_placed_pods.as_ref(), message),
        Decision::Bind(node) if !are_devices_ready => Decision::WaitForClaims { node: Some(node) },
        other => other,
    };
    for (_, other) in &ahead {
        cluster.remove_pod(uid(other));
    }
    decision
}
