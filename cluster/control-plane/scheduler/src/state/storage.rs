//! Storage objects of the cluster with their indexes, as far as scheduling decisions depend on them.

use super::{
    columns::{NodeCounts, NodeId, add_count},
    nodes::NodeTable,
    pod_info::PodInfo,
};
use client::ObjectKey;
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::{CSIDriver, CSINode, CSINodeDriver, CSIStorageCapacity, StorageClass, VolumeAttachment},
};
use kube::ResourceExt;
use rules::volume_space::Promises;
use rules::volumes::{NO_PROVISIONER, claim_ref, class_of_claim, class_of_volume, volume_name};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

/// Storage objects of the cluster, assumed changes included.
#[derive(Clone, Debug, Default)]
pub struct StorageObjects {
    pub drivers: HashMap<String, Arc<CSIDriver>>,
    pub capacities: BTreeMap<ObjectKey, Arc<CSIStorageCapacity>>,
    /// Space of nodes that local volumes have, or are about to get.
    pub promises: Promises,
    claims: HashMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    volumes: HashMap<String, Arc<PersistentVolume>>,
    classes: HashMap<String, Arc<StorageClass>>,
    csi_nodes: HashMap<String, Arc<CSINode>>,
    /// Names of the volumes that are reserved for a claim, and of the others by class (without a namespace).
    by_claim_or_class: BTreeSet<(ObjectKey, String)>,
    /// Number of pods that use each claim.
    users: HashMap<ObjectKey, NodeCounts>,
    /// Node, volume and name of each VolumeAttachment; and the same with the volume first.
    attachments_by_node: BTreeSet<[String; 3]>,
    attachments_by_volume: BTreeSet<[String; 3]>,
}

/// Object to update so that a claim gets a volume. The volume controllers complete the binding.
#[derive(Clone, Debug, PartialEq)]
pub enum VolumeStep {
    /// An existing volume with its `claimRef` set.
    Bind(Arc<PersistentVolume>),
    /// A claim with its `selected-node` annotation set, for dynamic provisioning.
    Provision(Arc<PersistentVolumeClaim>),
}

/// CSI driver and volume handle.
pub type VolumeId = (String, String);

impl StorageObjects {
    pub fn claim(&self, key: &ObjectKey) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(key)
    }

    pub fn volume(&self, name: &str) -> Option<&Arc<PersistentVolume>> {
        self.volumes.get(name)
    }

    pub fn class(&self, name: &str) -> Option<&Arc<StorageClass>> {
        self.classes.get(name)
    }

    /// Returns the volumes that are reserved for the claim, and those of its class that are reserved for none.
    pub fn volumes_for(&self, claim: &PersistentVolumeClaim) -> impl Iterator<Item = &Arc<PersistentVolume>> {
        [ObjectKey::from_object(claim), ObjectKey::new("", class_of_claim(claim))].into_iter().flat_map(
            |key| {
                let rest = self.by_claim_or_class.range((key.clone(), String::new())..);
                rest.take_while(move |(own, _)| *own == key).filter_map(|(_, name)| self.volumes.get(name))
            },
        )
    }

    /// Returns the volumes that are reserved for the claims of a namespace.
    pub fn volumes_in(&self, namespace: &str) -> Vec<Arc<PersistentVolume>> {
        let rest = self.by_claim_or_class.range((ObjectKey::new(namespace, ""), String::new())..);
        rest.take_while(|(own, _)| &*own.namespace == namespace)
            .filter_map(|(_, name)| self.volumes.get(name).cloned())
            .collect()
    }

    /// Returns the nodes with pods that use the claim.
    pub fn user_nodes(&self, claim: &ObjectKey) -> Vec<NodeId> {
        self.users.get(claim).iter().flat_map(|users| users.iter()).map(|(node, _)| node).collect()
    }

    /// Returns the number of pods that use the claim.
    pub fn user_count(&self, claim: &ObjectKey) -> i64 {
        self.users.get(claim).map_or(0, |users| users.iter().map(|(_, count)| count).sum())
    }

    /// Returns the number of volumes of a driver that can be attached to the node.
    pub fn volume_limit(&self, node: &str, driver: &str) -> Option<i64> {
        Some(i64::from(self.registration(node, driver)?.allocatable.as_ref()?.count?))
    }

    /// Returns the entry of a driver that runs on the node.
    pub fn registration(&self, node: &str, driver: &str) -> Option<&CSINodeDriver> {
        self.csi_nodes.get(node)?.spec.drivers.iter().find(|registered| registered.name == driver)
    }

    /// Returns the CSI volumes of the pod's claims, those to be provisioned included.
    pub fn csi_volumes(&self, pod: &PodInfo) -> BTreeSet<VolumeId> {
        let of_claim = |key: &ObjectKey| {
            let claim = self.claims.get(key)?;
            if self.volumes.contains_key(volume_name(claim)) {
                return self.csi_volume(volume_name(claim));
            }
            let class = self.classes.get(class_of_claim(claim))?;
            let is_dynamic = !matches!(class.provisioner.as_str(), "" | NO_PROVISIONER);
            // The line break keeps this placeholder distinct from every volume handle.
            is_dynamic.then(|| (class.provisioner.clone(), format!("\n{key}")))
        };
        pod.claims.iter().filter_map(of_claim).collect()
    }

    /// Returns the CSI volumes that are attached to the node.
    pub fn attached_volumes<'a>(&'a self, node: &'a str) -> impl Iterator<Item = VolumeId> {
        seconds(&self.attachments_by_node, node).filter_map(|volume| self.csi_volume(volume))
    }

    fn csi_volume(&self, name: &str) -> Option<VolumeId> {
        let source = self.volumes.get(name)?.spec.as_ref()?.csi.as_ref()?;
        Some((source.driver.clone(), source.volume_handle.clone()))
    }

    pub fn set_claim(
        &mut self,
        key: &ObjectKey,
        claim: Option<Arc<PersistentVolumeClaim>>,
        nodes: &mut NodeTable,
    ) {
        if let Some(old) = self.claims.remove(key) {
            self.promises.set_claim(&old, false);
        }
        if let Some(claim) = claim {
            self.promises.set_claim(&claim, true);
            self.claims.insert(key.clone(), claim);
        }
        self.touch_users(key, nodes);
    }

    pub fn set_volume(&mut self, name: &str, volume: Option<Arc<PersistentVolume>>, nodes: &mut NodeTable) {
        if let Some(old) = self.volumes.remove(name) {
            self.promises.set_volume(&old, false);
            self.touch_users(&claim_or_class(&old), nodes);
            self.by_claim_or_class.remove(&(claim_or_class(&old), name.to_owned()));
        }
        if let Some(volume) = volume {
            self.promises.set_volume(&volume, true);
            self.touch_users(&claim_or_class(&volume), nodes);
            self.by_claim_or_class.insert((claim_or_class(&volume), name.to_owned()));
            self.volumes.insert(name.to_owned(), volume);
        }
        seconds(&self.attachments_by_volume, name).for_each(|node| touch(node, nodes));
    }

    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>, nodes: &mut NodeTable) {
        self.promises.set_class(name, class.as_deref());
        set(&mut self.classes, name, class);
        nodes.volume_changes.touch_all();
    }

    pub fn set_csi_node(&mut self, name: &str, csi_node: Option<Arc<CSINode>>, nodes: &mut NodeTable) {
        set(&mut self.csi_nodes, name, csi_node);
        touch(name, nodes);
    }

    /// Adds an attachment, or removes it.
    pub fn set_attachment(&mut self, attachment: &VolumeAttachment, exists: bool, nodes: &mut NodeTable) {
        let Some(volume) = &attachment.spec.source.persistent_volume_name else { return };
        let node = &attachment.spec.node_name;
        for (index, first, second) in
            [(&mut self.attachments_by_node, node, volume), (&mut self.attachments_by_volume, volume, node)]
        {
            let entry = [first.clone(), second.clone(), attachment.name_any()];
            if exists {
                index.insert(entry)
            } else {
                index.remove(&entry)
            };
        }
        touch(node, nodes);
    }

    /// Applies a step before the watch shows it, so that no volume is bound twice. Returns the step that reverts it.
    pub fn assume(&mut self, step: &VolumeStep, nodes: &mut NodeTable) -> Option<VolumeStep> {
        match step {
            VolumeStep::Bind(volume) => {
                let old = self.volumes.get(&volume.name_any()).cloned();
                self.set_volume(&volume.name_any(), Some(volume.clone()), nodes);
                old.map(VolumeStep::Bind)
            }
            VolumeStep::Provision(claim) => {
                let key = ObjectKey::from_object(&**claim);
                let old = self.claims.get(&key).cloned();
                self.set_claim(&key, Some(claim.clone()), nodes);
                old.map(VolumeStep::Provision)
            }
        }
    }

    pub(super) fn count_users(&mut self, node: NodeId, pod: &PodInfo, change: i64) {
        pod.claims.iter().for_each(|claim| add_count(&mut self.users, claim, node, change));
    }

    fn touch_users(&self, claim: &ObjectKey, nodes: &mut NodeTable) {
        for (node, _) in self.users.get(claim).iter().flat_map(|users| users.iter()) {
            nodes.volume_changes.touch(node);
        }
    }
}

/// Inserts an object, or removes it.
pub(crate) fn set<T>(objects: &mut HashMap<String, T>, name: &str, object: Option<T>) {
    match object {
        Some(object) => objects.insert(name.to_owned(), object),
        None => objects.remove(name),
    };
}

fn touch(node: &str, nodes: &mut NodeTable) {
    if let Some(id) = nodes.id(node) {
        nodes.volume_changes.touch(id);
    }
}

/// Returns the second fields of the entries that begin with `first`.
fn seconds<'a>(index: &'a BTreeSet<[String; 3]>, first: &'a str) -> impl Iterator<Item = &'a str> {
    let rest = index.range([first.to_owned(), String::new(), String::new()]..);
    rest.take_while(move |entry| entry[0] == first).map(|entry| entry[1].as_str())
}

fn claim_or_class(volume: &PersistentVolume) -> ObjectKey {
    match claim_ref(volume) {
        Some(claim) => {
            ObjectKey::new(claim.namespace.as_deref().unwrap_or("-"), claim.name.as_deref().unwrap_or(""))
        }
        None => ObjectKey::new("", class_of_volume(volume)),
    }
}
