//! State of the cluster that decisions are based on: nodes with their pods and allocated resources, assumed pods and
//! volumes included.

use crate::{
    devices::DeviceObjects,
    resources::{Amounts, HostPort, PODS, add, amounts, host_ports, requests, subtract},
    storage::StorageObjects,
};
use client::ObjectKey;
use k8s_openapi::api::{
    core::v1::{Node, Pod},
    policy::v1::PodDisruptionBudget,
};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// A node, its pods, and the resources that they use.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeInfo {
    /// `None` if pods are assigned to the node but its Node object was not received or was deleted.
    pub node: Option<Arc<Node>>,
    pub allocatable: Amounts,
    /// Sum of the pods' requests.
    pub used: Amounts,
    /// Requested CPU (millicores) and memory (bytes), with defaults for containers without requests.
    pub nonzero_requested: (i64, i64),
    /// Pods on the node, by uid.
    pub pods: BTreeMap<String, Arc<Pod>>,
    /// Number of pods per controller (by uid).
    pub controllers: HashMap<String, usize>,
    pub ports: Vec<HostPort>,
    /// Size in bytes of each image on the node, by name.
    pub images: HashMap<String, i64>,
}

/// Nodes, pods, namespaces and volumes: the only input of a decision besides the pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterState {
    pub nodes: BTreeMap<String, NodeInfo>,
    /// Node of each assigned or assumed pod, by uid.
    node_by_pod: HashMap<String, String>,
    /// Number of nodes that have each image, by image name.
    nodes_by_image: HashMap<String, usize>,
    /// Labels of each namespace, for the namespace selectors of affinity terms.
    pub namespaces: HashMap<String, BTreeMap<String, String>>,
    pub storage: StorageObjects,
    pub devices: DeviceObjects,
    pub budgets: BTreeMap<ObjectKey, Arc<PodDisruptionBudget>>,
    /// Pods that wait for room on a node, with that node, by uid.
    pub nominated: BTreeMap<String, (String, Arc<Pod>)>,
    /// Uids of the victims of this scheduler. The watch may not show their deletion yet.
    pub preempted: HashSet<String>,
}

impl ClusterState {
    /// Adds or updates a node.
    pub fn put_node(&mut self, node: Arc<Node>) {
        let info = self.nodes.entry(node.metadata.name.clone().unwrap_or_default()).or_default();
        let status = node.status.clone().unwrap_or_default();
        info.allocatable = amounts(status.allocatable.as_ref().or(status.capacity.as_ref()));
        let images: HashMap<String, i64> = status
            .images
            .into_iter()
            .flatten()
            .flat_map(|image| {
                let size = image.size_bytes.unwrap_or(0);
                image.names.into_iter().flatten().map(move |name| (name, size))
            })
            .collect();
        info.node = Some(node);
        let removed = std::mem::replace(&mut info.images, images.clone());
        self.count_images(&images, &removed);
    }

    fn count_images(&mut self, added: &HashMap<String, i64>, removed: &HashMap<String, i64>) {
        for image in added.keys().filter(|image| !removed.contains_key(*image)) {
            *self.nodes_by_image.entry(image.clone()).or_default() += 1;
        }
        for image in removed.keys().filter(|image| !added.contains_key(*image)) {
            if let Some(count) = self.nodes_by_image.get_mut(image) {
                *count -= 1;
                if *count == 0 {
                    self.nodes_by_image.remove(image);
                }
            }
        }
    }

    /// Returns the number of nodes that have this image.
    pub fn nodes_with_image(&self, image: &str) -> usize {
        self.nodes_by_image.get(image).copied().unwrap_or(0)
    }

    /// Removes a node. Its pods are counted until they are removed, too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(info) = self.nodes.get_mut(name) else { return };
        info.node = None;
        let images = std::mem::take(&mut info.images);
        if info.pods.is_empty() {
            self.nodes.remove(name);
        }
        self.count_images(&HashMap::new(), &images);
    }

    /// Counts the pod on `node`: it is bound there, or assumed to be.
    pub fn put_pod(&mut self, node: &str, pod: Arc<Pod>) {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        self.remove_pod(&uid);
        let info = self.nodes.entry(node.to_owned()).or_default();
        let requests = requests(&pod);
        let (cpu, memory) = requests.nonzero;
        info.nonzero_requested = (info.nonzero_requested.0 + cpu, info.nonzero_requested.1 + memory);
        add(&mut info.used, &requests.amounts);
        add(&mut info.used, &Amounts::from([(PODS.to_owned(), 1)]));
        if let Some(controller) = controller_uid(&pod) {
            *info.controllers.entry(controller.to_owned()).or_default() += 1;
        }
        info.ports.extend(host_ports(&pod));
        info.pods.insert(uid.clone(), pod);
        self.node_by_pod.insert(uid, node.to_owned());
    }

    /// Stops counting the pod. Returns whether it was counted.
    pub fn remove_pod(&mut self, uid: &str) -> bool {
        let Some(name) = self.node_by_pod.remove(uid) else { return false };
        let Some(info) = self.nodes.get_mut(&name) else { return true };
        let Some(pod) = info.pods.remove(uid) else { return true };
        let requests = requests(&pod);
        let (cpu, memory) = requests.nonzero;
        info.nonzero_requested = (info.nonzero_requested.0 - cpu, info.nonzero_requested.1 - memory);
        subtract(&mut info.used, &requests.amounts);
        subtract(&mut info.used, &Amounts::from([(PODS.to_owned(), 1)]));
        if let Some(controller) = controller_uid(&pod)
            && let Some(count) = info.controllers.get_mut(controller)
        {
            *count -= 1;
            if *count == 0 {
                info.controllers.remove(controller);
            }
        }
        for port in host_ports(&pod) {
            if let Some(at) = info.ports.iter().position(|p| *p == port) {
                info.ports.swap_remove(at);
            }
        }
        if info.node.is_none() && info.pods.is_empty() {
            self.nodes.remove(&name);
        }
        true
    }

    /// Returns whether the pod is counted on a node.
    pub fn has_pod(&self, uid: &str) -> bool {
        self.node_by_pod.contains_key(uid)
    }

    /// Nodes with a Node object.
    pub fn registered_nodes(&self) -> impl Iterator<Item = (&String, &Node, &NodeInfo)> {
        self.nodes.iter().filter_map(|(name, info)| Some((name, &**info.node.as_ref()?, info)))
    }
}

pub(crate) fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or("")
}

pub(crate) fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Uid of the pod's controller (the owner reference with `controller: true`).
pub(crate) fn controller_uid(pod: &Pod) -> Option<&str> {
    let owners = pod.metadata.owner_references.as_ref()?;
    owners.iter().find(|owner| owner.controller == Some(true)).map(|owner| owner.uid.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, pod};
    use serde_json::json;

    #[test]
    fn removing_a_pod_releases_its_resources() {
        let mut cluster = ClusterState::default();
        cluster.put_node(node("n1", json!({})));
        let empty = cluster.nodes["n1"].clone();
        let ports = json!([{ "containerPort": 80, "hostPort": 80 }]);
        let pod = pod("a", json!({ "cpu": "500m", "owner": "o", "ports": ports }));
        cluster.put_pod("n1", pod.clone());
        cluster.put_pod("n1", pod);
        let full = &cluster.nodes["n1"];
        assert_eq!(
            (full.used["cpu"], full.used["pods"], full.controllers["o"], full.ports.len()),
            (500, 1, 1, 1)
        );
        assert!(cluster.remove_pod("a-uid"));
        let after = &cluster.nodes["n1"];
        assert!(after.used.values().all(|amount| *amount == 0));
        let nonzero = (after.nonzero_requested, empty.nonzero_requested);
        assert_eq!((nonzero.0, after.controllers.len(), after.ports.len()), (nonzero.1, 0, 0));
        cluster.remove_node("n1");
        assert!(cluster.nodes.is_empty());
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
                Some(names) => cluster.put_node(node(name, images(names))),
                None => cluster.remove_node(name),
            }
            (cluster.nodes_with_image("a:1"), cluster.nodes_with_image("b:1"))
        };
        assert_eq!(counts("n1", Some(&["a:1"])), (1, 0));
        assert_eq!(counts("n2", Some(&["a:1", "b:1"])), (2, 1));
        assert_eq!(counts("n1", Some(&["b:1"])), (1, 2));
        assert_eq!(counts("n2", None), (0, 1));
        assert_eq!(counts("n1", None), (0, 0));
    }
}
