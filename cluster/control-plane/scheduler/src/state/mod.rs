//! State of the cluster that decisions are based on, assumed pods and volumes included. Changes keep its columns,
//! counters and indexes current, so that the cost of a decision depends on the number of nodes and not on that of pods.
//!
//! | file | content |
//! |---|---|
//! | `nodes.rs` | nodes with their pods; resources as columns |
//! | `columns.rs` | cached columns, shared by the pods of a class |
//! | `pods.rs`, `pod_info.rs`, `lazy_pod.rs` | pods, counted by selector and by affinity term; the parsed pod; its object |
//! | `preemption_cost.rs` | cost of a preemption on a node |
//! | `selector.rs`, `topology.rs` | selectors and their index; topology domains |
//! | `storage.rs` | claims, volumes and attachments |
//! | `workloads.rs` | selectors of Services, controllers and PodDisruptionBudgets |

pub(crate) mod columns;
mod lazy_pod;
pub(crate) mod nodes;
pub mod pod_info;
pub(crate) mod pods;
pub(crate) mod preemption_cost;
pub(crate) mod resources;
pub(crate) mod selector;
pub(crate) mod storage;
pub(crate) mod topology;
mod workloads;

use crate::{devices::DeviceObjects, reason::Reason};
use client::ObjectKey;
use columns::{ColumnCache, NodeCounts, NodeId};
use k8s_openapi::api::{core::v1::Node, scheduling::v1alpha2::PodGroup};
use nodes::NodeTable;
use pod_info::PodInfo;
use pods::{PodQuery, PodTable};
use preemption_cost::PreemptionCost;
use selector::{Labels, Namespaces};
use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, OnceLock},
};
use storage::StorageObjects;
use topology::{Topology, TopologyCache};
use workloads::Workloads;

/// The only input of a decision besides the pod and its profile.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    pub nodes: NodeTable,
    pub pods: PodTable,
    pub storage: StorageObjects,
    pub devices: DeviceObjects,
    pub workloads: Workloads,
    pub groups: HashMap<ObjectKey, Arc<PodGroup>>,
    /// Uids of the victims of this scheduler. The watch may not show their deletion yet.
    pub preempted: HashSet<String>,
    pub cached: CachedColumns,
    namespaces: Namespaces,
    /// Node on which each nominated pod waits for room, by uid.
    nominations: HashMap<String, NodeId>,
    /// Number of assigned and assumed pods of each PodGroup, without terminating ones.
    group_members: HashMap<ObjectKey, NodeCounts>,
}

/// Results of plugins for each node.
#[derive(Clone, Debug, Default)]
pub struct CachedColumns {
    pub taints: ColumnCache<NodeMatch>,
    pub node_affinity: ColumnCache<NodeMatch>,
    pub volume_topology: ColumnCache<NodeMatch>,
    pub resource_scores: ColumnCache<i64>,
    /// By CSI driver; `None` for nodes without a limit.
    pub volume_usage: ColumnCache<Option<VolumeUsage>>,
    /// Computed when a node is tried: preemption tries only a part of them.
    pub preemption_cost: ColumnCache<OnceLock<Box<Result<PreemptionCost, Reason>>>>,
    topologies: TopologyCache,
}

/// Result of two rules that depend on the node alone, and a score.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeMatch {
    pub violates: [bool; 2],
    pub score: i32,
}

/// Volumes of one CSI driver on one node.
#[derive(Clone, Debug)]
pub struct VolumeUsage {
    /// Number of further volumes that can be attached.
    pub free: i64,
    /// Number of pods and attachments that use each volume handle.
    pub handles: HashMap<String, i64>,
}

impl ClusterState {
    /// Adds or updates a node. Returns whether the change may make pods schedulable.
    pub fn put_node(&mut self, node: Arc<Node>) -> bool {
        self.nodes.put(node)
    }

    /// Removes a node. Its pods are counted until they are removed, too.
    pub fn remove_node(&mut self, name: &str) {
        self.nodes.remove(name);
    }

    /// Sets the labels of a namespace, or removes it. Returns whether they have changed.
    pub fn set_namespace(&mut self, name: &str, labels: Option<&Labels>) -> bool {
        let has_changed = self.namespaces.get(name) != labels;
        if has_changed {
            storage::set(&mut self.namespaces, name, labels.cloned());
            self.pods.forget_namespace_selectors();
        }
        has_changed
    }

    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// Counts the pod on `node`: it is bound there, or assumed to be. Returns its previous node and version.
    pub fn put_pod(&mut self, node: &str, pod: Arc<PodInfo>) -> Option<(NodeId, Arc<PodInfo>)> {
        let old = self.remove_pod(pod.uid());
        let id = self.nodes.id_or_insert(node);
        self.nodes.add_pod(id, &pod);
        self.count_pod(id, &pod, 1);
        self.pods.insert(id, pod, &self.namespaces);
        old
    }

    /// Stops counting the pod. Returns it with its node if it was counted.
    pub fn remove_pod(&mut self, uid: &str) -> Option<(NodeId, Arc<PodInfo>)> {
        let (id, pod) = self.pods.remove(uid, &self.namespaces)?;
        self.count_pod(id, &pod, -1);
        self.nodes.remove_pod(id, &pod);
        Some((id, pod))
    }

    fn count_pod(&mut self, node: NodeId, pod: &PodInfo, change: i64) {
        self.storage.count_users(node, pod, change);
        if let Some(group) = pod.group().filter(|_| !pod.is_terminating) {
            columns::add_count(&mut self.group_members, &group, node, change);
        }
    }

    /// Returns whether the pod is counted on a node.
    pub fn has_pod(&self, uid: &str) -> bool {
        self.pods.get(uid).is_some()
    }

    /// Returns the number of matching pods on each node.
    pub fn count(&self, query: &PodQuery) -> Arc<NodeCounts> {
        self.pods.count(query, &self.namespaces)
    }

    pub fn topology(&self, key: &str) -> Topology {
        Topology::new(key, &self.nodes, &self.cached.topologies)
    }

    /// Returns the number of assigned and assumed pods of a PodGroup.
    pub fn group_size(&self, group: &ObjectKey) -> usize {
        self.group_members
            .get(group)
            .map_or(0, |members| members.iter().map(|(_, count)| count as usize).sum())
    }

    /// Keeps room on `node` for the pod.
    pub fn nominate(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.remove_nomination(pod.uid());
        let id = self.nodes.id_or_insert(node);
        self.nominations.insert(pod.uid().to_owned(), id);
        self.nodes.add_nominated(id, pod);
    }

    /// Returns the node on which room was kept for the pod.
    pub fn remove_nomination(&mut self, uid: &str) -> Option<NodeId> {
        let id = self.nominations.remove(uid)?;
        self.nodes.remove_nominated(id, uid);
        Some(id)
    }

    pub fn has_nominations(&self) -> bool {
        !self.nominations.is_empty()
    }

    pub fn nominated_node(&self, uid: &str) -> Option<NodeId> {
        self.nominations.get(uid).copied()
    }

    pub fn node_name(&self, node: NodeId) -> &str {
        &self.nodes.infos[node].name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        state::resources::Resource,
        testing::{node, pod},
    };
    use serde_json::json;

    #[test]
    fn removing_a_pod_releases_its_resources() {
        let mut cluster = ClusterState::default();
        let ports = json!([{ "containerPort": 80, "hostPort": 80 }]);
        let pod = pod("a", json!({ "cpu": "500m", "ports": ports }));
        let usage = |cluster: &ClusterState| {
            let free = [Resource::Cpu, Resource::Pods].map(|resource| cluster.nodes.free(0, &resource));
            (free, cluster.nodes.nonzero_requested[0][0], cluster.nodes.infos[0].ports.len())
        };
        // The pod may arrive before its node.
        cluster.put_pod("n1", pod.clone());
        cluster.put_node(node("n1", json!({})));
        cluster.put_pod("n1", pod);
        assert_eq!(usage(&cluster), ([3500, 109], 500, 1));
        assert!(cluster.remove_pod("a-uid").is_some());
        assert_eq!(usage(&cluster), ([4000, 110], 0, 0));
        cluster.remove_node("n1");
        assert_eq!(cluster.nodes.id("n1"), None);
    }

    #[test]
    fn nodes_are_counted_by_image() {
        let images = |names: &[&str]| {
            let images: Vec<_> =
                names.iter().map(|name| json!({ "names": [name], "sizeBytes": 1 })).collect();
            json!({ "images": images })
        };
        let mut cluster = ClusterState::default();
        let mut counts = |name: &str, names: Option<&[&str]>| {
            match names {
                Some(names) => _ = cluster.put_node(node(name, images(names))),
                None => cluster.remove_node(name),
            }
            ["a:1", "b:1"].map(|image| cluster.nodes.images.get(image).map_or(0, NodeCounts::len))
        };
        assert_eq!(counts("n1", Some(&["a:1"])), [1, 0]);
        assert_eq!(counts("n2", Some(&["a:1", "b:1"])), [2, 1]);
        assert_eq!(counts("n1", Some(&["b:1"])), [1, 2]);
        assert_eq!(counts("n2", None), [0, 1]);
        assert_eq!(counts("n1", None), [0, 0]);
    }

    #[test]
    fn node_changes_that_may_make_pods_schedulable() {
        let image = json!({ "images": [{ "names": ["i"], "sizeBytes": 1 }] });
        for (has, expected) in [
            (json!({}), false),
            (image, false),
            (json!({ "cpu": "8" }), true),
            (json!({ "labels": { "a": "b" } }), true),
            (json!({ "unschedulable": true }), true),
        ] {
            let mut cluster = ClusterState::default();
            assert!(cluster.put_node(node("n1", json!({}))));
            assert_eq!(cluster.put_node(node("n1", has.clone())), expected, "{has}");
        }
    }
}
