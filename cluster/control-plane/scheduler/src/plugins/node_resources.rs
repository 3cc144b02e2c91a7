//! Resources of nodes: whether a pod's requests fit, and the scores of allocation and balance.

use super::MAX_SCORE;
use crate::{
    config::{Profile, ScoringStrategy},
    plugin_set::Plugin,
    reason::Reason,
    state::{
        ClusterState,
        columns::{Column, NodeId},
        nodes::ResourceColumn,
        pod_info::PodInfo,
        resources::{PodRequests, Resource},
    },
};
use std::sync::Arc;

/// Requests of a pod that have to fit.
pub struct ResourceFit<'a>(Vec<Request<'a>>);

struct Request<'a> {
    resource: &'a Resource,
    amount: i64,
    column: Option<&'a ResourceColumn>,
    /// Nodes without this resource are left to the filter of devices.
    has_class: bool,
}

impl<'a> ResourceFit<'a> {
    pub fn new(pod: &'a PodInfo, profile: &Profile, cluster: &'a ClusterState) -> Self {
        let checked = pod.requests.amounts.iter();
        let checked =
            checked.filter(|(own, _)| profile.has(Plugin::NodeResourcesFit) && !profile.ignores(own));
        Self(
            checked
                .map(|(resource, amount)| Request {
                    resource,
                    amount: *amount,
                    column: cluster.nodes.resource(resource),
                    has_class: has_device_class(resource, pod, profile, cluster),
                })
                .collect(),
        )
    }

    /// `change` has the additional usage of each request's resource.
    #[inline(always)]
    pub fn check(&self, node: NodeId, change: &[i64]) -> Option<Reason> {
        let mut requests = 0;
        let mut exceeds_allocatable = false;
        for (index, request) in self.0.iter().enumerate() {
            let (allocatable, requested) =
                request.column.map_or((0, 0), |column| (column.allocatable[node], column.requested[node]));
            if request.amount > allocatable - requested - change.get(index).unwrap_or(&0)
                && !(request.has_class && allocatable == 0)
            {
                requests |= bit(index);
                exceeds_allocatable |= request.amount > allocatable && *request.resource != Resource::Pods;
            }
        }
        (requests != 0).then_some(Reason::Resources { requests, exceeds_allocatable })
    }

    #[inline]
    pub fn count(&self, other: &PodInfo, sign: i64, change: &mut Vec<i64>) {
        change.resize(self.0.len(), 0);
        for (request, used) in self.0.iter().zip(change) {
            *used += sign * other.requests.amount(request.resource);
        }
    }

    /// Returns the requests that the bits of [`Reason::Resources`] stand for.
    pub fn requests(&self, bits: u32) -> impl Iterator<Item = (&Resource, i64)> {
        let selected = self.0.iter().enumerate().filter(move |(index, _)| bits & bit(*index) != 0);
        selected.map(|(_, request)| (request.resource, request.amount))
    }
}

/// Returns whether a DeviceClass provides a resource of the pod on the nodes that have none of it allocatable.
pub(crate) fn has_device_class(
    resource: &Resource,
    pod: &PodInfo,
    profile: &Profile,
    cluster: &ClusterState,
) -> bool {
    pod.extended_claim.is_some()
        && profile.has(Plugin::DynamicResources)
        && cluster.devices.class_of(resource.name()).is_some()
}

/// Further requests share the last bit.
fn bit(index: usize) -> u32 {
    1 << index.min(31)
}

/// Returns the weighted sum of the scores of allocation and balance, with the pod on each node.
pub(crate) fn scores(requests: &PodRequests, profile: &Profile, cluster: &ClusterState) -> Arc<Column<i64>> {
    let nodes = &cluster.nodes;
    // Extended resources and huge pages count only for pods that request them.
    let counted = |resource: &Resource| {
        let is_optional = matches!(resource, Resource::Other(name) if &**name != "ephemeral-storage");
        let amount = requests.amount(resource);
        let column = nodes
            .resource(resource)
            .filter(|_| *resource != Resource::Pods && (amount > 0 || !is_optional))?;
        Some((column, amount))
    };
    let weighted = |(resource, weight): &(Resource, i64)| {
        let nonzero = [Resource::Cpu, Resource::Memory].iter().position(|own| own == resource);
        Some((counted(resource)?, nonzero, *weight))
    };
    let scored: Vec<_> = profile.scored_resources.iter().filter_map(weighted).collect();
    let balanced: Vec<_> = profile.balanced_resources.iter().filter_map(counted).collect();
    let is_best_effort = balanced.iter().all(|(_, amount)| *amount == 0);
    let balance_weight =
        if is_best_effort { 0 } else { profile.weight(Plugin::NodeResourcesBalancedAllocation) };
    let allocation_weight = profile.weight(Plugin::NodeResourcesFit);
    let key = format!("{} {requests:?}", profile.fingerprint);
    cluster.cached.resource_scores.get(&key, &nodes.resource_changes, |(), node| {
        let usage = scored.iter().map(|((column, amount), nonzero, weight)| {
            let with_defaults = |index: usize| nodes.nonzero_requested[node][index] + requests.nonzero[index];
            (
                nonzero.map_or(column.requested[node] + amount, with_defaults),
                column.allocatable[node],
                *weight,
            )
        });
        let balance = |pods: i64| {
            balance(
                balanced
                    .iter()
                    .map(|(own, amount)| (own.requested[node] + pods * amount, own.allocatable[node])),
            )
        };
        let improvement = MAX_SCORE / 2 + (MAX_SCORE / 2 + balance(1) - balance(0)) / 2;
        allocation_weight * allocation(&profile.scoring, usage) + balance_weight * improvement
    })
}

/// Returns the weighted mean of the scores of resources, given as requested amount, allocatable amount and weight.
fn allocation(strategy: &ScoringStrategy, usage: impl Iterator<Item = (i64, i64, i64)>) -> i64 {
    let is_ratio = matches!(strategy, ScoringStrategy::RequestedToCapacityRatio(_));
    let mut sum = 0;
    let mut weights = 0;
    for (requested, allocatable, weight) in usage.filter(|(_, allocatable, _)| *allocatable > 0) {
        let requested = requested.min(allocatable);
        let score = match strategy {
            ScoringStrategy::LeastAllocated => (allocatable - requested) * MAX_SCORE / allocatable,
            ScoringStrategy::MostAllocated => requested * MAX_SCORE / allocatable,
            ScoringStrategy::RequestedToCapacityRatio(shape) => {
                interpolate(shape, requested * 100 / allocatable)
            }
        };
        if score > 0 || !is_ratio {
            (sum, weights) = (sum + score * weight, weights + weight);
        }
    }
    match weights {
        0 => 0,
        _ if is_ratio => (2 * sum + weights) / (2 * weights),
        _ => sum / weights,
    }
}

fn interpolate(shape: &[(i64, i64)], utilization: i64) -> i64 {
    match shape.iter().position(|(own, _)| utilization <= *own) {
        None => shape.last().map_or(0, |(_, score)| *score),
        Some(0) => shape[0].1,
        Some(index) => {
            let ((x0, y0), (x1, y1)) = (shape[index - 1], shape[index]);
            y0 + (y1 - y0) * (utilization - x0) / (x1 - x0)
        }
    }
}

/// Returns a score that falls with the standard deviation of the utilization of resources, given as requested and
/// allocatable amount.
fn balance(usage: impl Iterator<Item = (i64, i64)> + Clone) -> i64 {
    let present = usage.filter(|(_, allocatable)| *allocatable > 0);
    let fractions = present.map(|(requested, allocatable)| (requested as f64 / allocatable as f64).min(1.0));
    let mut first = fractions.clone();
    let deviation = match (first.next(), first.next(), first.next()) {
        (_, None, _) => 0.0,
        (Some(a), Some(b), None) => ((a - b) / 2.0).abs(),
        _ => {
            let count = fractions.clone().count() as f64;
            let mean = fractions.clone().sum::<f64>() / count;
            (fractions.map(|fraction| (fraction - mean) * (fraction - mean)).sum::<f64>() / count).sqrt()
        }
    };
    ((1.0 - deviation) * MAX_SCORE as f64) as i64
}
