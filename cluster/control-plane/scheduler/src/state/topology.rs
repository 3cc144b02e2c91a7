//! Topology domains: the nodes that have the same value of a label.

use super::{
    columns::{Column, ColumnCache, NodeCounts, NodeId},
    nodes::NodeTable,
};
use kube::ResourceExt;
use std::{collections::HashMap, sync::Arc};

/// Domain of the nodes without the label.
pub(crate) const NO_DOMAIN: usize = 0;

pub type TopologyCache = ColumnCache<u32, HashMap<String, u32>>;

/// The domain of each node for one topology key. Domains are numbered from 1.
#[derive(Clone)]
pub struct Topology(Arc<Column<u32, HashMap<String, u32>>>);

impl Topology {
    pub(super) fn new(key: &str, nodes: &NodeTable, cache: &TopologyCache) -> Self {
        let column = cache.get(key, &nodes.placement_changes, |domains, id| {
            let Some(value) = nodes.infos[id].node.as_ref().and_then(|node| node.labels().get(key)) else {
                return NO_DOMAIN as u32;
            };
            let next = domains.len() as u32 + 1;
            domains.get(value).copied().unwrap_or_else(|| *domains.entry(value.clone()).or_insert(next))
        });
        // The values of deleted nodes accumulate.
        if column.state.len() > 2 * nodes.infos.len() {
            cache.remove(key);
        }
        Topology(column)
    }

    pub fn domain(&self, node: NodeId) -> usize {
        self.0.values[node] as usize
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.domain(node) != NO_DOMAIN
    }

    /// Returns a vector with a default value for each domain, [`NO_DOMAIN`] included.
    pub fn per_domain<T: Clone + Default>(&self) -> Vec<T> {
        vec![T::default(); self.0.state.len() + 1]
    }
}

/// Sums by domain, for any number of topology keys.
#[derive(Default)]
pub struct DomainSums(Vec<(Topology, Vec<i64>)>);

impl DomainSums {
    /// Adds the count of each node, multiplied by `weight`, to its domain.
    pub fn add(&mut self, topology: Topology, counts: &NodeCounts, weight: i64) {
        if counts.is_empty() {
            return;
        }
        let position = self.0.iter().position(|(own, _)| Arc::ptr_eq(&own.0, &topology.0));
        let position = position.unwrap_or_else(|| {
            self.0.push((topology.clone(), topology.per_domain()));
            self.0.len() - 1
        });
        let sums = &mut self.0[position].1;
        counts.iter().for_each(|(node, count)| sums[topology.domain(node)] += count * weight);
        sums[NO_DOMAIN] = 0;
    }

    /// Returns the total of the node's domains.
    pub fn at(&self, node: NodeId) -> i64 {
        self.0.iter().map(|(topology, sums)| sums[topology.domain(node)]).sum()
    }

    /// Returns the total of all domains.
    pub fn total(&self) -> i64 {
        self.0.iter().flat_map(|(_, sums)| sums).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
