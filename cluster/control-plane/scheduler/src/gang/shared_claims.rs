//! ResourceClaims that several pods of a gang share. Devices of one node tie all of these pods to that node.

use crate::{
    decision::Decision,
    state::{ClusterState, columns::NodeId, pod_info::PodInfo},
};
use client::ObjectKey;
use k8s_openapi::api::resource::v1::ResourceClaim;
use rules::resource_claims::{allocation, claim_names, consumers};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// Returns the keys of a pod's claims.
pub(super) fn claim_keys(pod: &PodInfo) -> impl Iterator<Item = ObjectKey> {
    claim_names(&pod.pod).map(|name| ObjectKey::new(pod.namespace(), name)).chain(pod.extended_claim.clone())
}

/// Returns whether only one node has access to the devices of a claim.
pub(super) fn is_node_local(claim: &ResourceClaim) -> bool {
    let selector = allocation(claim).and_then(|allocation| allocation.node_selector.as_ref());
    selector
        .is_some_and(|selector| selector.node_selector_terms.iter().any(|term| term.match_fields.is_some()))
}

/// Returns the nodes whose resources, even after preemption, are too few for the users of a claim that the gang cannot do
/// without.
pub(super) fn too_small_nodes(
    claim: &ObjectKey,
    pods: &[Arc<PodInfo>],
    needed: usize,
    cluster: &ClusterState,
) -> Vec<String> {
    let users: Vec<_> = pods.iter().filter(|pod| claim_keys(pod).any(|key| key == *claim)).collect();
    let together = needed.saturating_sub(pods.len() - users.len());
    let priority = users.iter().map(|pod| pod.priority).max().unwrap_or(0);
    let resources = users.iter().take(1).flat_map(|pod| &pod.requests.amounts).map(|(resource, _)| resource);
    // Extended resources may come from elsewhere than the node.
    let least: Vec<_> = resources
        .filter(|resource| !resource.name().contains('/'))
        .map(|resource| {
            let mut amounts: Vec<i64> = users.iter().map(|pod| pod.requests.amount(resource)).collect();
            amounts.sort_unstable();
            (resource, amounts.iter().take(together).sum::<i64>())
        })
        .filter(|(_, amount)| *amount > 0)
        .collect();
    let is_too_small = |node: &&NodeId| {
        let lower = || cluster.nodes.infos[**node].pods.iter().filter(|other| other.priority < priority);
        least.iter().any(|(resource, amount)| {
            let preemptible: i64 = lower().map(|other| other.requests.amount(resource)).sum();
            *amount > cluster.nodes.free(**node, resource) + preemptible
        })
    };
    cluster
        .nodes
        .registered
        .iter()
        .filter(is_too_small)
        .map(|node| cluster.node_name(*node).to_owned())
        .collect()
}

/// Makes the first pod that changes a claim write its last version: concurrent writes would conflict. Pods that are left
/// without a write wait for the gang.
pub(super) fn merge_writes(decisions: &mut [(Arc<PodInfo>, Decision)]) {
    let mut latest = HashMap::new();
    for (_, decision) in decisions.iter() {
        if let Decision::WriteClaims { claims, .. } = decision {
            latest.extend(claims.iter().map(|claim| (ObjectKey::from_object(claim), claim.clone())));
        }
    }
    for (_, decision) in decisions {
        if let Decision::WriteClaims { node, claims } = decision {
            *claims =
                claims.iter().filter_map(|claim| latest.remove(&ObjectKey::from_object(claim))).collect();
            if claims.is_empty() {
                *decision = Decision::WaitForGang { node: node.take() };
            }
        }
    }
}

/// Returns the claims that are reserved only for these pods, without their allocation. A gang that does not fit must
/// neither keep devices nor stay tied to their node.
pub(crate) fn released_claims(pods: &[Arc<PodInfo>], cluster: &ClusterState) -> Vec<ResourceClaim> {
    let uids: HashSet<&str> = pods.iter().map(|pod| pod.uid()).collect();
    let keys: BTreeSet<ObjectKey> = pods.iter().flat_map(|pod| claim_keys(pod)).collect();
    let idle = keys.iter().filter(|key| !cluster.devices.is_being_written(key));
    idle.filter_map(|key| cluster.devices.claim(key))
        .filter(|claim| !consumers(claim).is_empty())
        .filter(|claim| consumers(claim).iter().all(|consumer| uids.contains(consumer.uid.as_str())))
        .map(|claim| ResourceClaim { status: Some(Default::default()), ..claim.clone() })
        .collect()
}
