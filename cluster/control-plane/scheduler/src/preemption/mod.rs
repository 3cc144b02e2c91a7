//! Preemption: finds the node on which a pod fits with the lowest cost to pods of a lower priority.

#[cfg(test)]
mod tests;

use crate::{
    decision::{Attempt, Decision, Failure, Step},
    evaluation::{
        diagnosis::{self, Histogram},
        filter::{Change, Filters},
    },
    extenders::{Candidate, Question, VictimAnswer},
    plugin_set::Plugin,
    reason::Reason,
    state::{
        ClusterState,
        columns::NodeId,
        nodes::{hash, tie_breaker},
        pod_info::PodInfo,
        preemption_cost::PreemptionCost,
    },
};
use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    sync::{Arc, OnceLock},
};

/// Reason of the victims' `DisruptionTarget` condition.
pub(crate) const REASON: &str = "PreemptionByScheduler";
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
const NEVER: &str = "not eligible due to preemptionPolicy=Never.";
const EXTRA_REPLICA: &str = "not eligible as an extra replica for a pod on an unreachable node.";

type ByNode<T> = Vec<(NodeId, T)>;

/// Decides for a pod that cannot run on any node for a reason of its own.
pub(crate) fn not_helpful(attempt: Attempt, failure: Failure) -> Decision {
    let total = attempt.cluster.nodes.registered.len();
    let result = diagnosis::message(total, &Histogram::from([(NOT_HELPFUL.to_owned(), total)]));
    Decision::Unschedulable(with_result(attempt, failure, ineligibility(attempt.pod).unwrap_or(&result)))
}

/// Decides for a pod that the filters have rejected on all nodes.
pub(crate) fn preempt(filters: &Filters, rejected: &[(NodeId, Reason)], mut failure: Failure) -> Step {
    let attempt @ Attempt { cluster, profile, pod, answers } = filters.attempt;
    if let Some(reason) = ineligibility(pod).or((!profile.has(Plugin::DefaultPreemption)).then_some(NEVER)) {
        return Ok(Decision::Unschedulable(with_result(attempt, failure, reason)));
    }
    let resolvable: Vec<NodeId> =
        rejected.iter().filter(|(_, reason)| reason.is_resolvable()).map(|(node, _)| *node).collect();
    if let Some(node) = cluster.nominated_node(pod.uid()).filter(|node| resolvable.contains(node))
        && cluster.nodes.infos[node]
            .pods
            .iter()
            .any(|other| other.priority < pod.priority && is_preempted(other, cluster))
    {
        let failure =
            with_result(attempt, failure, "not eligible due to a terminating pod on the nominated node.");
        return Ok(Decision::Preempt {
            node: cluster.node_name(node).to_owned(),
            victims: Vec::new(),
            failure,
        });
    }
    let (candidates, still_rejected) = find_candidates(filters, &resolvable);
    let found = candidates.len();
    let with_victims = |(node, _): &(NodeId, PreemptionCost)| find_victims(filters, *node).ok();
    let best = match &answers.victims {
        None if found > 0 => {
            return Err(Question::Victims(with_pods(candidates.iter().filter_map(with_victims), cluster)));
        }
        Some(VictimAnswer::Replaced(reviewed)) => reviewed.iter().min_by_key(|own| cost(own)).cloned(),
        _ => candidates.iter().min_by_key(|(_, cost)| *cost).and_then(with_victims),
    };
    if let Some(Candidate { node, victims, .. }) = best {
        return Ok(Decision::Preempt { node, victims, failure });
    }
    let total = cluster.nodes.registered.len();
    let groups = diagnosis::group(&still_rejected);
    let mut counts = diagnosis::histogram(filters, &groups);
    counts.insert(NOT_HELPFUL.to_owned(), total - resolvable.len());
    counts.insert(NO_VICTIMS.to_owned(), resolvable.len() - still_rejected.len());
    let plugins =
        groups.iter().map(|(reason, _)| reason.plugin()).chain((found > 0).then_some(Plugin::Extender));
    failure.plugins = failure.plugins.union(plugins.collect());
    Ok(Decision::Unschedulable(with_result(attempt, failure, &diagnosis::message(total, &counts))))
}

/// Returns the reason for which the pod may preempt no other, if there is one.
fn ineligibility(pod: &PodInfo) -> Option<&'static str> {
    let is_never = pod.spec().preemption_policy.as_deref() == Some("Never");
    is_never.then_some(NEVER).or(pod.is_extra_replica.then_some(EXTRA_REPLICA))
}

/// Appends the results of the enabled plugins that may make room to the message: that of devices, and that of preemption.
fn with_result(attempt: Attempt, mut failure: Failure, result: &str) -> Failure {
    let has_claims = !rules::resource_claims::entries(&attempt.pod.pod).is_empty();
    let of_devices = if has_claims { "still not schedulable" } else { "no new claims to deallocate" };
    let results = [
        (Plugin::DynamicResources, of_devices.to_owned()),
        (Plugin::DefaultPreemption, format!("preemption: {result}")),
    ];
    let enabled: Vec<String> = results
        .into_iter()
        .filter(|(plugin, _)| attempt.profile.has(*plugin))
        .map(|(_, text)| text)
        .collect();
    if !enabled.is_empty() {
        failure.message = format!("{} {}", failure.message, enabled.join(", "));
    }
    failure
}

fn with_pods(
    candidates: impl Iterator<Item = Candidate>,
    cluster: &ClusterState,
) -> Vec<(Candidate, Vec<Arc<PodInfo>>)> {
    let pods = |name: &str| cluster.nodes.id(name).map(|node| cluster.nodes.infos[node].pods.clone());
    candidates.map(|own| (pods(&own.node).unwrap_or_default(), own)).map(|(pods, own)| (own, pods)).collect()
}

/// Returns candidates, and the nodes that do not fit even without their pods of a lower priority. The nodes with the least
/// important pods are tried first, until there are enough candidates and one of them violates no PodDisruptionBudget.
fn find_candidates(filters: &Filters, resolvable: &[NodeId]) -> (ByNode<PreemptionCost>, ByNode<Reason>) {
    let Attempt { cluster: ClusterState { nodes, .. }, profile, pod, .. } = filters.attempt;
    let (percentage, absolute) = profile.preemption_candidates;
    let wanted = (resolvable.len() * percentage / 100).max(absolute);
    let own = hash(pod.uid());
    let order = |&node: &NodeId| {
        let tie = tie_breaker(own, nodes.name_hashes[node]) as u32;
        Reverse((nodes.has_nominated[node], nodes.lowest_priority[node], tie, node as u32))
    };
    let with_victims = resolvable.iter().filter(|node| nodes.lowest_priority[**node] < pod.priority);
    let mut untried: BinaryHeap<_> = with_victims.map(order).collect();
    let cost_on = cost_by_node(filters);
    let mut candidates = Vec::new();
    let mut rejected = Vec::new();
    let mut has_no_violations = false;
    while let Some(Reverse((.., node))) =
        untried.pop().filter(|_| !(has_no_violations && candidates.len() >= wanted))
    {
        let node = node as NodeId;
        match cost_on(node) {
            Ok(cost) if cost.victims == 0 => {}
            Ok(cost) => {
                has_no_violations |= cost.violations == 0;
                candidates.push((node, cost));
            }
            Err(reason) => rejected.push((node, reason)),
        }
    }
    (candidates, rejected)
}

/// Returns a function that computes the cost of making room on a node. If a pod lacks only resources, the cost depends on
/// nothing but its requests and priority, the node's pods and the budgets: equal pods then share the result.
fn cost_by_node<'a>(filters: &'a Filters) -> impl Fn(NodeId) -> Result<PreemptionCost, Reason> + 'a {
    let Attempt { cluster, profile, pod, .. } = filters.attempt;
    let is_shared = filters.is_plain && filters.devices.is_none() && pod.group().is_none();
    let shared = is_shared.then(|| {
        let budgets = cluster.workloads.budget_generation;
        let key = format!("{} {} {budgets} {:?}", profile.fingerprint, pod.priority, pod.requests);
        cluster.cached.preemption_cost.get(&key, &cluster.nodes.resource_changes, |(), _| OnceLock::new())
    });
    move |node| {
        let compute = || find_victims(filters, node).map(|candidate| cost(&candidate));
        match &shared {
            Some(column) if !cluster.nodes.has_nominated[node] => {
                **column.values[node].get_or_init(|| Box::new(compute()))
            }
            _ => compute(),
        }
    }
}

/// Removes all pods of a lower priority, then keeps each one beside which the pod still fits: first those that a
/// PodDisruptionBudget protects, then by importance. Preemption frees no devices of claims.
fn find_victims(filters: &Filters, node: NodeId) -> Result<Candidate, Reason> {
    let Attempt { cluster, pod, .. } = filters.attempt;
    let info = &cluster.nodes.infos[node];
    let group = pod.group();
    let is_possible_victim = |other: &&Arc<PodInfo>| {
        other.priority < pod.priority && !other.is_mirror && (group.is_none() || other.group() != group)
    };
    let mut lower: Vec<_> = info.pods.iter().filter(is_possible_victim).collect();
    if !info.nominated.is_empty() {
        // Pods that are leaving anyway are the first victims.
        lower.sort_by_key(|other| other.is_terminating || cluster.preempted.contains(other.uid()));
    }
    let mut change = Change::default();
    lower.iter().for_each(|other| filters.count(other, node, -1, &mut change));
    if let Some(reason) = filters.check(node, &change) {
        return Err(reason);
    }
    if let Some(devices) = &filters.devices {
        devices.find(cluster.nodes.object(node)).map_err(Reason::Devices)?;
    }
    let mut lower = mark_protected(lower, cluster);
    lower.sort_by_key(|(_, is_protected)| !is_protected);
    let mut candidate = Candidate { node: info.name.clone(), victims: Vec::new(), violations: 0 };
    for (other, is_protected) in lower {
        filters.count(other, node, 1, &mut change);
        if filters.check(node, &change).is_some() {
            filters.count(other, node, -1, &mut change);
            candidate.victims.push(other.clone());
            candidate.violations += usize::from(is_protected);
        }
    }
    Ok(candidate)
}

/// Returns each pod with whether its deletion, after that of those before it, violates a PodDisruptionBudget.
fn mark_protected<'a>(pods: Vec<&'a Arc<PodInfo>>, cluster: &ClusterState) -> Vec<(&'a Arc<PodInfo>, bool)> {
    let mut disruptions = HashMap::new();
    let mark = |pod: &'a Arc<PodInfo>| {
        let mut is_protected = false;
        for (budget, allowed) in cluster.workloads.budgets(pod) {
            let count = disruptions.entry(budget).or_insert(0);
            *count += 1;
            is_protected |= *count > allowed;
        }
        (pod, is_protected)
    };
    pods.into_iter().map(mark).collect()
}

fn cost(candidate: &Candidate) -> PreemptionCost {
    PreemptionCost::new(&candidate.victims, candidate.violations)
}

/// Returns whether a pod is terminating because this scheduler or an earlier leader has preempted it.
pub(crate) fn is_preempted(pod: &PodInfo, cluster: &ClusterState) -> bool {
    let conditions = || pod.pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    cluster.preempted.contains(pod.uid())
        || (pod.is_terminating && conditions().any(|condition| condition.reason.as_deref() == Some(REASON)))
}
