//! Wakes pods for resources that have become free on a node: only as many as the freed capacity holds, the most important first.
//!
//! A woken pod may go elsewhere or fail for another reason. So the freed capacity is offered again, each time to twice as many pods,
//! until no pod that has not been tried since fits.

use super::{Order, SchedulingQueue};
use crate::{
    config::Config,
    plugin_set::Plugin,
    plugins::{node_resources::has_device_class, node_rules::allows},
    state::{ClusterState, columns::NodeId, pod_info::PodInfo, resources::Resource},
};
use std::collections::BTreeMap;
use tokio::time::Instant;

const EVENT: super::Event = "AssignedPodDelete";
/// Pairs of nodes and waiting pods above which waking all pods is cheaper than comparing them.
const MAX_COMPARISONS: usize = 1_000_000;

#[derive(Debug, Default)]
pub struct CapacityOffers(BTreeMap<NodeId, Offer>);

#[derive(Debug)]
struct Offer {
    /// Pods that were filed after this cycle of the queue have seen the freed capacity.
    cycle: u64,
    /// Multiple of the freed capacity for which pods are woken.
    factor: i64,
}

impl CapacityOffers {
    pub fn offer(&mut self, node: NodeId, queue: &SchedulingQueue) {
        if !queue.by_plugin[Plugin::NodeResourcesFit as usize].is_empty() {
            self.0.insert(node, Offer { cycle: queue.cycle, factor: 1 });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Offers the freed capacity of each node once.
    pub fn wake(
        &mut self,
        queue: &mut SchedulingQueue,
        cluster: &ClusterState,
        config: &Config,
        now: Instant,
    ) {
        if self.0.len() * queue.by_plugin[Plugin::NodeResourcesFit as usize].len() > MAX_COMPARISONS {
            self.0.clear();
            return queue.wake(now, EVENT, Plugin::NodeResourcesFit.into(), |_| true);
        }
        self.0.retain(|node, offer| {
            let woken = offer.takers(*node, queue, cluster, config);
            woken.iter().for_each(|order| queue.enqueue(*order, now, EVENT));
            offer.factor = offer.factor.saturating_mul(2);
            !woken.is_empty()
        });
    }
}

impl Offer {
    fn takers(
        &self,
        node: NodeId,
        queue: &SchedulingQueue,
        cluster: &ClusterState,
        config: &Config,
    ) -> Vec<Order> {
        let Some(object) = &cluster.nodes.infos[node].node else { return Vec::new() };
        let mut freed = FreedCapacity { cluster, node, priority: i32::MIN, resources: Vec::new() };
        let mut takers = Vec::new();
        for (order, (pod, cycle)) in &queue.by_plugin[Plugin::NodeResourcesFit as usize] {
            let Some(profile) = config.profile(pod.scheduler_name()).filter(|_| *cycle <= self.cycle) else {
                continue;
            };
            let is_claimed = |resource: &Resource| {
                has_device_class(resource, pod, profile, cluster)
                    && cluster.nodes.resource(resource).is_none_or(|column| column.allocatable[node] == 0)
            };
            let requests =
                || pod.requests.amounts.iter().filter(|(own, _)| !profile.ignores(own) && !is_claimed(own));
            let is_strict = [Plugin::NodeUnschedulable, Plugin::TaintToleration, Plugin::NodeAffinity]
                .map(|own| profile.has(own));
            let fits = requests().all(|(resource, amount)| {
                let share = freed.share(resource, pod);
                *amount <= share.available
                    && share.taken + amount <= share.available.saturating_mul(self.factor)
            });
            if fits && (is_strict != [true; 3] || allows(pod.spec(), object)) {
                requests().for_each(|(resource, amount)| freed.share(resource, pod).taken += amount);
                takers.push(*order);
            }
        }
        takers
    }
}

/// Resources of a node for pods of one priority.
struct FreedCapacity<'a> {
    cluster: &'a ClusterState,
    node: NodeId,
    priority: i32,
    resources: Vec<(&'a Resource, Share)>,
}

struct Share {
    /// Free, or requested by pods that can be preempted.
    available: i64,
    /// Requested by the pods that were woken.
    taken: i64,
}

impl<'a> FreedCapacity<'a> {
    fn share(&mut self, resource: &'a Resource, pod: &PodInfo) -> &mut Share {
        let nodes = &self.cluster.nodes;
        let node = self.node;
        let available = |resource: &Resource| {
            let lower = nodes.infos[node].pods.iter().filter(|other| other.priority < pod.priority);
            nodes.free(node, resource) + lower.map(|other| other.requests.amount(resource)).sum::<i64>()
        };
        if std::mem::replace(&mut self.priority, pod.priority) != pod.priority {
            self.resources.iter_mut().for_each(|(resource, share)| share.available = available(resource));
        }
        let position = self.resources.iter().position(|(own, _)| *own == resource).unwrap_or_else(|| {
            self.resources.push((resource, Share { available: available(resource), taken: 0 }));
            self.resources.len() - 1
        });
        &mut self.resources[position].1
    }
}
