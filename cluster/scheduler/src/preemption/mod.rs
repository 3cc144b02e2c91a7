//! Preemption: finds the node on which a pod fits with the least harm to pods of a lower priority.

#[cfg(test)]
mod tests;

use crate::{
    affinity::{self, InterPodAffinity},
    cluster_state::{ClusterState, priority, uid},
    devices::PodDevices,
    filter::PodRequirements,
    plan::{Decision, no_fit_message},
    spread,
};
use client::{ObjectKey, volumes::claims_of};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Node, Pod, PodSpec},
    policy::v1::PodDisruptionBudget,
};
use kube::{
    ResourceExt,
    core::{Selector, SelectorExt},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Reason of the victims' `DisruptionTarget` condition.
pub(crate) const REASON: &str = "PreemptionByScheduler";
/// Number of nodes that are compared, unless all of them violate a PodDisruptionBudget.
const MAX_CANDIDATES: usize = 100;
/// Number of scans of all pods after which the best of the nodes so far is taken, on the same condition.
const MAX_SCANS: usize = 200;
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// A node with the pods that would have to leave it.
struct Candidate {
    node: String,
    victims: Vec<Arc<Pod>>,
    /// Number of victims that their PodDisruptionBudgets do not allow.
    violations: usize,
}

impl Candidate {
    /// Returns the criteria of kube-scheduler in their order; less is better.
    fn harm(&self) -> impl Ord + use<> {
        let most_important = self.victims.iter().map(|pod| importance(pod)).max();
        // Shifted, so that one more victim never counts as less.
        let sum: i64 = self.victims.iter().map(|pod| i64::from(priority(pod)) - i64::from(i32::MIN)).sum();
        (
            self.violations,
            most_important.map(|(priority, _)| priority),
            sum,
            self.victims.len(),
            most_important,
        )
    }
}

/// Higher for pods with a higher priority, then for those that have run for longer.
fn importance(pod: &Pod) -> (i32, Reverse<Timestamp>) {
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    (priority(pod), Reverse(started.map_or(Timestamp::MAX, |time| time.0)))
}

/// Decides for a pod that fits no node for the reasons in `message`. The cluster state is the same afterwards.
pub(crate) fn preempt(
    cluster: &mut ClusterState,
    pod: &Pod,
    of_placed_pods: Option<&InterPodAffinity>,
    message: String,
) -> Decision {
    let total = cluster.registered_nodes().count();
    let Some(spec) = pod.spec.as_ref().filter(|_| total > 0) else { return Decision::Unschedulable(message) };
    let explain = |reason: &str| format!("{message} preemption: {reason}");
    if spec.preemption_policy.as_deref() == Some("Never") {
        return Decision::Unschedulable(explain("not eligible due to preemptionPolicy=Never."));
    }
    let requirements = PodRequirements::new(pod, spec, cluster).ok();
    let nodes = requirements
        .as_ref()
        .map_or_else(Vec::new, |requirements| resolvable_nodes(cluster, pod, requirements, of_placed_pods));
    if let Some((node, _)) = cluster.nominated.get(uid(pod))
        && nodes.iter().any(|resolvable| resolvable.metadata.name.as_ref() == Some(node))
        && cluster.nodes[node]
            .pods
            .values()
            .any(|other| priority(other) < priority(pod) && is_preempted(other, cluster))
    {
        let message = explain("not eligible due to a terminating pod on the nominated node.");
        return Decision::Preempt { node: node.clone(), victims: Vec::new(), message };
    }
    let mut reasons = BTreeMap::from([(NOT_HELPFUL.to_owned(), total - nodes.len())]);
    let (mut candidates, mut scans) = (Vec::<Candidate>::new(), 0);
    for (node, requirements) in nodes.iter().zip(requirements.iter().cycle()) {
        let simulation = Simulation {
            cluster,
            pod,
            spec,
            node,
            initial: requirements,
            changed: None,
            is_stale: false,
            scans: &mut scans,
        };
        match simulation.find_victims() {
            Ok(candidate) => candidates.push(candidate),
            Err(unmet) => unmet.into_iter().for_each(|reason| *reasons.entry(reason).or_default() += 1),
        }
        if (candidates.len() >= MAX_CANDIDATES || scans >= MAX_SCANS)
            && candidates.iter().any(|candidate| candidate.violations == 0)
        {
            break;
        }
    }
    reasons.retain(|_, count| *count > 0);
    match candidates.into_iter().min_by_key(Candidate::harm) {
        Some(Candidate { node, victims, .. }) => Decision::Preempt { node, victims, message },
        None => Decision::Unschedulable(explain(&no_fit_message(total, &reasons))),
    }
}

/// Returns the nodes that only other pods may keep the pod from. Preemption frees no devices of claims.
fn resolvable_nodes(
    cluster: &ClusterState,
    pod: &Pod,
    requirements: &PodRequirements,
    of_placed_pods: Option<&InterPodAffinity>,
) -> Vec<Arc<Node>> {
    let Ok(devices) = PodDevices::new(pod, &cluster.devices) else { return Vec::new() };
    let is_resolvable = |node: &Node, info| {
        requirements.may_fit_without_pods(node, info)
            && of_placed_pods.is_none_or(|placed| placed.has_affinity_to(node))
            && devices.find(node).is_ok()
    };
    let nodes = cluster
        .nodes
        .values()
        .filter_map(|info| info.node.clone().filter(|node| is_resolvable(node, info)))
        .collect();
    if devices.error.get().is_some() { Vec::new() } else { nodes }
}

/// One node with some of its pods removed.
struct Simulation<'a> {
    cluster: &'a mut ClusterState,
    pod: &'a Pod,
    spec: &'a PodSpec,
    node: &'a Node,
    /// Requirements beside all pods. They are expensive, and computed again only after a pod that they count has moved.
    initial: &'a PodRequirements<'a>,
    changed: Option<PodRequirements<'a>>,
    is_stale: bool,
    scans: &'a mut usize,
}

impl Simulation<'_> {
    /// Removes all pods of a lower priority, then keeps each one beside which the pod still fits: first those that a
    /// PodDisruptionBudget protects, then by importance. The error has the reasons why the pod does not fit.
    fn find_victims(mut self) -> Result<Candidate, Vec<String>> {
        let node = self.node.name_any();
        let pods = self.cluster.nodes[&node].pods.values();
        let mut lower: Vec<Arc<Pod>> =
            pods.filter(|other| priority(other) < priority(self.pod) && !is_mirror(other)).cloned().collect();
        if lower.is_empty() {
            return Err(vec![NO_VICTIMS.to_owned()]);
        }
        // Pods that are leaving anyway are the first victims.
        lower.sort_by_key(|other| (other.metadata.deletion_timestamp.is_some(), Reverse(importance(other))));
        let mut lower = mark_protected(lower, &self.cluster.budgets);
        lower.sort_by_key(|(_, is_protected)| !is_protected);
        lower.iter().for_each(|(other, _)| self.set_present(other, false));
        let unmet = self.unmet_reasons();
        let mut candidate = Candidate { node, victims: Vec::new(), violations: 0 };
        for (other, is_protected) in lower {
            self.set_present(&other, true);
            if unmet.is_empty() && !self.unmet_reasons().is_empty() {
                self.set_present(&other, false);
                candidate.victims.push(other);
                candidate.violations += usize::from(is_protected);
            }
        }
        candidate.victims.iter().for_each(|victim| self.set_present(victim, true));
        if candidate.victims.is_empty() { Err(unmet) } else { Ok(candidate) }
    }

    fn set_present(&mut self, other: &Arc<Pod>, is_present: bool) {
        if is_present {
            self.cluster.put_pod(&self.node.name_any(), other.clone());
        } else {
            self.cluster.remove_pod(uid(other));
        }
        let has_volumes = |pod| claims_of(pod).next().is_some();
        self.is_stale = self.is_stale
            || affinity::are_related(self.pod, other, self.cluster)
            || spread::counts(self.pod, other)
            || (has_volumes(self.pod) && has_volumes(other));
    }

    fn unmet_reasons(&mut self) -> Vec<String> {
        if std::mem::take(&mut self.is_stale) {
            *self.scans += 1;
            self.changed = PodRequirements::new(self.pod, self.spec, self.cluster).ok();
        }
        self.changed
            .as_ref()
            .unwrap_or(self.initial)
            .unmet_reasons(self.node, &self.cluster.nodes[&self.node.name_any()])
    }
}

/// Returns whether a pod is terminating because this scheduler or an earlier leader has preempted it.
fn is_preempted(pod: &Pod, cluster: &ClusterState) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    cluster.preempted.contains(uid(pod))
        || (pod.metadata.deletion_timestamp.is_some()
            && conditions.any(|condition| condition.reason.as_deref() == Some(REASON)))
}

/// Deleting a mirror pod does not stop its static pod.
fn is_mirror(pod: &Pod) -> bool {
    pod.annotations().contains_key("kubernetes.io/config.mirror")
}

/// Returns each pod with whether its deletion, after that of those before it, violates a PodDisruptionBudget.
fn mark_protected(
    pods: Vec<Arc<Pod>>,
    budgets: &BTreeMap<ObjectKey, Arc<PodDisruptionBudget>>,
) -> Vec<(Arc<Pod>, bool)> {
    let mut disruptions: HashMap<&ObjectKey, i32> = HashMap::new();
    let mark = |pod: Arc<Pod>| {
        let (key, mut is_protected) = (ObjectKey::from_object(&*pod), false);
        let of_namespace = budgets
            .range(ObjectKey::new(key.namespace.clone(), "")..)
            .take_while(|(other, _)| other.namespace == key.namespace);
        for (name, budget) in of_namespace.filter(|_| pod.metadata.deletion_timestamp.is_none()) {
            let selector =
                budget.spec.as_ref().and_then(|spec| Selector::try_from(spec.selector.clone()?).ok());
            let status = budget.status.clone().unwrap_or_default();
            let is_counted = status.disrupted_pods.is_some_and(|pods| pods.contains_key(&*key.name));
            if !is_counted && selector.is_some_and(|selector| selector.matches(pod.labels())) {
                let count = disruptions.entry(name).or_default();
                *count += 1;
                is_protected |= *count > status.disruptions_allowed.unwrap_or(0);
            }
        }
        (pod, is_protected)
    };
    pods.into_iter().map(mark).collect()
}
