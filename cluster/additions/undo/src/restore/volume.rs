//! Decides how a deleted claim gets its data back.

use api::accessors::Annotated;
use api::annotations::{COPY_OF, COPY_REQUESTED, DATA_REQUESTED, RESTORE_DATA, RESTORED_CLAIMS, VOLUME_NODE};
use api::json::{Value, flag, get, has, set, text};
use api::meta;
use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY, is_same_claim};

use super::prepare::{creatable, drop_keys};
use super::snapshot::Volume;
use super::step::VolumeStep;
use crate::managers::is_being_restored;
use crate::object::{ObjectName, annotate, uid};

pub(super) const RECLAIM_POLICY: &str = "spec.persistentVolumeReclaimPolicy";
/// For each type of volume, the fields of its spec that identify its storage.
const STORAGE_ADDRESSES: [&[&str]; 5] = [
    &["csi.volumeHandle", "csi.driver"],
    &["hostPath.path", "nodeAffinity"],
    &["iscsi.iqn", "iscsi.lun"],
    &["local.path", "nodeAffinity"],
    &["nfs.path", "nfs.server"],
];

/// The reason why data does not come back.
#[derive(Debug, PartialEq)]
pub(super) enum Problem {
    Lost(String),
    /// The data may come back later, or for another user.
    Blocked(String),
}

/// Returns the name of the volume with the data of a deleted claim or volume.
pub(super) fn name_for<'o>(name: &ObjectName, old: &'o Value) -> Option<&'o str> {
    if name.is_volume() {
        return Some(meta::name(old));
    }
    let had_data = matches!(text(old, "status.phase"), "Bound" | "Lost") || is_being_restored(old);
    Some(text(old, "spec.volumeName")).filter(|volume| name.is_claim() && had_data && !volume.is_empty())
}

/// Returns the beginning of the names of the volumes with copies of a claim's data.
pub(super) fn copy_prefix(claim_uid: &str) -> String {
    format!("copy-{claim_uid}-")
}

pub(super) fn is_local(volume: &Value) -> bool {
    volume.annotation(PROVISIONED_BY) == Some(LOCAL_PROVISIONER)
}

/// Returns the name of a local volume's directory, which a transfer changes.
pub(super) fn directory(volume: &Value) -> Option<&str> {
    text(volume, "spec.local.path").rsplit('/').next().filter(|name| !name.is_empty())
}

pub(super) fn claim_uid(volume: &Value) -> &str {
    text(volume, "spec.claimRef.uid")
}

fn is_retained(volume: &Value) -> bool {
    text(volume, RECLAIM_POLICY) == "Retain"
}

/// Returns whether the volume is being deleted, or will be because its claim is gone.
pub(super) fn is_about_to_go(Volume { object, exists, has_claim, .. }: &Volume) -> bool {
    let is_reclaimed =
        !claim_uid(object).is_empty() && !is_retained(object) && text(object, "status.phase") != "Failed";
    *exists && !has_claim && (meta::is_deleting(object) || is_reclaimed)
}

/// Returns whether the data of an existing volume outlives the deletion of its claim.
pub(super) fn survives_claim(volume: &Volume) -> bool {
    !volume.exists || is_retained(&volume.object) || flag(&volume.data, "keptAfterDeletion")
}

/// Returns whether the last claim of a volume is `claim`, or was restored from it.
pub(super) fn is_of_successor(volume: &Value, claim: &Value) -> bool {
    is_same_claim(volume.annotation(RESTORED_CLAIMS).unwrap_or_default(), claim_uid(volume), uid(claim))
}

/// Returns whether `other` was created after `old`, for the same disk or directory.
pub(super) fn reuses_storage(other: &Value, old: &Value) -> bool {
    let is_same = |paths: &&[&str]| {
        has(&old["spec"], paths[0])
            && paths.iter().all(|path| get(&old["spec"], path) == get(&other["spec"], path))
    };
    text(other, "metadata.creationTimestamp") > text(old, "metadata.creationTimestamp")
        && STORAGE_ADDRESSES.iter().any(is_same)
}

/// Returns the step for the data of `claim`, and a description of that data. `current_uid`: a claim that waits for the volume.
pub(super) fn plan(
    claim: &Value,
    current_uid: Option<&str>,
    volume: &Volume,
    is_beside: bool,
) -> Result<(VolumeStep, String), Problem> {
    let object = &volume.object;
    let name = ObjectName::volume(text(claim, "spec.volumeName"));
    let mut description = describe(&name, volume)?;
    let user = format!("{}/{}", text(object, "spec.claimRef.namespace"), text(object, "spec.claimRef.name"));
    let is_awaited = current_uid == Some(claim_uid(object));
    if volume.has_claim && !is_awaited {
        return Err(Problem::Blocked(format!("{name} is in use by the claim {user}")));
    }
    match claim_uid(object) {
        last if last == uid(claim) || is_awaited => {}
        // Release 0.3 reserved a restored volume by name.
        "" if is_local(object) && user == format!("{}/{}", meta::namespace(claim), meta::name(claim)) => {}
        "" => {
            return Err(Problem::Blocked(format!(
                "{name} was made available since, and may have been wiped or used. If it has the old data, give it the policy Retain and a claimRef with the UID {}",
                uid(claim)
            )));
        }
        _ if is_of_successor(object, claim) => description.push_str(", as an earlier restore has left it"),
        _ => return Err(Problem::Lost(format!("{name} was used by another claim since: {user}"))),
    }
    if is_beside && is_local(object) {
        return Ok((VolumeStep::Create(copy(&name, volume)?), format!("a copy of {description}")));
    }
    let step = match volume.exists {
        true => VolumeStep::Rebind { uid: uid(object).to_owned(), claim_uid: claim_uid(object).to_owned() },
        false => VolumeStep::Create(recreated(&name, object, &volume.data)),
    };
    Ok((step, if is_beside { format!("{description}, which is not copied") } else { description }))
}

/// Describes the data of a volume, if it is there.
pub(super) fn describe(name: &ObjectName, volume: &Volume) -> Result<String, Problem> {
    let Volume { object, data, .. } = volume;
    if object.is_null() {
        return Err(Problem::Lost(format!("{name} is not in the history")));
    }
    if is_about_to_go(volume) {
        return Err(Problem::Blocked(format!(
            "{name} is still being deleted, and its node or driver may be down"
        )));
    }
    if !is_local(object) && !volume.exists && !is_retained(object) {
        return Err(Problem::Lost(format!("{name} was deleted with its storage")));
    }
    if let Some(other) = &volume.reused_by {
        return Err(Problem::Blocked(format!(
            "the later volume {other} has the storage of {name}. If both share it on purpose, create {name} by hand"
        )));
    }
    let node = object.annotation(VOLUME_NODE).unwrap_or_default();
    let size = data["size"].as_str().map(|size| format!(" ({size})")).unwrap_or_default();
    match text(data, "state") {
        "kept" => Ok(format!("the data of {name}, kept on {node} until {}{size}", text(data, "expires"))),
        "missing" => Err(Problem::Lost(format!("{name}: {}", text(data, "reason")))),
        "unreachable" => Err(Problem::Blocked(format!(
            "{name} is on {node}, which does not answer: {}",
            text(data, "reason")
        ))),
        _ => Ok(format!("the data of {name}")),
    }
}

/// Returns a deleted volume as it is created again. It still refers to its deleted claim, so no other claim can bind it.
pub(super) fn recreated(name: &ObjectName, old: &Value, data: &Value) -> Value {
    let (mut volume, _) = creatable(name, old);
    if is_local(old) {
        annotate(&mut volume, RESTORE_DATA, DATA_REQUESTED);
        drop_keys(&mut volume, "metadata.annotations", &[COPY_OF, api::well_known::TRANSFER_ANNOTATION]);
    }
    // The node's data directory may have moved.
    if let Some(path) = data["path"].as_str() {
        set(&mut volume, "spec.local.path", path);
    }
    volume
}

fn copy(name: &ObjectName, source: &Volume) -> Result<Value, Problem> {
    if let Some(problem) = source.data["copyProblem"].as_str() {
        return Err(Problem::Blocked(format!("{name} cannot be copied: {problem}")));
    }
    let mut volume = recreated(name, &source.object, &source.data);
    drop_keys(&mut volume, "metadata.annotations", &[RESTORED_CLAIMS]);
    annotate(&mut volume, RESTORE_DATA, COPY_REQUESTED);
    annotate(&mut volume, COPY_OF, directory(&source.object).unwrap_or(&name.name));
    Ok(volume)
}
