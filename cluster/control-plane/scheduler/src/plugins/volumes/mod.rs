//! Volume binding: filters nodes by a pod's PersistentVolumes, and binds or provisions volumes on the selected node for
//! claims of classes with `volumeBindingMode: WaitForFirstConsumer`.
//!
//! `unbound` finds a volume for one claim; `capacity` checks the room for new volumes; `zone` reads zone labels;
//! `transfer` has the effects of moves and restores.

mod capacity;
mod transfer;
mod unbound;
mod zone;

use crate::{
    config::Profile,
    plugin_set::Plugin,
    plugins::MAX_SCORE,
    reason::{Reason, Unbindable},
    state::{
        ClusterState, NodeMatch,
        columns::{Column, NodeId},
        nodes::NodeTable,
        pod_info::PodInfo,
        storage::VolumeStep,
    },
};
use client::ObjectKey;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use rules::volume_space::{Promises, SpaceError};
use rules::volumes::{
    PROVISIONING_FAILURE, SELECTED_NODE, claim_of, class_of_claim, fits_node, is_bound, is_made_for,
    requested, volume_name, waits_for_consumer,
};
use std::{collections::BTreeMap, sync::Arc};
use unbound::{Source, UnboundClaim};

pub(crate) use transfer::spec_for_return;
pub(crate) use unbound::topology_allows;

/// Returns why provisioning on the selected node failed, if the update from `old` to `new` reports a failure: the
/// provisioner removes the `selected-node` annotation and may add an annotation with the reason.
pub(crate) fn provisioning_failure(
    old: Option<&PersistentVolumeClaim>,
    new: &PersistentVolumeClaim,
) -> Option<String> {
    let annotation =
        |claim: &PersistentVolumeClaim, key: &str| claim.metadata.annotations.as_ref()?.get(key).cloned();
    if !volume_name(new).is_empty() || annotation(new, SELECTED_NODE).is_some() {
        return None;
    }
    let name = new.metadata.name.as_deref().unwrap_or("");
    let reset = || format!("selectedNode annotation reset for PVC \"{name}\"");
    annotation(new, PROVISIONING_FAILURE)
        .or_else(|| old.and_then(|old| annotation(old, SELECTED_NODE)).map(|_| reset()))
}

/// Persistent volumes and claims of a pod.
pub struct PodVolumes<'a> {
    nodes: &'a NodeTable,
    promises: &'a Promises,
    /// For each bound volume that restricts nodes: whether they violate its node affinity, and its zone labels.
    bound: Vec<Arc<Column<NodeMatch>>>,
    unbound: Vec<UnboundClaim<'a>>,
    /// A claim is bound to a volume that does not exist.
    is_missing: bool,
    checks_binding: bool,
    checks_zone: bool,
}

impl<'a> PodVolumes<'a> {
    /// Collects the pod's volumes; `None` if it has no claims.
    ///
    /// # Errors
    /// The reason why the pod cannot run on any node.
    pub fn new(pod: &PodInfo, profile: &Profile, cluster: &'a ClusterState) -> Result<Option<Self>, String> {
        let checks_binding = profile.has(Plugin::VolumeBinding);
        let checks_zone = profile.has(Plugin::VolumeZone);
        if pod.claims.is_empty() || !(checks_binding || checks_zone) {
            return Ok(None);
        }
        let bound = Vec::new();
        let unbound = Vec::new();
        let mut volumes = Self {
            nodes: &cluster.nodes,
            promises: &cluster.storage.promises,
            bound,
            unbound,
            is_missing: false,
            checks_binding,
            checks_zone,
        };
        for (name, own) in pod.spec().volumes.iter().flatten().filter_map(|volume| claim_of(&pod.pod, volume))
        {
            let Some(claim) = cluster.storage.claim(&ObjectKey::new(pod.namespace(), name.as_str())) else {
                return Err(match own {
                    true => format!(
                        "waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\""
                    ),
                    false => format!("persistentvolumeclaim \"{name}\" not found"),
                });
            };
            validate_claim(claim, &name, own, &pod.pod)?;
            volumes.add(claim, cluster)?;
        }
        volumes.unbound.sort_by_key(|unbound| requested(unbound.claim));
        Ok(Some(volumes))
    }

    fn add(&mut self, claim: &'a PersistentVolumeClaim, cluster: &'a ClusterState) -> Result<(), String> {
        if let Some(reason) = transfer::reason_to_wait(claim, cluster) {
            return Err(reason);
        }
        if is_bound(claim) {
            match cluster.storage.volume(volume_name(claim)) {
                Some(volume) => self.bound.extend(topology(volume, cluster)),
                None => self.is_missing = true,
            }
            return Ok(());
        }
        let class = cluster.storage.class(class_of_claim(claim));
        let class = class.filter(|class| waits_for_consumer(class) && volume_name(claim).is_empty());
        let class = class.ok_or("pod has unbound immediate PersistentVolumeClaims")?;
        // Several volumes of a pod can name one claim.
        if self.checks_binding && !self.unbound.iter().any(|other| std::ptr::eq(other.claim, claim)) {
            self.unbound.push(UnboundClaim::new(claim, class, &cluster.storage));
        }
        Ok(())
    }

    pub fn check(&self, node: NodeId) -> Option<Reason> {
        let violates = |rule: usize| self.bound.iter().any(|column| column.values[node].violates[rule]);
        let violates_affinity = violates(0);
        let is_missing = self.is_missing;
        let unbindable =
            self.has_unbound_claims().then(|| self.sources(self.nodes.object(node)).err()).flatten();
        if self.checks_binding && (violates_affinity || unbindable.is_some() || is_missing) {
            return Some(Reason::Volumes { violates_affinity, unbindable, is_missing });
        }
        (self.checks_zone && violates(1)).then_some(Reason::VolumeZone)
    }

    pub fn has_unbound_claims(&self) -> bool {
        !self.unbound.is_empty()
    }

    /// Returns the steps that give every unbound claim a volume on a feasible node, without those executed before.
    pub fn steps(&self, node: &Node) -> Vec<VolumeStep> {
        let sources = self.sources(node).unwrap_or_default();
        self.unbound.iter().zip(sources).filter_map(|(claim, source)| claim.step(source, node)).collect()
    }

    /// Prefers the nodes on which the new volumes take the smallest share of the published capacity.
    pub fn scores(&self, nodes: &[NodeId]) -> Option<Vec<i64>> {
        let has_capacities = self.unbound.iter().any(|claim| claim.segments.is_some());
        has_capacities.then(|| nodes.iter().map(|node| self.score(self.nodes.object(*node))).collect())
    }

    fn score(&self, node: &Node) -> i64 {
        // Requested and free bytes.
        let mut by_class: BTreeMap<&str, (i128, i128)> = BTreeMap::new();
        for (unbound, source) in self.unbound.iter().zip(self.sources(node).unwrap_or_default()) {
            let free_bytes = unbound.segments.as_ref().and_then(|segments| segments.free_bytes(node));
            if let (Source::New, Some(free_bytes)) = (source, free_bytes) {
                let (sum, _) =
                    by_class.entry(class_of_claim(unbound.claim)).or_insert((0, free_bytes.into()));
                *sum += i128::from(requested(unbound.claim));
            }
        }
        let max = i128::from(MAX_SCORE);
        let scores = by_class.values().map(|(sum, free)| max - (sum * max / free.max(&1)).min(max));
        scores.sum::<i128>() as i64 / by_class.len().max(1) as i64
    }

    fn sources(&self, node: &Node) -> Result<Vec<Source<'a>>, Unbindable> {
        let mut sources = Vec::new();
        let mut new_bytes = 0_u64;
        for claim in &self.unbound {
            let source = claim.source(node, &sources)?;
            if let (Source::New, Some((policy, bytes))) = (source, claim.space) {
                new_bytes = new_bytes.saturating_add(bytes);
                self.promises.check_new(node, policy, new_bytes).map_err(|error| match error {
                    SpaceError::NoQuotas => Unbindable::Quotas,
                    _ => Unbindable::Capacity,
                })?;
            }
            sources.push(source);
        }
        Ok(sources)
    }
}

/// Returns the nodes' matches with a bound volume; `None` if it fits all. The volumes of one zone share their column.
fn topology(volume: &PersistentVolume, cluster: &ClusterState) -> Option<Arc<Column<NodeMatch>>> {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let zones = zone::labels(volume);
    let evaluate = |node: &Node| NodeMatch {
        violates: [!fits_node(volume, node), !zone::contain(&zones, node)],
        score: 0,
    };
    (affinity.is_some() || !zones.is_empty()).then(|| {
        let key = format!("{affinity:?} {zones:?}");
        let nodes = &cluster.nodes;
        cluster.cached.volume_topology.get(&key, &nodes.placement_changes, |(), id| {
            nodes.infos[id].node.as_deref().map(evaluate).unwrap_or_default()
        })
    })
}

/// Checks that the pod can use the claim. `own`: it belongs to a generic ephemeral volume of the pod.
fn validate_claim(claim: &PersistentVolumeClaim, name: &str, own: bool, pod: &Pod) -> Result<(), String> {
    if claim.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Lost") {
        let volume = volume_name(claim);
        return Err(format!(
            "persistentvolumeclaim \"{name}\" bound to non-existent persistentvolume \"{volume}\""
        ));
    }
    if claim.metadata.deletion_timestamp.is_some() {
        return Err(format!("persistentvolumeclaim \"{name}\" is being deleted"));
    }
    if own && !is_made_for(claim, pod) {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let namespace = text(&pod.metadata.namespace);
        let pod = text(&pod.metadata.name);
        return Err(format!(
            "PVC {namespace}/{name} was not created for pod {namespace}/{pod} (pod is not owner)"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
