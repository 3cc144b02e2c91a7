//! Binding of claims to persistent volumes. Pure functions that the scheduler, the volume controllers and the
//! agents share, so that all decide alike.

use std::{collections::BTreeMap, sync::Arc};

use api::accessors::Annotated;
use api::formats::quantity::Quantity;
use api::selector::LabelSelector;
use api::well_known::STORAGE_CLASS_ANNOTATION;
use k8s_openapi::api::{
    core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, Volume},
    storage::v1::StorageClass,
};
use kube::{Resource, api::ObjectMeta};
use sha2::{Digest, Sha256};

use crate::placement::matches_term;

/// Annotation of a claim whose binding is complete. Whatever happens to the volume afterwards, the claim gets no
/// other.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Annotation of a claim or a volume that a controller, not a person, bound to the other one.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// Annotation of a claim: the node selected for its first pod, on which the volume must be provisioned.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Annotation of an unbound claim: why provisioning failed, or waits, on the node selected last.
pub const PROVISIONING_FAILURE: &str = "volume.trireme.io/refused";
/// Annotation of a volume: its provisioner.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Provisioner of storage classes without dynamic provisioning.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The built-in provisioner of local volumes.
pub const LOCAL_PROVISIONER: &str = "trireme.io/local-path";

/// Returns the name of the storage class that a claim requests; `""` for none.
pub fn class_of_claim(claim: &PersistentVolumeClaim) -> &str {
    let requested = claim.spec.as_ref().and_then(|s| s.storage_class_name.as_deref());
    claim.metadata.annotation(STORAGE_CLASS_ANNOTATION).or(requested).unwrap_or("")
}

/// Returns the name of a volume's storage class; `""` for none.
pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    let own = volume.spec.as_ref().and_then(|s| s.storage_class_name.as_deref());
    volume.metadata.annotation(STORAGE_CLASS_ANNOTATION).or(own).unwrap_or("")
}

/// Returns whether the class delays binding and provisioning until a pod uses the claim.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Returns advice for a provisioner of local volumes that other distributions include, such as k3s, kind, minikube, MicroK8s and
/// Docker Desktop. The built-in provisioner leaves its claims alone, because the cluster may run it, too.
pub fn provisioner_advice(provisioner: &str) -> Option<String> {
    let is_local =
        ["local-path", "hostpath", "openebs.io/local"].into_iter().any(|part| provisioner.contains(part));
    // The name of a CSI driver has no slash. Its class comes with its installation.
    (is_local && provisioner.contains('/') && provisioner != LOCAL_PROVISIONER).then(|| {
        format!(
            "The provisioner {provisioner} is not built in. Unless you have installed it, create the StorageClass again \
             with the provisioner {LOCAL_PROVISIONER} and the volumeBindingMode WaitForFirstConsumer"
        )
})
}

/// Returns the name of the volume that a claim refers to; `""` for none.
pub fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|s| s.volume_name.as_deref()).unwrap_or("")
}

/// Returns whether the claim is bound permanently.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    !volume_name(claim).is_empty() && claim.metadata.annotation(BIND_COMPLETED).is_some()
}

/// Returns the claim that a volume is reserved for.
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Returns whether the volume is reserved for this claim: by name, and by uid if the reference has one.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim_ref(volume).is_some_and(|r| {
        let uid = r.uid.as_deref().unwrap_or("");
        r.name == claim.metadata.name
            && r.namespace == claim.metadata.namespace
            && (uid.is_empty() || Some(uid) == claim.metadata.uid.as_deref())
    })
}

/// Returns the reclaim policy of a volume.
pub fn reclaim_policy(volume: &PersistentVolume) -> &str {
    let policy = volume.spec.as_ref().and_then(|s| s.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or("Retain")
}

/// Returns whether pods on `node` can use the volume.
pub fn fits_node(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume.spec.as_ref().and_then(|s| s.node_affinity.as_ref());
    match affinity.and_then(|a| a.required.as_ref()) {
        None => true,
        Some(required) => required.node_selector_terms.iter().any(|term| matches_term(term, node)),
    }
}

/// Returns the storage in a list of resources, in bytes; 0 if it has none.
pub fn storage(
    resources: Option<&BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>>,
) -> i64 {
    resources.and_then(|r| r.get("storage")).and_then(bytes).unwrap_or(0)
}

/// Converts a quantity to bytes; `None` if it is invalid.
pub fn bytes(quantity: &k8s_openapi::apimachinery::pkg::api::resource::Quantity) -> Option<i64> {
    Quantity::parse(&quantity.0).ok().map(|quantity| quantity.value())
}

/// Returns the storage that a claim requests, in bytes.
pub fn requested(claim: &PersistentVolumeClaim) -> i64 {
    storage(claim.spec.as_ref().and_then(|s| s.resources.as_ref()).and_then(|r| r.requests.as_ref()))
}

/// Returns the capacity of a volume, in bytes.
pub fn capacity(volume: &PersistentVolume) -> i64 {
    storage(volume.spec.as_ref().and_then(|s| s.capacity.as_ref()))
}

/// Returns why a volume cannot serve a claim, regardless of other claims; in the wording of Kubernetes.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    differs(volume, claim, false)
}

/// Like [`mismatch`]; a volume `chosen` for the claim need not match its class.
fn differs(volume: &PersistentVolume, claim: &PersistentVolumeClaim, chosen: bool) -> Option<String> {
    let offered = volume.spec.as_ref().cloned().unwrap_or_default();
    let claimed = claim.spec.as_ref().cloned().unwrap_or_default();
    if volume.metadata.deletion_timestamp.is_some() {
        let name = volume.metadata.name.as_deref().unwrap_or("");
        return Some(format!("the volume is marked for deletion \"{name}\""));
    }
    if capacity(volume) < requested(claim) {
        return Some("requested PV is too small".to_owned());
    }
    if !chosen && class_of_volume(volume) != class_of_claim(claim) {
        return Some("storageClassName does not match".to_owned());
    }
    let name = |name: &Option<String>| name.clone().unwrap_or_default();
    if name(&offered.volume_attributes_class_name) != name(&claimed.volume_attributes_class_name) {
        return Some("volumeAttributesClassName does not match".to_owned());
    }
    let mode = |mode: &Option<String>| mode.clone().unwrap_or_else(|| "Filesystem".to_owned());
    if mode(&offered.volume_mode) != mode(&claimed.volume_mode) {
        return Some("incompatible volumeMode".to_owned());
    }
    let modes = offered.access_modes.unwrap_or_default();
    if !claimed.access_modes.iter().flatten().all(|mode| modes.contains(mode)) {
        return Some("incompatible accessMode".to_owned());
    }
    None
}

/// Returns the volume of `volumes` that `claim` should be bound to: the one reserved for it, or else the smallest
/// sufficient one, with the fewest access modes. With a `node`, it must be usable there. `only_reserved`: only a
/// volume that is reserved for the claim.
pub fn best_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'a Arc<PersistentVolume>> + Clone,
    node: Option<&Node>,
    only_reserved: bool,
) -> Option<&'a Arc<PersistentVolume>> {
    let usable = |volume: &PersistentVolume| node.is_none_or(|node| fits_node(volume, node));
    let reserved = volumes.clone().find(|v| is_reserved_for(v, claim) && differs(v, claim, true).is_none());
    if let Some(reserved) = reserved {
        return usable(reserved).then_some(reserved);
    }
    if only_reserved {
        return None;
    }
    let selector = match claim.spec.as_ref().and_then(|s| s.selector.as_ref()) {
        None => None,
        // An invalid selector selects nothing.
        Some(selector) => Some(LabelSelector::try_from_typed(selector)?),
    };
    let free = volumes.filter(|v| {
        let phase = v.status.as_ref().and_then(|s| s.phase.as_deref());
        let none = BTreeMap::new();
        let labels = v.metadata.labels.as_ref().unwrap_or(&none);
        claim_ref(v).is_none()
            && phase == Some("Available")
            && mismatch(v, claim).is_none()
            && selector.as_ref().is_none_or(|selector| selector.matches_labels(labels))
            && usable(v)
    });
    free.min_by_key(|v| volume_order(v))
}

/// Returns the order in which sufficient volumes are preferred: fewest access modes, then smallest capacity.
fn volume_order(volume: &PersistentVolume) -> (usize, i64) {
    let modes = volume.spec.as_ref().and_then(|s| s.access_modes.as_ref());
    (modes.map_or(0, Vec::len), capacity(volume))
}

/// Returns the volume, reserved for the claim as a controller does it; `None` if it already is.
pub fn bind_volume(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<PersistentVolume> {
    let complete =
        claim_ref(volume).is_some_and(|r| r.uid == claim.metadata.uid) && is_reserved_for(volume, claim);
    if complete {
        return None;
    }
    let mut bound = volume.clone();
    if !is_reserved_for(volume, claim) {
        annotate(&mut bound.metadata, BOUND_BY_CONTROLLER, "yes");
    }
    let mut reference = claim.object_ref(&());
    reference.resource_version.clone_from(&claim.metadata.resource_version);
    bound.spec.get_or_insert_default().claim_ref = Some(reference);
    Some(bound)
}

/// Sets an annotation.
pub fn annotate(meta: &mut ObjectMeta, key: &str, value: &str) {
    meta.annotations.get_or_insert_default().insert(key.to_owned(), value.to_owned());
}

/// Returns the claim of a pod's volume: its name, and whether it is an ephemeral volume's.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<(String, bool)> {
    if let Some(source) = &volume.persistent_volume_claim {
        return Some((source.claim_name.clone(), false));
    }
    let pod = pod.metadata.name.as_deref().unwrap_or("");
    volume.ephemeral.as_ref().map(|_| (format!("{pod}-{}", volume.name), true))
}

/// Returns whether the claim belongs to an ephemeral volume of this pod.
pub fn is_made_for(claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    let owners = claim.metadata.owner_references.iter().flatten();
    owners
        .into_iter()
        .any(|owner| owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref())
}

/// Returns the names of all claims that a pod uses.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    volumes.filter_map(|volume| claim_of(pod, volume)).map(|(name, _)| name)
}

/// Returns the name of the CSI volume `handle` in the status of a Node.
pub fn driver_volume(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// Returns the name of the VolumeAttachment that attaches a CSI volume to `node`: a controller creates it, drivers
/// and agents look it up.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    let digest = Sha256::digest(format!("{handle}{driver}{node}"));
    format!("csi-{}", hex::encode(digest))
}

/// Returns whether two UIDs are of one claim, or of claims that undo has restored from it. `restored`: the volume's annotation
/// [`api::annotations::RESTORED_CLAIMS`].
pub fn is_same_claim(restored: &str, one: &str, other: &str) -> bool {
    let is_listed = |uid: &str| restored.split_whitespace().any(|listed| listed == uid);
    one == other || (is_listed(one) && is_listed(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn from_json<K: serde::de::DeserializeOwned>(value: Value) -> K {
        serde_json::from_value(value).expect("a valid object")
    }

    fn volume(name: &str, size: &str, more: Value) -> Arc<PersistentVolume> {
        let mut spec = json!({ "capacity": { "storage": size }, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "c" });
        spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        Arc::new(from_json(json!({ "metadata": { "name": name, "labels": { "name": name } }, "spec": spec,
            "status": { "phase": "Available" } })))
    }

    fn claim(more: Value) -> PersistentVolumeClaim {
        let mut spec = json!({ "resources": { "requests": { "storage": "2Gi" } }, "storageClassName": "c",
            "accessModes": ["ReadWriteOnce"] });
        spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        from_json(json!({ "metadata": { "name": "a", "namespace": "ns", "uid": "u" }, "spec": spec }))
    }

    fn reserved_for(name: &str, uid: &str) -> Value {
        json!({ "claimRef": { "name": name, "namespace": "ns", "uid": uid } })
    }

    #[test]
    fn csi_drivers_get_no_advice() {
        assert!(provisioner_advice("k8s.io/minikube-hostpath").is_some());
        for name in ["hostpath.csi.k8s.io", "kubevirt.io.hostpath-provisioner", LOCAL_PROVISIONER] {
            assert_eq!(provisioner_advice(name), None);
        }
    }

    #[test]
    fn the_smallest_sufficient_volume_is_chosen() {
        let two = json!({ "accessModes": ["ReadWriteOnce", "ReadWriteMany"] });
        let here = json!({ "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [
            { "key": "zone", "operator": "In", "values": ["a"] }] }] } } });
        let volumes = [
            volume("small", "1Gi", json!({})),
            volume("big", "9Gi", json!({})),
            volume("fits", "3Gi", json!({})),
            volume("many", "2Gi", two),
            volume("taken", "2Gi", reserved_for("b", "x")),
            volume("other", "2Gi", json!({ "storageClassName": "d" })),
            volume("block", "2Gi", json!({ "volumeMode": "Block" })),
            volume("near", "2Gi", here),
        ];
        let node = |zone: &str| -> Node {
            from_json(json!({ "metadata": { "name": "n", "labels": { "zone": zone } } }))
        };
        let a = node("a");
        let b = node("b");
        for (spec, node, expected) in [
            (json!({}), Some(&a), Some("near")),
            (json!({}), Some(&b), Some("fits")),
            (json!({ "accessModes": ["ReadWriteMany"] }), None, Some("many")),
            (json!({ "resources": { "requests": { "storage": "5Gi" } } }), None, Some("big")),
            (json!({ "resources": { "requests": { "storage": "10Gi" } } }), None, None),
            (json!({ "volumeMode": "Block" }), None, Some("block")),
            (json!({ "storageClassName": "d" }), None, Some("other")),
            (json!({ "selector": { "matchLabels": { "name": "big" } } }), None, Some("big")),
            (json!({ "accessModes": ["ReadOnlyMany"] }), None, None),
        ] {
            let found = best_match(&claim(spec.clone()), volumes.iter(), node, false);
            assert_eq!(found.and_then(|v| v.metadata.name.as_deref()), expected, "{spec}");
        }
        assert!(best_match(&claim(json!({})), volumes.iter(), None, true).is_none());
    }

    #[test]
    fn a_volume_reserved_for_the_claim_comes_first() {
        for (reference, expected) in [
            (reserved_for("a", "u"), Some("kept")),
            (reserved_for("a", ""), Some("kept")),
            (reserved_for("a", "old"), Some("free")),
            (reserved_for("b", ""), Some("free")),
            (
                json!({ "claimRef": { "name": "a", "namespace": "ns" }, "accessModes": ["ReadOnlyMany"] }),
                Some("free"),
            ),
        ] {
            let volumes = [volume("free", "2Gi", json!({})), volume("kept", "9Gi", reference.clone())];
            let found = best_match(&claim(json!({})), volumes.iter(), None, false);
            assert_eq!(found.and_then(|v| v.metadata.name.as_deref()), expected, "{reference}");
        }
    }

    #[test]
    fn attachments_have_the_names_that_drivers_expect() {
        // sha256 of "h" + "d" + "n", as Kubernetes' attacher computes it.
        let name = attachment_name("d", "h", "n");
        assert_eq!(name, "csi-9072ed11cc1acb5fa433a877ff339b6311d013f33bddd1d0092711a8ace5b16d");
        assert_eq!(driver_volume("d", "h"), "kubernetes.io/csi/d^h");
    }

    #[test]
    fn the_annotation_marks_volumes_that_a_controller_chose() {
        let claim = claim(json!({}));
        let free = volume("v", "2Gi", json!({}));
        let bound = bind_volume(&free, &claim).unwrap();
        assert_eq!(bound.metadata.annotation(BOUND_BY_CONTROLLER), Some("yes"));
        assert_eq!(claim_ref(&bound).unwrap().kind.as_deref(), Some("PersistentVolumeClaim"));
        assert!(is_reserved_for(&bound, &claim) && bind_volume(&bound, &claim).is_none());
        let chosen = volume("v", "2Gi", reserved_for("a", ""));
        let bound = bind_volume(&chosen, &claim).unwrap();
        assert_eq!(bound.metadata.annotation(BOUND_BY_CONTROLLER), None);
        assert_eq!(claim_ref(&bound).unwrap().uid.as_deref(), Some("u"));
    }
}
