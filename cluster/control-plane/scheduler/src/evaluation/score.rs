//! Weighted sum of all scores, and the best of the feasible nodes.

use crate::{
    decision::Attempt,
    devices::NodeDevices,
    evaluation::filter::{Filters, Fit},
    plugin_set::Plugin,
    plugins::{
        MAX_SCORE, image_locality, node_resources, node_rules::NodeSelection, pod_affinity,
        topology_spread::Spreading,
    },
    state::{
        columns::NodeId,
        nodes::{hash, tie_breaker},
    },
};

/// Returns the position of the feasible node with the highest score. A hash of pod and node breaks ties, so that pods do not
/// all go to the first node.
pub(crate) fn select(filters: &Filters, fit: &Fit) -> usize {
    let totals = totals(filters, fit);
    let own = hash(filters.attempt.pod.uid());
    let highest = totals.iter().max();
    let hashes = &filters.attempt.cluster.nodes.name_hashes;
    let best = (0..totals.len()).filter(|position| Some(&totals[*position]) == highest);
    best.max_by_key(|position| tie_breaker(own, hashes[fit.feasible[*position]])).unwrap_or(0)
}

/// Returns the score of each feasible node. A plugin that gives all nodes the same score is left out.
pub(crate) fn totals(filters: &Filters, fit: &Fit) -> Vec<i64> {
    let (Attempt { cluster, profile, pod, answers }, nodes) = (filters.attempt, fit.feasible.as_slice());
    let by_resources = node_resources::scores(&pod.requests, profile, cluster);
    let mut totals: Vec<i64> = nodes.iter().map(|node| by_resources.values[*node]).collect();
    let spreading =
        Spreading { pod, profile, cluster, taints: &filters.taints, selection: &filters.selection };
    for &(plugin, weight) in &profile.weights {
        let scores = match plugin {
            Plugin::TaintToleration => {
                normalized(nodes, |node| filters.taints.soft_taints(node)).map(reversed)
            }
            Plugin::NodeAffinity if matches!(filters.selection, NodeSelection::All) => None,
            Plugin::NodeAffinity => normalized(nodes, |node| filters.selection.preference(node)),
            Plugin::PodTopologySpread => spreading.scores(nodes),
            Plugin::InterPodAffinity => pod_affinity::scores(pod, profile, cluster, nodes),
            Plugin::ImageLocality => image_locality::scores(pod.spec(), &cluster.nodes, nodes),
            Plugin::DynamicResources => by_devices(&fit.devices),
            Plugin::VolumeBinding => filters.volumes.as_ref().and_then(|volumes| volumes.scores(nodes)),
            _ => None,
        };
        totals.iter_mut().zip(scores.unwrap_or_default()).for_each(|(total, score)| *total += weight * score);
    }
    if let Some(scores) = answers.nodes.as_ref().map(|own| &own.scores).filter(|own| !own.is_empty()) {
        for (total, node) in totals.iter_mut().zip(nodes) {
            *total = total.saturating_add(scores.get(cluster.node_name(*node)).copied().unwrap_or(0));
        }
    }
    totals
}

/// Scales values, so that the highest gets [`MAX_SCORE`]; `None` if all are 0.
fn normalized(nodes: &[NodeId], value: impl Fn(NodeId) -> i64) -> Option<Vec<i64>> {
    let max = nodes.iter().map(|node| value(*node)).max().filter(|max| *max > 0)?;
    Some(nodes.iter().map(|node| value(*node) * MAX_SCORE / max).collect())
}

fn reversed(scores: Vec<i64>) -> Vec<i64> {
    scores.into_iter().map(|score| MAX_SCORE - score).collect()
}

/// Prefers the nodes that satisfy earlier subrequests.
fn by_devices(devices: &[NodeDevices]) -> Option<Vec<i64>> {
    let skipped: Vec<i64> = devices.iter().map(NodeDevices::skipped_alternatives).collect();
    let min = *skipped.iter().min()?;
    let max = *skipped.iter().max()?;
    (max > min).then(|| skipped.iter().map(|count| (max - count) * MAX_SCORE / (max - min)).collect())
}
