//! Next step for a claim or a volume. Reasons and messages are those of Kubernetes.

use super::{EventDetails, LOCAL_PROVISIONER, phase};
use crate::common::objects::{creation_time, name};
use api::accessors::Annotated;
use api::annotations::{COPY_REQUESTED, DATA_REQUESTED, DATA_RESTORED, RESTORE_DATA};
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::StorageClass,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use rules::volumes::{
    BOUND_BY_CONTROLLER, PROVISIONED_BY, SELECTED_NODE, best_match, bytes, claim_ref, class_of_claim,
    is_bound, is_reserved_for, mismatch, provisioner_advice, reclaim_policy, requested, storage, volume_name,
    waits_for_consumer,
};
use std::sync::Arc;

const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// Annotation of an expanded volume: the usable size until a node has resized the file system.
const BEFORE_RESIZE: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// Input of the decision about a claim.
#[derive(Default)]
pub(super) struct ClaimSnapshot {
    /// Volume that the claim refers to, if it exists.
    pub named: Option<Arc<PersistentVolume>>,
    /// All volumes; may be empty for a bound claim.
    pub volumes: Vec<Arc<PersistentVolume>>,
    pub classes: Vec<Arc<StorageClass>>,
    /// Pods that use the claim.
    pub pods: Vec<Arc<Pod>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ClaimStep {
    /// The claim stays unbound.
    Wait,
    /// Bind claim and volume to each other, as far as they are not yet.
    Bind(Arc<PersistentVolume>),
    /// Bind only the volume to the claim, which stays unbound until the data of the volume is restored.
    Reserve(Arc<PersistentVolume>),
    /// The volume no longer exists: phase `Lost`.
    MarkLost,
    /// Set the class that has become the default.
    SetClass(String),
    /// Request a volume from this provisioner.
    Provision(String),
}

/// Returns the next step, and an event about it.
pub(super) fn plan_claim(
    claim: &PersistentVolumeClaim,
    snapshot: &ClaimSnapshot,
) -> (ClaimStep, Option<EventDetails>) {
    if is_bound(claim) || claim.metadata.annotation(rules::volumes::BIND_COMPLETED).is_some() {
        return bound_claim(claim, snapshot);
    }
    if volume_name(claim).is_empty() {
        unbound_claim(claim, snapshot)
    } else {
        prebound_claim(claim, snapshot)
    }
}

fn bind_if_restored(volume: &Arc<PersistentVolume>) -> (ClaimStep, Option<EventDetails>) {
    match missing_data(volume) {
        None => (ClaimStep::Bind(volume.clone()), None),
        event => (ClaimStep::Reserve(volume.clone()), event),
    }
}

/// Returns an event if the volume has asked for data that it does not have.
fn missing_data(volume: &PersistentVolume) -> Option<EventDetails> {
    let name = name(&volume.metadata);
    if rules::volume_transfer::awaits_first_data(volume) {
        let message = format!("persistentvolume \"{name}\" has not been restored from its backup yet");
        return Some(EventDetails::normal("WaitForRestore", message));
    }
    match volume.metadata.annotation(RESTORE_DATA)? {
        DATA_RESTORED => None,
        DATA_REQUESTED | COPY_REQUESTED => {
            let message = format!("persistentvolume \"{name}\" waits for its data to be restored");
            Some(EventDetails::normal("WaitForRestore", message))
        }
        reason => {
            let message = format!("the data of persistentvolume \"{name}\" was not restored: {reason}");
            Some(EventDetails::warning("VolumeFailedRestore", message))
        }
    }
}

/// Handles a claim whose binding was completed.
fn bound_claim(claim: &PersistentVolumeClaim, snapshot: &ClaimSnapshot) -> (ClaimStep, Option<EventDetails>) {
    let lost = |reason, message: &str| {
        let is_new = phase(claim) != "Lost";
        (ClaimStep::MarkLost, is_new.then(|| EventDetails::warning(reason, message)))
    };
    if volume_name(claim).is_empty() {
        let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        return lost("ClaimLost", message);
    }
    let Some(volume) = &snapshot.named else {
        return lost("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
    };
    match claim_ref(volume) {
        Some(other) if other.uid != claim.metadata.uid => {
            let message = "Two claims are bound to the same volume, this one is bound incorrectly";
            lost("ClaimMisbound", message)
        }
        _ => (ClaimStep::Bind(volume.clone()), expansion(claim, volume)),
    }
}

/// Returns the event for a claim that requests more than it has: the provisioner of its volume must expand it.
fn expansion(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<EventDetails> {
    let current = storage(claim.status.as_ref().and_then(|s| s.capacity.as_ref()));
    let external = volume.metadata.annotation(PROVISIONED_BY) != Some(LOCAL_PROVISIONER);
    let message = "waiting for an external controller to expand this PVC";
    (external && current > 0 && requested(claim) > current)
        .then(|| EventDetails::normal("ExternalExpanding", message))
}

/// Handles a claim that refers to a specific volume.
fn prebound_claim(
    claim: &PersistentVolumeClaim,
    snapshot: &ClaimSnapshot,
) -> (ClaimStep, Option<EventDetails>) {
    let Some(volume) = &snapshot.named else { return (ClaimStep::Wait, None) };
    if is_reserved_for(volume, claim) {
        return bind_if_restored(volume);
    }
    let volume_name = name(&volume.metadata);
    if claim_ref(volume).is_some() {
        let message = format!("volume \"{volume_name}\" already bound to a different claim.");
        return (ClaimStep::Wait, Some(EventDetails::warning("FailedBinding", message)));
    }
    match mismatch(volume, claim) {
        None => bind_if_restored(volume),
        Some(why) => {
            let message = format!("Cannot bind to requested volume \"{volume_name}\": {why}");
            (ClaimStep::Wait, Some(EventDetails::warning("VolumeMismatch", message)))
        }
    }
}

/// Handles a claim that accepts any volume.
fn unbound_claim(
    claim: &PersistentVolumeClaim,
    snapshot: &ClaimSnapshot,
) -> (ClaimStep, Option<EventDetails>) {
    let class_name = class_of_claim(claim);
    let class = snapshot.classes.iter().find(|class| name(&class.metadata) == class_name);
    let waits = class.is_some_and(|class| waits_for_consumer(class));
    if let Some(volume) = best_match(claim, snapshot.volumes.iter(), None, waits) {
        return bind_if_restored(volume);
    }
    let has_class = claim.spec.as_ref().is_some_and(|s| s.storage_class_name.is_some());
    if class_name.is_empty() {
        if let Some(class) = default_class(&snapshot.classes).filter(|_| !has_class) {
            return (ClaimStep::SetClass(class), None);
        }
        let message = "no persistent volumes available for this claim and no storage class is set";
        return (ClaimStep::Wait, Some(EventDetails::normal("FailedBinding", message)));
    }
    if waits && claim.metadata.annotation(SELECTED_NODE).is_none() {
        return (ClaimStep::Wait, Some(waiting_for(&snapshot.pods)));
    }
    let Some(class) = class else {
        let message = format!("storageclass.storage.k8s.io \"{class_name}\" not found");
        return (ClaimStep::Wait, Some(EventDetails::warning("ProvisioningFailed", message)));
    };
    if class.provisioner.starts_with("kubernetes.io/") {
        let message = format!("no volume plugin matched name: {}", class.provisioner);
        return (ClaimStep::Wait, Some(EventDetails::warning("ProvisioningFailed", message)));
    }
    let advice =
        provisioner_advice(&class.provisioner).map(|text| EventDetails::normal("ProvisioningAdvice", text));
    (ClaimStep::Provision(class.provisioner.clone()), advice)
}

fn waiting_for(pods: &[Arc<Pod>]) -> EventDetails {
    let unplaced = pods.iter().filter(|pod| {
        !crate::common::pods::is_terminal(pod) && crate::common::pods::node_name(pod).is_none()
    });
    let names: Vec<&str> = unplaced.map(|pod| name(&pod.metadata)).collect();
    match names.as_slice() {
        [] => EventDetails::normal(
            "WaitForFirstConsumer",
            "waiting for first consumer to be created before binding",
        ),
        [one] => {
            EventDetails::normal("WaitForPodScheduled", format!("waiting for pod {one} to be scheduled"))
        }
        more => EventDetails::normal(
            "WaitForPodScheduled",
            format!("waiting for pods {} to be scheduled", more.join(",")),
        ),
    }
}

/// Returns the newest class that is marked as the default.
fn default_class(classes: &[Arc<StorageClass>]) -> Option<String> {
    let marked = |class: &&Arc<StorageClass>| {
        DEFAULT_CLASS.iter().any(|m| class.metadata.annotation(m) == Some("true"))
    };
    let rank = |class: &&Arc<StorageClass>| {
        (creation_time(&class.metadata), std::cmp::Reverse(name(&class.metadata).to_owned()))
    };
    classes.iter().filter(marked).max_by_key(rank).map(|class| name(&class.metadata).to_owned())
}

/// Returns the claim in `phase`, with the status fields from its volume. The capacity is copied only once: later
/// the component that resizes the volume reports the usable size.
pub(super) fn claim_with_phase(
    claim: &PersistentVolumeClaim,
    phase: &str,
    volume: Option<&PersistentVolume>,
) -> PersistentVolumeClaim {
    let is_new_phase = super::phase(claim) != phase;
    let mut changed = claim.clone();
    let status = changed.status.get_or_insert_default();
    status.phase = Some(phase.to_owned());
    let spec = volume.and_then(|volume| volume.spec.clone());
    status.access_modes = spec.as_ref().and_then(|spec| spec.access_modes.clone());
    if is_new_phase || spec.is_none() {
        status.capacity = spec.as_ref().and_then(|spec| spec.capacity.clone());
        let size = volume.and_then(|volume| volume.metadata.annotation(BEFORE_RESIZE));
        if let Some(size) = size.map(|size| Quantity(size.to_owned())).filter(|size| bytes(size).is_some()) {
            status.capacity.get_or_insert_default().insert("storage".to_owned(), size);
        }
        status.current_volume_attributes_class_name = spec.and_then(|spec| spec.volume_attributes_class_name);
    }
    changed
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum VolumeStep {
    /// Set this phase.
    Phase(&'static str),
    /// The claim must take the next step.
    Wait,
    /// The claim was deleted; the event gives the reason if the reclaim policy cannot be applied.
    Release(Option<EventDetails>),
    /// The claim is bound to another volume: this one is available again.
    Unbind,
}

/// Returns the next step for a volume. `claim` is the one that it refers to, if that exists.
pub(super) fn plan_volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> VolumeStep {
    let Some(reference) = claim_ref(volume).filter(|r| r.uid.as_ref().is_some_and(|uid| !uid.is_empty()))
    else {
        return VolumeStep::Phase("Available");
    };
    let Some(claim) = claim.filter(|claim| claim.metadata.uid == reference.uid) else {
        return VolumeStep::Release(reclaim_failure(volume));
    };
    match volume_name(claim) {
        "" => VolumeStep::Wait,
        bound if bound == name(&volume.metadata) => {
            if is_bound(claim) || missing_data(volume).is_none() {
                VolumeStep::Phase("Bound")
            } else {
                VolumeStep::Phase("Pending")
            }
        }
        _ if volume.metadata.annotation(PROVISIONED_BY).is_some() && reclaim_policy(volume) == "Delete" => {
            VolumeStep::Release(reclaim_failure(volume))
        }
        _ => VolumeStep::Unbind,
    }
}

/// Returns the events for a reserved volume and for its claim, if their volume modes differ.
pub(super) fn mode_mismatch(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<[EventDetails; 2]> {
    let offered = volume.spec.as_ref()?.volume_mode.as_deref().unwrap_or("Filesystem");
    let claimed = claim.spec.as_ref()?.volume_mode.as_deref().unwrap_or("Filesystem");
    let subjects = [
        format!("to requested PersistentVolumeClaim \"{}\"", name(&claim.metadata)),
        format!("\"{}\" to requested PersistentVolumeClaim", name(&volume.metadata)),
    ];
    let event = |subject: String| {
        let message = format!("Cannot bind PersistentVolume {subject} due to incompatible volumeMode.");
        EventDetails::warning("VolumeMismatch", message)
    };
    (offered != claimed).then(|| subjects.map(event))
}

/// Returns an event if the reclaim policy of a released volume cannot be applied. A volume is deleted by its
/// provisioner or its CSI driver.
fn reclaim_failure(volume: &PersistentVolume) -> Option<EventDetails> {
    let provisioner = volume.metadata.annotation(PROVISIONED_BY);
    match reclaim_policy(volume) {
        "Retain" => None,
        "Delete" if volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some()) => None,
        "Delete" if provisioner.is_some_and(|name| !name.starts_with("kubernetes.io/")) => None,
        "Delete" => Some(EventDetails::warning(
            "VolumeFailedDelete",
            format!(
                "error getting deleter volume plugin for volume \"{}\": no deletable volume plugin matched",
                name(&volume.metadata)
            ),
        )),
        "Recycle" => {
            Some(EventDetails::warning("VolumeFailedRecycle", "No recycler plugin found for the volume!"))
        }
        _ => Some(EventDetails::warning(
            "VolumeUnknownReclaimPolicy",
            "Volume has unrecognized PersistentVolumeReclaimPolicy",
        )),
    }
}

/// Returns the volume without its claim; if a user reserved it for a claim, it stays reserved.
pub(super) fn unbind_volume(volume: &PersistentVolume) -> PersistentVolume {
    let mut free = volume.clone();
    let spec = free.spec.get_or_insert_default();
    let by_controller =
        free.metadata.annotations.as_mut().and_then(|all| all.remove(BOUND_BY_CONTROLLER)).is_some();
    if by_controller {
        spec.claim_ref = None;
    } else if let Some(reference) = &mut spec.claim_ref {
        reference.uid = None;
    }
    free
}

#[cfg(test)]
mod tests;
