//! Space of nodes for local volumes, and the part of it that is promised.
//!
//! Invariant: no promise is added or raised beyond the space of its node. Existing promises are never taken back, so the pods
//! of an overcommitted node keep running. A node that publishes no space has no limit.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use api::annotations::{VOLUME_NODE, VOLUME_SIZE};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;

use crate::volume_transfer::Transfer;
use crate::volume_usage::format_bytes;
use crate::volumes::{
    LOCAL_PROVISIONER, PROVISIONED_BY, PROVISIONING_FAILURE, SELECTED_NODE, capacity, class_of_claim,
    class_of_volume, requested, volume_name,
};

/// Annotation of a node: the bytes that its local volumes can have in total. Its agent writes it.
pub const VOLUME_SPACE: &str = "trireme.io/volume-space";
/// Annotation of a node: `"true"` if it can enforce sizes. Its agent writes it.
pub const VOLUME_QUOTAS: &str = "trireme.io/volume-quotas";
/// Value of [`VOLUME_SIZE`] for [`SizePolicy::Enforced`].
pub const ENFORCED: &str = "enforced";
/// Reasons in the scheduler's message. As in Kubernetes, its condition has no field for them.
pub const NO_SPACE: &str = "node(s) did not have enough free storage";
pub const NO_QUOTAS: &str = "node(s) had no project quotas to enforce the volume's size";

/// Meaning of the size of a local volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SizePolicy {
    /// The size is neither checked nor counted.
    Advisory,
    /// The size counts against the space of the node.
    #[default]
    Reserved,
    /// The size is reserved, and writes beyond it fail.
    Enforced,
}

/// Reason why a node does not take a volume.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpaceError {
    #[error(
        "not enough free storage: {} is needed, and {} is not promised to other volumes",
        format_bytes(*.needed),
        format_bytes(*.unpromised)
    )]
    Promised { needed: u64, unpromised: u64 },
    #[error(
        "the size cannot be enforced: that needs an agent with root, Linux 5.14, and local-volumes/ on XFS or ext4 with the \
         mount option prjquota"
    )]
    NoQuotas,
    #[error(
        "the annotation trireme.io/volume-size of the StorageClass is {0:?}: use advisory, reserved or enforced"
    )]
    InvalidPolicy(String),
}

impl SizePolicy {
    /// Returns the policy for new volumes of a class. Other provisioners count their space themselves.
    pub fn from_class(class: &StorageClass) -> Result<Self, SpaceError> {
        match class.annotations().get(VOLUME_SIZE).map(|value| value.to_lowercase()).as_deref() {
            _ if class.provisioner != LOCAL_PROVISIONER => Ok(Self::Advisory),
            Some("advisory") => Ok(Self::Advisory),
            None | Some("reserved") => Ok(Self::Reserved),
            Some(ENFORCED) => Ok(Self::Enforced),
            Some(other) => Err(SpaceError::InvalidPolicy(other.to_owned())),
        }
    }
}

/// Returns the size of a volume, in bytes.
pub fn volume_bytes(volume: &PersistentVolume) -> u64 {
    capacity(volume).try_into().unwrap_or(0)
}

/// Returns the request of a claim, in bytes.
pub fn claim_bytes(claim: &PersistentVolumeClaim) -> u64 {
    requested(claim).try_into().unwrap_or(0)
}

/// Returns the quota that every directory of the volume gets; `None` if its size is not enforced.
pub fn quota_bytes(volume: &PersistentVolume) -> Option<u64> {
    api::annotations::is_word(volume.annotations().get(VOLUME_SIZE)?, ENFORCED).then(|| volume_bytes(volume))
}

/// Returns the bytes that the node's local volumes can have in total; `None` if it publishes none.
pub fn node_space(node: &Node) -> Option<u64> {
    node.annotations().get(VOLUME_SPACE)?.parse().ok()
}

/// Returns whether the node can enforce sizes.
pub fn has_quotas(node: &Node) -> bool {
    node.annotations().get(VOLUME_QUOTAS).is_some_and(|value| value == "true")
}

/// Returns the node of a volume of the built-in provisioner.
pub fn node_of(volume: &PersistentVolume) -> Option<&str> {
    let is_local = volume.annotations().get(PROVISIONED_BY)? == LOCAL_PROVISIONER;
    volume.annotations().get(VOLUME_NODE).filter(|_| is_local).map(String::as_str)
}

/// Returns the nodes on which a volume has its size promised: its own, and the target of its transfer, sorted by name.
pub fn promising_nodes(volume: &PersistentVolume) -> Vec<String> {
    let target =
        Transfer::read(volume).filter(Transfer::is_open).and_then(|transfer| Some(transfer.target()?.node));
    let nodes: BTreeSet<String> = node_of(volume).map(str::to_owned).into_iter().chain(target).collect();
    nodes.into_iter().collect()
}

/// Returns the node on which the volume of a claim is about to be created. A claim that its provisioner has refused gets none.
pub fn awaited_node(claim: &PersistentVolumeClaim) -> Option<&String> {
    let waits = volume_name(claim).is_empty() && claim.metadata.deletion_timestamp.is_none();
    claim
        .annotations()
        .get(SELECTED_NODE)
        .filter(|_| waits && !claim.annotations().contains_key(PROVISIONING_FAILURE))
}

/// Index of promised space by node.
#[derive(Clone, Debug, Default)]
pub struct Promises {
    volumes: ByNode,
    /// Claims that wait for their volumes, under the names that these will have.
    claims: ByNode,
    /// Policies by class.
    policies: HashMap<String, SizePolicy>,
}

/// Promises by node and volume.
type ByNode = HashMap<String, BTreeMap<String, Promise>>;

#[derive(Clone, Debug)]
struct Promise {
    class: String,
    bytes: u64,
}

impl Promises {
    /// Counts all objects of a cluster.
    pub fn from_objects(
        classes: &[Arc<StorageClass>],
        volumes: &[Arc<PersistentVolume>],
        claims: &[Arc<PersistentVolumeClaim>],
    ) -> Self {
        let mut promises = Self::default();
        classes.iter().for_each(|class| promises.set_class(&class.name_any(), Some(&**class)));
        volumes.iter().for_each(|volume| promises.set_volume(volume, true));
        claims.iter().for_each(|claim| promises.set_claim(claim, true));
        promises
    }

    /// Returns the bytes that the node can still promise; `None` if it publishes no space.
    pub fn unpromised(&self, node: &Node) -> Option<u64> {
        self.unpromised_without(node, "")
    }

    /// Checks that the node can take new volumes with `bytes` in total.
    pub fn check_new(&self, node: &Node, policy: SizePolicy, bytes: u64) -> Result<(), SpaceError> {
        if policy == SizePolicy::Enforced && !has_quotas(node) {
            return Err(SpaceError::NoQuotas);
        }
        if policy == SizePolicy::Advisory { Ok(()) } else { check_fit(bytes, self.unpromised(node)) }
    }

    /// Checks that the node can hold `volume` as it is given: new, grown, or transferred there. A promise that the node has
    /// made already holds.
    pub fn check_volume(&self, node: &Node, volume: &PersistentVolume) -> Result<(), SpaceError> {
        let name = volume.name_any();
        let bytes = volume_bytes(volume);
        let held = self.volumes.get(&node.name_any()).and_then(|all| all.get(&name));
        if held.is_some_and(|held| held.bytes >= bytes) {
            return Ok(());
        }
        if quota_bytes(volume).is_some() && !has_quotas(node) {
            return Err(SpaceError::NoQuotas);
        }
        if self.is_advisory(class_of_volume(volume)) {
            return Ok(());
        }
        check_fit(bytes, self.unpromised_without(node, &name))
    }

    /// Adds a class, or removes it.
    pub fn set_class(&mut self, name: &str, class: Option<&StorageClass>) {
        match class.and_then(|class| SizePolicy::from_class(class).ok()) {
            Some(policy) => self.policies.insert(name.to_owned(), policy),
            None => self.policies.remove(name),
        };
    }

    /// Adds a version of a volume, or removes it.
    pub fn set_volume(&mut self, volume: &PersistentVolume, exists: bool) {
        for node in promising_nodes(volume) {
            let promise = Promise { class: class_of_volume(volume).to_owned(), bytes: volume_bytes(volume) };
            set(&mut self.volumes, &node, volume.name_any(), exists.then_some(promise));
        }
    }

    /// Adds a version of a claim, or removes it.
    pub fn set_claim(&mut self, claim: &PersistentVolumeClaim, exists: bool) {
        let Some(node) = awaited_node(claim) else { return };
        let promise = Promise { class: class_of_claim(claim).to_owned(), bytes: claim_bytes(claim) };
        let volume = format!("pvc-{}", claim.uid().unwrap_or_default());
        set(&mut self.claims, node, volume, exists.then_some(promise));
    }

    fn is_advisory(&self, class: &str) -> bool {
        self.policies.get(class) == Some(&SizePolicy::Advisory)
    }

    fn unpromised_without(&self, node: &Node, volume: &str) -> Option<u64> {
        let space = node_space(node)?;
        let node = node.metadata.name.as_deref()?;
        let volumes = self.volumes.get(node);
        // A tenant can select a node for a claim without a class, which no provisioner would ever refuse.
        let claims = self.claims.get(node).into_iter().flatten().filter(|(name, promise)| {
            self.policies.contains_key(&promise.class) && volumes.is_none_or(|all| !all.contains_key(*name))
        });
        let all = volumes.into_iter().flatten().chain(claims);
        let counted = all.filter(|(name, promise)| *name != volume && !self.is_advisory(&promise.class));
        Some(counted.fold(space, |left, (_, promise)| left.saturating_sub(promise.bytes)))
    }
}

fn check_fit(needed: u64, unpromised: Option<u64>) -> Result<(), SpaceError> {
    match unpromised {
        Some(unpromised) if unpromised < needed => Err(SpaceError::Promised { needed, unpromised }),
        _ => Ok(()),
    }
}

fn set(index: &mut ByNode, node: &str, volume: String, promise: Option<Promise>) {
    let of_node = index.entry(node.to_owned()).or_default();
    match promise {
        Some(promise) => of_node.insert(volume, promise),
        None => of_node.remove(&volume),
    };
    if of_node.is_empty() {
        index.remove(node);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::volume_transfer::Phase;

    fn object<K: serde::de::DeserializeOwned>(value: Value) -> K {
        serde_json::from_value(value).unwrap()
    }

    fn node() -> Node {
        object(json!({"metadata": {"name": "n", "annotations": {VOLUME_SPACE: "10"}}}))
    }

    fn volume(name: &str, node: &str, size: &str) -> PersistentVolume {
        let annotations = json!({PROVISIONED_BY: LOCAL_PROVISIONER, VOLUME_NODE: node});
        object(json!({"metadata": {"name": name, "annotations": annotations},
            "spec": {"storageClassName": "c", "capacity": {"storage": size}}}))
    }

    fn claim(uid: &str, class: &str) -> PersistentVolumeClaim {
        object(json!({"metadata": {"uid": uid, "annotations": {SELECTED_NODE: "n"}},
            "spec": {"storageClassName": class, "resources": {"requests": {"storage": "3"}}}}))
    }

    fn class(policy: &str) -> StorageClass {
        object(json!({"metadata": {"annotations": {VOLUME_SIZE: policy}}, "provisioner": LOCAL_PROVISIONER}))
    }

    #[test]
    fn claims_volumes_and_transfers_count_once() {
        let mut promises = Promises::default();
        promises.set_class("c", Some(&class("reserved")));
        let mut unused = claim("unused", "c");
        unused.annotations_mut().insert(PROVISIONING_FAILURE.to_owned(), "no pod".to_owned());
        for claim in [claim("a", "c"), claim("b", "c"), claim("forged", "none"), unused] {
            promises.set_claim(&claim, true);
        }
        promises.set_volume(&volume("pvc-a", "n", "3"), true);
        for (phase, expected) in [(Phase::Placing, 4), (Phase::Copying, 1), (Phase::Failed, 4)] {
            let mut moved = volume("v", "other", "3");
            let transfer =
                Transfer { volume: "v".into(), phase, to_node: Some("n".into()), ..Transfer::default() };
            transfer.write(&mut moved);
            promises.set_volume(&moved, true);
            assert_eq!(promises.unpromised(&node()), Some(expected), "{phase:?}");
            promises.set_volume(&moved, false);
        }
        let grow = |size: &str| promises.check_volume(&node(), &volume("pvc-a", "n", size));
        assert_eq!(grow("7"), Ok(()));
        assert_eq!(grow("8"), Err(SpaceError::Promised { needed: 8, unpromised: 7 }));
    }

    #[test]
    fn an_overcommitted_node_keeps_its_volumes() {
        let mut promises = Promises::default();
        let (old, new) = (volume("old", "n", "1Ei"), volume("new", "n", "1"));
        promises.set_volume(&old, true);
        assert_eq!(promises.check_volume(&node(), &old), Ok(()));
        assert!(promises.check_volume(&node(), &new).is_err());
        assert_eq!(promises.check_volume(&Node::default(), &new), Ok(()), "a node of release 0.3");
        promises.set_class("c", Some(&class("advisory")));
        assert_eq!(promises.unpromised(&node()), Some(10));
    }
}
