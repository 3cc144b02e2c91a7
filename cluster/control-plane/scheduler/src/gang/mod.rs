//! Gang scheduling: the pods that a PodGroup needs are bound together, or none is.
//!
//! The pods are decided one after the other, and each decision is assumed for the next. At the end all assumptions are
//! reverted. Volumes, devices and victims are requested only if enough pods fit, and no pod is bound before all are ready.
//!
//! If the pods of a shared claim do not fit the node of its devices, the attempt starts again without that node.

mod shared_claims;
#[cfg(test)]
mod tests;

pub(crate) use shared_claims::released_claims;

use crate::{
    decision::{Decision, Failure},
    plugin_set::Plugin,
    preemption::is_preempted,
    state::{ClusterState, pod_info::PodInfo, storage::VolumeStep},
};
use client::ObjectKey;
use k8s_openapi::api::{resource::v1::ResourceClaim, scheduling::v1alpha2::PodGroup};
use kube::ResourceExt;
use rules::resource_claims::allocation;
use shared_claims::{claim_keys, is_node_local, merge_writes, too_small_nodes};
use std::{collections::HashMap, sync::Arc};

/// Further nodes that one attempt tries for shared claims. Nodes with too few resources are skipped and do not count.
const MAX_RESTARTS: usize = 16;

/// Returns the number of pods that have to be bound together; 0 for a group that is no gang.
pub fn min_count(group: &PodGroup) -> usize {
    group.spec.scheduling_policy.gang.as_ref().map_or(0, |gang| gang.min_count.max(0) as usize)
}

/// Decisions for the pods of one gang.
pub struct GangAttempt {
    group: ObjectKey,
    needed: usize,
    pods: Vec<Arc<PodInfo>>,
    /// Pods that are not decided yet, the next one last.
    untried: Vec<Arc<PodInfo>>,
    fitting: Vec<(Arc<PodInfo>, Decision)>,
    /// The first pod that does not fit; with the plugins that rejected any pod.
    failure: Option<Failure>,
    assumed: Vec<Assumption>,
    /// Claims that this attempt has allocated with the devices of one node, and that node.
    local_claims: HashMap<ObjectKey, String>,
    /// The first of these that belongs to a pod that does not fit.
    obstacle: Option<(ObjectKey, String)>,
    restarts: usize,
}

enum Assumption {
    Placed(Arc<PodInfo>),
    Preempted(String, Arc<PodInfo>),
    /// With the step that reverts it.
    Volume(VolumeStep),
    /// With the previous version of the claim.
    Reserved(ObjectKey, Option<Arc<ResourceClaim>>),
    Released(ObjectKey),
}

impl GangAttempt {
    /// Starts to place `needed` of the pods, in their order. None of them is counted on a node.
    pub fn new(group: ObjectKey, needed: usize, pods: &[Arc<PodInfo>]) -> Self {
        Self {
            group,
            needed,
            pods: pods.to_vec(),
            untried: pods.iter().rev().cloned().collect(),
            fitting: Vec::new(),
            failure: None,
            assumed: Vec::new(),
            local_claims: HashMap::new(),
            obstacle: None,
            restarts: 0,
        }
    }

    /// Returns the next pod to decide; `None` if the result for the gang is certain.
    pub fn next_pod(&mut self, cluster: &mut ClusterState) -> Option<Arc<PodInfo>> {
        let missing = self.needed - self.fitting.len();
        let goes_on = missing > 0 && (missing <= self.untried.len() || self.restart(cluster));
        if goes_on { self.untried.pop() } else { None }
    }

    /// Starts again without the node of the conflicting claim. Returns false if there is no such claim.
    fn restart(&mut self, cluster: &mut ClusterState) -> bool {
        let Some((claim, node)) = self.obstacle.take().filter(|_| self.restarts < MAX_RESTARTS) else {
            return false;
        };
        self.restarts += 1;
        self.revert(cluster);
        let too_small = too_small_nodes(&claim, &self.pods, self.needed, cluster);
        cluster.devices.excluded_nodes.entry(claim).or_default().extend(too_small.into_iter().chain([node]));
        self.untried = self.pods.iter().rev().cloned().collect();
        self.fitting.clear();
        self.local_claims.clear();
        true
    }

    pub fn record(&mut self, cluster: &mut ClusterState, pod: Arc<PodInfo>, decision: Decision) {
        let mut node = decision.reserved_node();
        match &decision {
            Decision::Unschedulable(failure) => return self.add_failure(&pod, failure),
            Decision::Error(message) => {
                return self.add_failure(&pod, &Failure::new(Plugin::DynamicResources, message.clone()));
            }
            Decision::ExtenderError(message) => {
                return self.add_failure(&pod, &Failure::new(Plugin::Extender, message.clone()));
            }
            Decision::BindVolumes { steps, .. } => {
                let reverts =
                    steps.iter().filter_map(|step| cluster.storage.assume(step, &mut cluster.nodes));
                self.assumed.extend(reverts.map(Assumption::Volume));
            }
            Decision::WriteClaims { node: Some(node), claims } => {
                claims.iter().for_each(|claim| self.reserve(cluster, claim, node));
            }
            Decision::WriteClaims { node: None, claims } => {
                claims.iter().for_each(|claim| cluster.devices.assume(claim));
                self.assumed
                    .extend(claims.iter().map(|claim| Assumption::Released(ObjectKey::from_object(claim))));
            }
            Decision::Preempt { node: nominated, victims, .. } => {
                // The victims of an earlier attempt make room for the next pods, too.
                let on_node =
                    cluster.nodes.id(nominated).into_iter().flat_map(|id| &cluster.nodes.infos[id].pods);
                let leaving: Vec<_> = on_node.filter(|other| is_preempted(other, cluster)).cloned().collect();
                let removed =
                    victims.iter().chain(&leaving).filter_map(|victim| cluster.remove_pod(victim.uid()));
                self.assumed
                    .extend(removed.map(|(_, victim)| Assumption::Preempted(nominated.clone(), victim)));
                node = Some(nominated);
            }
            Decision::Bind(_) | Decision::WaitForClaims { .. } | Decision::WaitForGang { .. } => {}
        }
        if let Some(node) = node {
            cluster.put_pod(node, pod.clone());
            self.assumed.push(Assumption::Placed(pod.clone()));
        }
        self.fitting.push((pod, decision));
    }

    /// Counts a claim as written, so that the next pods that share it are decided for the node of its devices.
    fn reserve(&mut self, cluster: &mut ClusterState, claim: &ResourceClaim, node: &str) {
        let key = ObjectKey::from_object(claim);
        let previous = cluster.devices.replace_claim(&key, Some(Arc::new(claim.clone())));
        if previous.as_deref().and_then(allocation).is_none() && is_node_local(claim) {
            self.local_claims.insert(key.clone(), node.to_owned());
        }
        self.assumed.push(Assumption::Reserved(key, previous));
    }

    fn add_failure(&mut self, pod: &PodInfo, failure: &Failure) {
        if self.obstacle.is_none() {
            self.obstacle = claim_keys(pod).find_map(|key| self.local_claims.remove_entry(&key));
        }
        let first = || Failure {
            message: format!("pod {}: {}", pod.pod.name_any(), failure.message),
            ..failure.clone()
        };
        let all = self.failure.get_or_insert_with(first);
        all.plugins = all.plugins.union(failure.plugins);
    }

    fn revert(&mut self, cluster: &mut ClusterState) {
        for assumption in self.assumed.drain(..).rev() {
            match assumption {
                Assumption::Placed(pod) => drop(cluster.remove_pod(pod.uid())),
                Assumption::Preempted(node, victim) => drop(cluster.put_pod(&node, victim)),
                Assumption::Volume(revert) => drop(cluster.storage.assume(&revert, &mut cluster.nodes)),
                Assumption::Reserved(key, previous) => drop(cluster.devices.replace_claim(&key, previous)),
                Assumption::Released(key) => cluster.devices.finish_write(&key, None),
            }
        }
    }

    /// Restores the cluster state. Returns the decisions for the needed pods, or why there are too few.
    pub fn finish(mut self, cluster: &mut ClusterState) -> Result<Vec<(Arc<PodInfo>, Decision)>, Failure> {
        self.revert(cluster);
        cluster.devices.excluded_nodes.clear();
        merge_writes(&mut self.fitting);
        let name = &self.group.name;
        let needed = self.needed;
        let fitting = self.fitting.len();
        if fitting < needed {
            let waiting =
                || Failure::new(Plugin::GangScheduling, "waiting for more pods to be created".to_owned());
            let Failure { message, advice, plugins } = self.failure.unwrap_or_else(waiting);
            let message = format!("PodGroup {name:?} needs {needed} pods at once: {message}");
            return Err(Failure { message, advice, plugins: plugins.with(Plugin::GangScheduling) });
        }
        let all = |is: fn(&Decision) -> bool| self.fitting.iter().all(|(_, decision)| is(decision));
        let is_ready = all(|decision| matches!(decision, Decision::Bind(_)));
        // A pod whose claims are not written yet may turn out not to fit: it is too early to keep room or to preempt.
        let is_certain = all(|decision| {
            decision.reserved_node().is_some() || matches!(decision, Decision::Preempt { .. })
        });
        let hold = |decision| match decision {
            Decision::Bind(node) if !is_ready => Decision::WaitForGang { node: is_certain.then_some(node) },
            Decision::Preempt { .. } | Decision::WaitForGang { .. } if !is_certain => {
                Decision::WaitForGang { node: None }
            }
            other => other,
        };
        Ok(self.fitting.into_iter().map(|(pod, decision)| (pod, hold(decision))).collect())
    }
}
