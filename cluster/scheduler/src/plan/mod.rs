//! The scheduling decision for one pod: filter the nodes, score the feasible ones, select the best. Pure.

use crate::{
    affinity::InterPodAffinity,
    cluster_state::{ClusterState, uid},
    devices::PodDevices,
    filter::PodRequirements,
    score::select_node,
    storage::VolumeStep,
};
use k8s_openapi::api::{
    core::v1::{Node, Pod},
    resource::v1::ResourceClaim,
};
use std::{collections::BTreeMap, sync::Arc};

/// Scheduling decision for one pod.
#[derive(Debug, PartialEq)]
pub(crate) enum Decision {
    /// Bind the pod to this node.
    Bind(String),
    /// Reserve resources on this node, and execute the steps that bind or request volumes there. No steps: all volumes
    /// were requested before, the pod waits for them.
    BindVolumes { node: String, steps: Vec<VolumeStep> },
    /// Write these ResourceClaims, then decide again. With a node, they are reserved for the pod; without, released.
    WriteClaims { node: Option<String>, claims: Vec<ResourceClaim> },
    /// Wait until the pod's ResourceClaims are created, written or ready. Reserve resources on the node, if there is one.
    WaitForClaims { node: Option<String> },
    /// Nominate the node for the pod, and delete the victims. No victims: they were deleted before.
    Preempt { node: String, victims: Vec<Arc<Pod>>, message: String },
    /// No node fits. The message is for the pod's condition and event.
    Unschedulable(String),
    /// A selector of devices failed.
    Error(String),
}

/// As [`plan_with`], in a cluster without nominated pods.
#[cfg(test)]
pub(crate) fn plan(cluster: &ClusterState, pod: &Pod) -> Decision {
    plan_with(cluster, pod, None)
}

/// Decides on which node `pod` runs. Deterministic: equal cluster states and pods give equal decisions. `of_placed_pods` is
/// the pod's affinity without the nominated pods that the cluster state includes.
pub(crate) fn plan_with(
    cluster: &ClusterState,
    pod: &Pod,
    of_placed_pods: Option<&InterPodAffinity>,
) -> Decision {
    let spec = pod.spec.clone().unwrap_or_default();
    let total = || cluster.registered_nodes().count();
    let (requirements, devices) =
        match (PodRequirements::new(pod, &spec, cluster), PodDevices::new(pod, &cluster.devices)) {
            (Ok(requirements), Ok(devices)) => (requirements, devices),
            (Err(reason), _) | (_, Err(reason)) => {
                return Decision::Unschedulable(pod_rejected_message(total(), &reason));
            }
        };
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    let (mut feasible, mut node_devices, mut without_devices) = (Vec::new(), Vec::new(), Vec::new());
    for (name, node, info) in cluster.registered_nodes() {
        let mut unmet = requirements.unmet_reasons(node, info);
        if unmet.is_empty() {
            unmet.extend(of_placed_pods.and_then(|placed| placed.unmet_reason(node)).map(str::to_owned));
        }
        match unmet.is_empty().then(|| devices.find(node)) {
            Some(Ok(found)) => {
                feasible.push((name.as_str(), node, info));
                node_devices.push(found);
            }
            Some(Err(reason)) => {
                without_devices.push(node);
                unmet.push(reason.to_owned());
            }
            None => {}
        }
        for reason in unmet {
            *reasons.entry(reason).or_default() += 1;
        }
    }
    if let Some(error) = devices.error.get() {
        return Decision::Error(error.clone());
    }
    let position = |selected: &str| feasible.iter().position(|(name, _, _)| *name == selected);
    let nominated = cluster.nominated.get(uid(pod)).and_then(|(node, _)| position(node));
    let Some(index) =
        nominated.or_else(|| position(select_node(pod, &requirements, cluster, &feasible, &node_devices)?))
    else {
        return match devices.deallocation(pod, &without_devices) {
            Some(claim) => Decision::WriteClaims { node: None, claims: vec![claim] },
            None => Decision::Unschedulable(no_fit_message(total(), &reasons)),
        };
    };
    let (name, node, _) = feasible[index];
    let claims = node_devices[index].reservations(pod, name);
    if !claims.is_empty() {
        Decision::WriteClaims { node: Some(name.to_owned()), claims }
    } else if requirements.volumes.has_unbound_claims() {
        Decision::BindVolumes {
            node: name.to_owned(),
            steps: requirements.volumes.steps(node).unwrap_or_default(),
        }
    } else {
        Decision::Bind(name.to_owned())
    }
}

/// Message for a pod that cannot run on any of `total` nodes for a reason of its own.
fn pod_rejected_message(total: usize, reason: &str) -> String {
    match total {
        0 => "no nodes available to schedule pods".to_owned(),
        _ => format!("0/{total} nodes are available: {reason}."),
    }
}

/// Message with the number of nodes per reason, as kube-scheduler writes it:
/// `0/2 nodes are available: 1 Insufficient cpu, 1 ...`.
pub(crate) fn no_fit_message(total: usize, reasons: &BTreeMap<String, usize>) -> String {
    if total == 0 {
        return "no nodes available to schedule pods".to_owned();
    }
    let mut parts: Vec<String> = reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    format!("0/{total} nodes are available: {}.", parts.join(", "))
}

/// Returns whether a change of a node may make unschedulable pods schedulable.
pub(crate) fn may_make_schedulable(old: Option<&Node>, new: &Node) -> bool {
    let Some(old) = old else { return true };
    let allocatable = |node: &Node| node.status.as_ref().and_then(|s| s.allocatable.clone());
    let taints = |node: &Node| {
        let spec = node.spec.clone().unwrap_or_default();
        (spec.taints.unwrap_or_default(), spec.unschedulable.unwrap_or(false))
    };
    allocatable(old) != allocatable(new)
        || taints(old) != taints(new)
        || old.metadata.labels != new.metadata.labels
}

/// Returns whether other pods may make `pod` schedulable by being placed or by a change of their labels.
pub(crate) fn depends_on_other_pods(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let affinity = spec.affinity.as_ref();
    affinity.is_some_and(|a| a.pod_affinity.is_some() || a.pod_anti_affinity.is_some())
        || spec.topology_spread_constraints.as_ref().is_some_and(|constraints| !constraints.is_empty())
}

#[cfg(test)]
mod tests;
