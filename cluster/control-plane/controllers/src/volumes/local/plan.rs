//! Next step of the local volume provisioner.

use crate::{
    common::objects::{controller_of, name, uid},
    volumes::{
        LOCAL_PROVISIONER,
        keep_data::{inherit, keeps_data},
    },
};
use api::accessors::Annotated;
use api::annotations::{
    COPY_OF, COPY_REQUESTED, DATA_REQUESTED, DATA_RESTORED, DELETE_PROTECTION, KEEP_DATA, RESTORE_DATA,
    VOLUME_NODE, VOLUME_SIZE,
};
use k8s_openapi::api::{
    core::v1::{LocalVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec},
    storage::v1::StorageClass,
};
use kube::{Resource, api::ObjectMeta};
use rules::volume_space::{ENFORCED, SizePolicy};
use rules::volume_transfer::{NO_DIRECTORY, Transfer, asks_for_backup, awaits_first_data, set_node};
use rules::volumes::{
    PROVISIONED_BY, SELECTED_NODE, annotate, fits_node, is_bound, reclaim_policy, requested, storage,
    volume_name, waits_for_consumer,
};

/// Finalizer that keeps a volume's object until its directory is removed.
const FINALIZER: &str = "trireme.io/local-path";
/// The [`deletion_query`] of a volume whose data is not kept.
pub(super) const ERASE: &str = "keep=false";
const ONE_NODE: [&str; 2] = ["ReadWriteOnce", "ReadWriteOncePod"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClaimStep {
    /// The claim belongs to another provisioner, or has what it requests.
    None,
    /// The request cannot be satisfied, for this reason.
    Reject(String),
    /// Create a volume on this node.
    Create { node: String },
    /// Another controller creates the volume with [`unfilled_volume`], and fills it from the claim's data source.
    AwaitPopulator,
    /// Expand its volume to the requested size.
    Expand,
}

/// Returns the next step for a claim, given its class and its volume, if any.
pub(super) fn plan_claim(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    volume: Option<&PersistentVolume>,
) -> ClaimStep {
    let Some(class) = class.filter(|class| class.provisioner == LOCAL_PROVISIONER) else {
        return ClaimStep::None;
    };
    if claim.metadata.deletion_timestamp.is_some() {
        return ClaimStep::None;
    }
    if is_bound(claim) {
        let ours = volume.is_some_and(|v| v.metadata.annotation(PROVISIONED_BY) == Some(LOCAL_PROVISIONER));
        let current = storage(claim.status.as_ref().and_then(|s| s.capacity.as_ref()));
        let must_expand = ours && current > 0 && requested(claim) > current;
        return if must_expand { ClaimStep::Expand } else { ClaimStep::None };
    }
    if !volume_name(claim).is_empty() {
        return ClaimStep::None;
    }
    if !waits_for_consumer(class) {
        return ClaimStep::Reject(format!(
            "StorageClass \"{}\" must have the volumeBindingMode WaitForFirstConsumer: a local volume is created on \
             the node of its first pod",
            name(&class.metadata)
        ));
    }
    if let Err(error) = SizePolicy::from_class(class) {
        return ClaimStep::Reject(error.to_string());
    }
    let step = match claim.metadata.annotation(SELECTED_NODE) {
        _ if asks_for_backup(claim) => ClaimStep::AwaitPopulator,
        Some(node) => ClaimStep::Create { node: node.to_owned() },
        None => return ClaimStep::None,
    };
    let spec = claim.spec.clone().unwrap_or_default();
    let modes = spec.access_modes.unwrap_or_default();
    if let Some(mode) = modes.iter().find(|mode| !ONE_NODE.contains(&mode.as_str())) {
        return ClaimStep::Reject(format!(
            "local volumes do not support accessMode {mode}: use ReadWriteOnce"
        ));
    }
    if spec.volume_mode.as_deref() == Some("Block") {
        return ClaimStep::Reject("local volumes do not support volumeMode Block".to_owned());
    }
    if step != ClaimStep::AwaitPopulator && (spec.data_source.is_some() || spec.data_source_ref.is_some()) {
        return ClaimStep::Reject("local volumes do not support dataSource".to_owned());
    }
    step
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VolumeStep {
    None,
    /// The volume is no longer needed.
    Delete,
    /// The volume is being deleted: remove its finalizer, after the directory if `remove` is set.
    Finish {
        remove: bool,
    },
    /// The volume was replaced or created again: give it the finalizer, before its directory is back or it is deleted.
    Adopt,
    /// Ask the node for the data of the deleted volume, or for a copy.
    Restore,
    /// Answer a request for data without asking a node.
    Answer(&'static str),
}

/// Returns the next step for a volume.
pub(super) fn plan_volume(volume: &PersistentVolume) -> VolumeStep {
    let is_ours = volume.metadata.annotation(PROVISIONED_BY) == Some(LOCAL_PROVISIONER);
    let phase = volume.status.as_ref().and_then(|s| s.phase.as_deref());
    let is_reclaimed = reclaim_policy(volume) == "Delete";
    if volume.metadata.deletion_timestamp.is_none() {
        // The directory of another name may belong to another volume.
        let has_own_directory = directory_name(volume) == Some(name(&volume.metadata));
        if is_ours && has_own_directory && !is_held(volume) {
            return VolumeStep::Adopt;
        }
        if is_ours && phase == Some("Released") && is_reclaimed {
            return VolumeStep::Delete;
        }
        return if awaits_data(volume) { plan_restore(volume, is_ours) } else { VolumeStep::None };
    }
    // The record leads to the other directories of the volume.
    if Transfer::read(volume).is_some_and(|transfer| !transfer.has_ended() || !transfer.cleanups.is_empty()) {
        return VolumeStep::None;
    }
    let remove = match volume.metadata.annotation(RESTORE_DATA) {
        _ if awaits_first_data(volume) => false,
        None | Some(DATA_RESTORED | DATA_REQUESTED) => is_reclaimed,
        // An unfinished copy is stopped under any policy.
        Some(COPY_REQUESTED) => true,
        // The restore has failed, so no data on the node belongs to this object.
        Some(_) => false,
    };
    if is_ours && is_held(volume) && phase != Some("Bound") {
        VolumeStep::Finish { remove }
    } else {
        VolumeStep::None
    }
}

/// Returns whether the volume's request for data has no answer yet.
fn awaits_data(volume: &PersistentVolume) -> bool {
    matches!(volume.metadata.annotation(RESTORE_DATA), Some(DATA_REQUESTED | COPY_REQUESTED))
}

/// Returns the source, if the volume asks for a copy.
pub(super) fn copy_source(volume: &PersistentVolume) -> Option<&str> {
    let is_copy = volume.metadata.annotation(RESTORE_DATA) == Some(COPY_REQUESTED);
    is_copy.then(|| volume.metadata.annotation(COPY_OF).unwrap_or_default())
}

fn plan_restore(volume: &PersistentVolume, is_ours: bool) -> VolumeStep {
    if copy_source(volume)
        .is_some_and(|source| !is_ours || !api::formats::names::subdomain(source).is_empty())
    {
        return VolumeStep::Answer(
            "a copy must be a local volume, and name another one in trireme.io/copy-of",
        );
    }
    match volume.metadata.annotation(PROVISIONED_BY) {
        Some(LOCAL_PROVISIONER) if is_held(volume) => VolumeStep::Restore,
        Some(LOCAL_PROVISIONER) => VolumeStep::Adopt,
        Some(_) if reclaim_policy(volume) == "Delete" => {
            VolumeStep::Answer("the volume belongs to another provisioner, which deletes its data")
        }
        // Nothing deletes the data of directories and devices that an administrator provides.
        _ => VolumeStep::Answer(DATA_RESTORED),
    }
}

fn is_held(volume: &PersistentVolume) -> bool {
    volume.metadata.finalizers.iter().flatten().any(|f| f == FINALIZER)
}

/// Returns the query with which the node deletes the volume's directory.
pub(super) fn deletion_query(volume: &PersistentVolume, class: Option<&StorageClass>) -> &'static str {
    match (awaits_data(volume), keeps_data(volume, class)) {
        (true, _) => "keep=true&withdraw=true",
        (false, true) => "keep=true",
        (false, false) => ERASE,
    }
}

/// Returns the name of the volume for a claim.
pub(super) fn volume_name_for(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", uid(&claim.metadata))
}

/// Returns the name of the volume's directory.
pub(super) fn directory_name(volume: &PersistentVolume) -> Option<&str> {
    let path = &volume.spec.as_ref()?.local.as_ref()?.path;
    path.rsplit('/').next().filter(|name| !name.is_empty())
}

/// Returns whether the node has the volume's directory.
pub(super) fn is_on_node(volume: &PersistentVolume, node: &Node) -> bool {
    match volume.metadata.annotation(VOLUME_NODE) {
        Some(known) => known == name(&node.metadata),
        None => fits_node(volume, node),
    }
}

/// Returns the volume in `path` on `node`, for a claim of `class`.
pub(super) fn new_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
    path: String,
) -> PersistentVolume {
    let spec = claim.spec.clone().unwrap_or_default();
    let mut metadata = ObjectMeta {
        name: Some(volume_name_for(claim)),
        finalizers: Some(vec![FINALIZER.to_owned()]),
        ..ObjectMeta::default()
    };
    annotate(&mut metadata, PROVISIONED_BY, LOCAL_PROVISIONER);
    if SizePolicy::from_class(class) == Ok(SizePolicy::Enforced) {
        annotate(&mut metadata, VOLUME_SIZE, ENFORCED);
    }
    // Ephemeral volumes cannot be restored without their pod, but a protected claim outlives its pod.
    let is_protected =
        claim.metadata.annotation(DELETE_PROTECTION).is_some_and(|value| !api::annotations::is_off(value));
    if !is_protected && controller_of(&claim.metadata).is_some_and(|owner| owner.kind == "Pod") {
        annotate(&mut metadata, KEEP_DATA, "false");
    }
    inherit(&mut metadata, claim, Some(class));
    let mut volume = PersistentVolume {
        metadata,
        spec: Some(PersistentVolumeSpec {
            access_modes: spec.access_modes,
            capacity: spec.resources.and_then(|resources| resources.requests),
            claim_ref: Some(claim.object_ref(&())),
            local: Some(LocalVolumeSource { path, fs_type: None }),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone().or(Some("Delete".to_owned())),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: Some("Filesystem".to_owned()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    };
    set_node(&mut volume, node);
    volume
}

/// Returns the volume for a valid claim that waits for its data source. It has no directory, and fits no node.
pub fn unfilled_volume(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<PersistentVolume> {
    (plan_claim(claim, Some(class), None) == ClaimStep::AwaitPopulator).then(|| {
        // No node has the empty name.
        let mut volume = new_volume(claim, class, &Node::default(), NO_DIRECTORY.to_owned());
        volume.metadata.annotations.get_or_insert_default().remove(VOLUME_NODE);
        volume
    })
}

/// Returns the volume with our finalizer.
pub(super) fn with_finalizer(volume: &PersistentVolume) -> PersistentVolume {
    let mut held = volume.clone();
    held.metadata.finalizers.get_or_insert_default().push(FINALIZER.to_owned());
    held
}

/// Returns the volume without our finalizer.
pub(super) fn without_finalizer(volume: &PersistentVolume) -> PersistentVolume {
    let mut finished = volume.clone();
    finished.metadata.finalizers.get_or_insert_default().retain(|f| f != FINALIZER);
    finished
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, object};
    use rules::volumes::{BIND_COMPLETED, is_reserved_for};
    use serde_json::{Value, json};

    const HOSTNAME: &str = "kubernetes.io/hostname";

    fn class(mode: &str) -> StorageClass {
        object(
            json!({ "metadata": { "name": "c" }, "provisioner": LOCAL_PROVISIONER, "volumeBindingMode": mode }),
        )
    }

    fn a_claim(annotations: Value, spec: Value) -> PersistentVolumeClaim {
        let mut all = json!({ "accessModes": ["ReadWriteOnce"], "storageClassName": "c",
            "resources": { "requests": { "storage": "2Gi" } } });
        all.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        object(
            json!({ "metadata": { "name": "a", "namespace": "ns", "uid": "u", "annotations": annotations },
            "spec": all, "status": { "capacity": { "storage": "1Gi" } } }),
        )
    }

    fn node() -> Node {
        object(json!({ "metadata": { "name": "n1", "labels": { HOSTNAME: "host-1" } } }))
    }

    #[test]
    fn a_volume_is_created_on_the_node_of_the_first_pod() {
        let late = class("WaitForFirstConsumer");
        let now = class("Immediate");
        let chosen = json!({ SELECTED_NODE: "n1" });
        let on_n1 = || ClaimStep::Create { node: "n1".into() };
        for (annotations, spec, class, expected) in [
            (json!({}), json!({}), &late, Some(ClaimStep::None)),
            (chosen.clone(), json!({}), &late, Some(on_n1())),
            (chosen.clone(), json!({ "accessModes": ["ReadWriteOncePod"] }), &late, Some(on_n1())),
            (chosen.clone(), json!({ "accessModes": ["ReadWriteMany"] }), &late, None),
            (chosen.clone(), json!({ "volumeMode": "Block" }), &late, None),
            (chosen.clone(), json!({ "volumeName": "v" }), &late, Some(ClaimStep::None)),
            (chosen, json!({}), &now, None),
        ] {
            let step = plan_claim(&a_claim(annotations, spec.clone()), Some(class), None);
            match expected {
                Some(expected) => assert_eq!(step, expected, "{spec}"),
                None => assert!(matches!(step, ClaimStep::Reject(_)), "{spec} {step:?}"),
            }
        }
        let other: StorageClass = object(json!({ "provisioner": "example.com/disk" }));
        assert_eq!(plan_claim(&a_claim(json!({}), json!({})), Some(&other), None), ClaimStep::None);
    }

    #[test]
    fn the_class_decides_whether_a_new_volume_has_a_quota() {
        let claim = a_claim(json!({ SELECTED_NODE: "n1" }), json!({}));
        let mut class = class("WaitForFirstConsumer");
        for (policy, expected) in [("reserved", None), (ENFORCED, Some(2 << 30))] {
            annotate(&mut class.metadata, VOLUME_SIZE, policy);
            let volume = new_volume(&claim, &class, &node(), "/d".into());
            assert_eq!(rules::volume_space::quota_bytes(&volume), expected);
        }
        annotate(&mut class.metadata, VOLUME_SIZE, "true");
        assert!(matches!(plan_claim(&claim, Some(&class), None), ClaimStep::Reject(_)));
    }

    #[test]
    fn a_volume_is_expanded_with_its_claim() {
        let bound = a_claim(json!({ BIND_COMPLETED: "yes" }), json!({ "volumeName": "pvc-u" }));
        let ours = new_volume(&bound, &class("WaitForFirstConsumer"), &node(), "/d".into());
        let class = class("WaitForFirstConsumer");
        assert_eq!(plan_claim(&bound, Some(&class), Some(&ours)), ClaimStep::Expand);
        assert_eq!(plan_claim(&bound, Some(&class), Some(&PersistentVolume::default())), ClaimStep::None);
    }

    #[test]
    fn a_volume_belongs_to_its_node_and_claim() {
        let claim = a_claim(json!({}), json!({}));
        let created = new_volume(&claim, &class("WaitForFirstConsumer"), &node(), "/d/pvc-u-x".into());
        assert!(is_reserved_for(&created, &claim) && fits_node(&created, &node()));
        assert!(!fits_node(&created, &object(json!({ "metadata": { "name": "n2" } }))));
        let spec = created.spec.as_ref().unwrap();
        assert_eq!(spec.persistent_volume_reclaim_policy.as_deref(), Some("Delete"));
        assert_eq!(directory_name(&created), Some("pvc-u-x"));
        // Labels may be changed, and given to another node.
        let other: Node = object(json!({ "metadata": { "name": "n2", "labels": { HOSTNAME: "host-1" } } }));
        assert!(is_on_node(&created, &node()) && !is_on_node(&created, &other));
    }

    #[test]
    fn every_request_for_data_is_answered() {
        let other = VolumeStep::Answer("the volume belongs to another provisioner, which deletes its data");
        for (provisioner, reclaim, finalizers, value, expected) in [
            (Some(LOCAL_PROVISIONER), "Delete", json!([]), DATA_REQUESTED, VolumeStep::Adopt),
            (Some(LOCAL_PROVISIONER), "Delete", json!([FINALIZER]), DATA_REQUESTED, VolumeStep::Restore),
            (Some(LOCAL_PROVISIONER), "Retain", json!([FINALIZER]), DATA_REQUESTED, VolumeStep::Restore),
            (Some(LOCAL_PROVISIONER), "Delete", json!([FINALIZER]), DATA_RESTORED, VolumeStep::None),
            (Some("example.com/disk"), "Delete", json!([]), DATA_REQUESTED, other),
            (
                Some("example.com/disk"),
                "Retain",
                json!([]),
                DATA_REQUESTED,
                VolumeStep::Answer(DATA_RESTORED),
            ),
            (None, "Delete", json!([]), DATA_REQUESTED, VolumeStep::Answer(DATA_RESTORED)),
        ] {
            let mut volume: PersistentVolume = object(json!({
                "metadata": { "annotations": { RESTORE_DATA: value }, "finalizers": finalizers },
                "spec": { "persistentVolumeReclaimPolicy": reclaim } }));
            provisioner.into_iter().for_each(|name| annotate(&mut volume.metadata, PROVISIONED_BY, name));
            assert_eq!(plan_volume(&volume), expected, "{provisioner:?} {reclaim} {finalizers} {value}");
        }
    }

    #[test]
    fn volumes_claims_and_classes_can_have_data_erased() {
        let keeping = class("WaitForFirstConsumer");
        let mut erasing = class("WaitForFirstConsumer");
        annotate(&mut erasing.metadata, KEEP_DATA, "false");
        let with = |value: &str| a_claim(json!({ KEEP_DATA: value }), json!({}));
        let plain = a_claim(json!({}), json!({}));
        let mut ephemeral = with("true");
        ephemeral.metadata.owner_references = Some(object(
            json!([{ "apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true }]),
        ));
        let mut protected = ephemeral.clone();
        annotate(&mut protected.metadata, DELETE_PROTECTION, "true");
        // The class at the creation of the volume, and at its deletion.
        for (row, (claim, first, last, expected)) in [
            (&plain, &keeping, Some(&keeping), true),
            (&plain, &keeping, None, true),
            (&plain, &keeping, Some(&erasing), false),
            (&plain, &erasing, None, false),
            (&with("true"), &erasing, None, false),
            (&with("no"), &keeping, Some(&keeping), false),
            (&protected, &keeping, Some(&keeping), true),
            (&ephemeral, &keeping, Some(&keeping), false),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(
                keeps_data(&new_volume(claim, first, &node(), "/d".into()), last),
                expected,
                "row {row}"
            );
        }
    }

    #[test]
    fn a_volume_without_its_data_erases_nothing() {
        let claim = a_claim(json!({ KEEP_DATA: "false" }), json!({}));
        for (answer, expected) in [
            (DATA_RESTORED, Some("keep=false")),
            (DATA_REQUESTED, Some("keep=true&withdraw=true")),
            (COPY_REQUESTED, Some("keep=true&withdraw=true")),
            ("the node of the volume is not in the cluster", None),
        ] {
            let mut volume = new_volume(&claim, &class("WaitForFirstConsumer"), &node(), "/d".into());
            annotate(&mut volume.metadata, RESTORE_DATA, answer);
            volume.status = Some(object(json!({ "phase": "Released" })));
            assert_eq!(plan_volume(&volume), VolumeStep::Delete, "{answer}");
            volume.metadata.deletion_timestamp = Some(object(json!(START)));
            assert_eq!(plan_volume(&volume), VolumeStep::Finish { remove: expected.is_some() }, "{answer}");
            assert!(expected.is_none_or(|query| query == deletion_query(&volume, None)), "{answer}");
        }
    }

    #[test]
    fn a_replaced_volume_gets_its_finalizer_back_unless_it_has_the_directory_of_another() {
        for (path, phase, expected) in [
            ("/volumes/pvc-u", "Bound", VolumeStep::Adopt),
            ("/volumes/pvc-u", "Released", VolumeStep::Adopt),
            ("/volumes/pvc-other", "Bound", VolumeStep::None),
        ] {
            let claim = a_claim(json!({}), json!({}));
            let mut volume = new_volume(&claim, &class("WaitForFirstConsumer"), &node(), path.into());
            volume.status = Some(object(json!({ "phase": phase })));
            assert_eq!(plan_volume(&without_finalizer(&volume)), expected, "{path} {phase}");
        }
    }

    #[test]
    fn directories_are_removed_only_with_policy_delete() {
        let remove = VolumeStep::Finish { remove: true };
        for (phase, reclaim, deleting, expected) in [
            ("Bound", "Delete", false, VolumeStep::None),
            ("Released", "Delete", false, VolumeStep::Delete),
            ("Released", "Retain", false, VolumeStep::None),
            ("Bound", "Delete", true, VolumeStep::None),
            ("Released", "Delete", true, remove),
            ("Released", "Retain", true, VolumeStep::Finish { remove: false }),
        ] {
            let claim = a_claim(json!({}), json!({}));
            let mut created = new_volume(&claim, &class("WaitForFirstConsumer"), &node(), "/d".into());
            created.spec.as_mut().unwrap().persistent_volume_reclaim_policy = Some(reclaim.into());
            created.status = Some(object(json!({ "phase": phase })));
            created.metadata.deletion_timestamp = deleting.then(|| object(json!(START)));
            assert_eq!(plan_volume(&created), expected, "{phase} {reclaim} {deleting}");
            assert!(plan_volume(&without_finalizer(&created)) == expected || deleting);
        }
        assert_eq!(plan_volume(&PersistentVolume::default()), VolumeStep::None);
    }
}
