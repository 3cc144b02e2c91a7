//! Nodes with their pods, and their resources as columns.

use super::{
    columns::{Generations, NodeCounts, NodeId, add_count},
    pod_info::PodInfo,
};
use crate::state::resources::{HostPort, Resource, amounts};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use rules::placement::taints;
use std::{cmp::Reverse, collections::HashMap, sync::Arc};

#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    pub name: String,
    /// `None` if pods are assigned to the node but its Node object was not received or was deleted.
    pub node: Option<Arc<Node>>,
    /// Assigned and assumed pods, in the order in which preemption keeps them: by importance, terminating ones last.
    pub pods: Vec<Arc<PodInfo>>,
    /// Pods that wait for room on this node.
    pub nominated: Vec<Arc<PodInfo>>,
    pub ports: Vec<HostPort>,
}

/// One resource on all nodes.
#[derive(Clone, Debug, Default)]
pub struct ResourceColumn {
    pub allocatable: Vec<i64>,
    pub requested: Vec<i64>,
}

/// All vectors are indexed by [`NodeId`].
#[derive(Clone, Debug, Default)]
pub struct NodeTable {
    pub infos: Vec<NodeInfo>,
    /// Nodes with a Node object, in ascending order.
    pub registered: Vec<NodeId>,
    /// Requested CPU and memory, with defaults for containers without requests.
    pub nonzero_requested: Vec<[i64; 2]>,
    /// Lowest priority of the pods on each node.
    pub lowest_priority: Vec<i32>,
    pub has_nominated: Vec<bool>,
    /// Hash of each node's name, to break ties.
    pub name_hashes: Vec<u64>,
    /// Size of each image in bytes, on the nodes that have it.
    pub images: HashMap<String, NodeCounts>,
    /// Changes of labels, taints and `spec.unschedulable`.
    pub placement_changes: Generations,
    /// Changes of allocatable and requested resources.
    pub resource_changes: Generations,
    /// Changes of the volumes on a node, and of their limits.
    pub volume_changes: Generations,
    /// Only resources that a node has reported.
    resources: HashMap<Resource, ResourceColumn>,
    ids: HashMap<String, NodeId>,
    unused_ids: Vec<NodeId>,
}

impl NodeTable {
    pub fn id(&self, name: &str) -> Option<NodeId> {
        self.ids.get(name).copied()
    }

    /// Returns the ID of a node that has a Node object.
    pub fn registered_id(&self, name: &str) -> Option<NodeId> {
        self.id(name).filter(|id| self.infos[*id].node.is_some())
    }

    /// Returns the object of a registered node.
    pub fn object(&self, node: NodeId) -> &Arc<Node> {
        self.infos[node].node.as_ref().expect("decisions look at registered nodes only")
    }

    /// Returns `None` if no node has ever reported the resource.
    pub fn resource(&self, resource: &Resource) -> Option<&ResourceColumn> {
        self.resources.get(resource)
    }

    /// Returns the amount that no pod has requested; negative if the node is overcommitted.
    pub fn free(&self, node: NodeId, resource: &Resource) -> i64 {
        self.resource(resource).map_or(0, |column| column.allocatable[node] - column.requested[node])
    }

    /// Adds or updates a node. Returns whether the change may make pods schedulable.
    pub(super) fn put(&mut self, node: Arc<Node>) -> bool {
        let id = self.id_or_insert(&node.name_any());
        let old = self.infos[id].node.replace(node.clone());
        if let Err(position) = self.registered.binary_search(&id) {
            self.registered.insert(position, id);
        }
        if old.as_deref().map(images) != Some(images(&node)) {
            self.count_images(id, old.as_deref(), -1);
            self.count_images(id, Some(&node), 1);
        }
        let placement_differs = old.as_deref().map(placement) != Some(placement(&node));
        if placement_differs {
            self.placement_changes.touch(id);
        }
        let status = node.status.as_ref();
        self.set_allocatable(id, amounts(status.and_then(|s| s.allocatable.as_ref().or(s.capacity.as_ref()))))
            || placement_differs
            || old.is_some_and(|old| {
                features(&old) != features(&node) || volume_space(&old) != volume_space(&node)
            })
    }

    /// Removes a node. Its pods are counted until they are removed, too.
    pub(super) fn remove(&mut self, name: &str) {
        let Some(id) = self.id(name) else { return };
        let old = self.infos[id].node.take();
        self.registered.retain(|other| *other != id);
        self.count_images(id, old.as_deref(), -1);
        self.set_allocatable(id, Vec::new());
        self.placement_changes.touch(id);
        self.release_if_unused(id);
    }

    pub(super) fn id_or_insert(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.id(name) {
            return id;
        }
        let id = self.unused_ids.pop().unwrap_or_else(|| self.grow());
        self.ids.insert(name.to_owned(), id);
        self.infos[id].name = name.to_owned();
        self.name_hashes[id] = hash(name);
        for changes in [&mut self.placement_changes, &mut self.resource_changes, &mut self.volume_changes] {
            changes.touch(id);
        }
        id
    }

    /// Adds a row to all columns.
    fn grow(&mut self) -> NodeId {
        self.infos.push(NodeInfo::default());
        self.nonzero_requested.push([0; 2]);
        self.lowest_priority.push(i32::MAX);
        self.has_nominated.push(false);
        self.name_hashes.push(0);
        for column in self.resources.values_mut() {
            column.allocatable.push(0);
            column.requested.push(0);
        }
        self.infos.len() - 1
    }

    fn release_if_unused(&mut self, id: NodeId) {
        let info = &self.infos[id];
        if info.node.is_none() && info.pods.is_empty() && info.nominated.is_empty() {
            self.ids.remove(&info.name);
            self.unused_ids.push(id);
        }
    }

    /// Returns whether an amount has changed.
    fn set_allocatable(&mut self, id: NodeId, allocatable: Vec<(Resource, i64)>) -> bool {
        for (resource, _) in &allocatable {
            if !self.resources.contains_key(resource) {
                let on_node =
                    |info: &NodeInfo| info.pods.iter().map(|pod| pod.requests.amount(resource)).sum();
                let requested = self.infos.iter().map(on_node).collect();
                let column = ResourceColumn { allocatable: vec![0; self.infos.len()], requested };
                self.resources.insert(resource.clone(), column);
            }
        }
        let mut has_changed = false;
        for (resource, column) in &mut self.resources {
            let amount = allocatable.iter().find(|(own, _)| own == resource).map_or(0, |(_, amount)| *amount);
            has_changed |= std::mem::replace(&mut column.allocatable[id], amount) != amount;
        }
        if has_changed {
            self.resource_changes.touch(id);
        }
        has_changed
    }

    fn count_images(&mut self, id: NodeId, node: Option<&Node>, sign: i64) {
        for image in node.map(images).unwrap_or_default() {
            for name in image.names.iter().flatten() {
                add_count(&mut self.images, name, id, sign * image.size_bytes.unwrap_or(0).clamp(1, 1 << 40));
            }
        }
    }

    pub(super) fn add_pod(&mut self, id: NodeId, pod: &Arc<PodInfo>) {
        let info = &mut self.infos[id];
        let order = |pod: &PodInfo| (pod.is_terminating, Reverse(pod.importance()));
        let is_before = |other: &Arc<PodInfo>| {
            order(other).cmp(&order(pod)).then_with(|| other.uid().cmp(pod.uid())).is_lt()
        };
        info.pods.insert(info.pods.partition_point(is_before), pod.clone());
        info.ports.extend(pod.ports.iter().cloned());
        self.lowest_priority[id] = self.lowest_priority[id].min(pod.priority);
        self.count_requests(id, pod, 1);
    }

    pub(super) fn remove_pod(&mut self, id: NodeId, pod: &Arc<PodInfo>) {
        let info = &mut self.infos[id];
        info.pods.retain(|other| !Arc::ptr_eq(other, pod));
        for port in &pod.ports {
            if let Some(position) = info.ports.iter().position(|used| used == port) {
                info.ports.swap_remove(position);
            }
        }
        self.lowest_priority[id] = info.pods.iter().map(|pod| pod.priority).min().unwrap_or(i32::MAX);
        self.count_requests(id, pod, -1);
        self.release_if_unused(id);
    }

    fn count_requests(&mut self, id: NodeId, pod: &PodInfo, sign: i64) {
        for (resource, amount) in &pod.requests.amounts {
            if let Some(column) = self.resources.get_mut(resource) {
                column.requested[id] += sign * amount;
            }
        }
        for (sum, amount) in self.nonzero_requested[id].iter_mut().zip(pod.requests.nonzero) {
            *sum += sign * amount;
        }
        self.resource_changes.touch(id);
        if !pod.claims.is_empty() {
            self.volume_changes.touch(id);
        }
    }

    pub(super) fn add_nominated(&mut self, id: NodeId, pod: Arc<PodInfo>) {
        self.infos[id].nominated.push(pod);
        self.has_nominated[id] = true;
    }

    pub(super) fn remove_nominated(&mut self, id: NodeId, uid: &str) {
        self.infos[id].nominated.retain(|pod| pod.uid() != uid);
        self.has_nominated[id] = !self.infos[id].nominated.is_empty();
        self.release_if_unused(id);
    }
}

pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or(false)
}

fn placement(node: &Node) -> impl PartialEq {
    (node.labels(), taints(node), is_cordoned(node))
}

/// Returns the declared features and the release of the agent.
fn features(node: &Node) -> impl PartialEq {
    let status = node.status.as_ref();
    status.map(|own| (&own.declared_features, own.node_info.as_ref().map(|info| &info.kubelet_version)))
}

fn volume_space(node: &Node) -> (Option<u64>, bool) {
    (rules::volume_space::node_space(node), rules::volume_space::has_quotas(node))
}

fn images(node: &Node) -> &[k8s_openapi::api::core::v1::ContainerImage] {
    node.status.as_ref().and_then(|status| status.images.as_deref()).unwrap_or_default()
}

/// Returns the FNV-1a hash of a name.
pub(crate) fn hash(name: &str) -> u64 {
    name.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Combines the hashes of a pod and a node, so that each pod has its own order of equal nodes.
pub(crate) fn tie_breaker(pod: u64, node: u64) -> u64 {
    let mixed = (pod ^ node.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93)
}
