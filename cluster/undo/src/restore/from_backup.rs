//! Gives a restored claim a new local volume from a backup, if no node can supply its data.
//!
//! Invariant: the claim names that volume from its creation and stays after a failure, so no pod starts on an empty one.

use api::annotations::{COPY_OF, RESTORE_DATA, RESTORED_CLAIMS, VOLUME_NODE};
use api::json::{Value, from_value, json};
use api::value::{set, text};
use api::{Status, meta};
use jiff::Timestamp;
use rules::volume_backups::{
    BACKUP_REQUEST, NAMESPACE, RECORD_KEY, VolumeRecord, is_same_claim, record_name,
};
use rules::volume_transfer::{BackupRef, NO_DIRECTORY, Source, TRANSFER, Transfer, set_node};

use super::prepare::{creatable, drop_keys};
use super::snapshot::Volume;
use super::step::VolumeStep;
use super::volume::{is_local, is_of_successor};
use crate::cluster::Cluster;
use crate::object::{ObjectName, annotation, uid};

/// Reads the backups of a volume whose data is lost, or cannot be copied because it is in use.
pub(super) async fn observe(cluster: &Cluster, volume: &mut Volume, is_copied: bool) -> Result<(), Status> {
    let is_needed = if volume.has_claim { is_copied } else { text(&volume.data, "state") == "missing" };
    if !is_needed || !is_local(&volume.object) {
        return Ok(());
    }
    let name = ObjectName::core("configmaps", NAMESPACE, &record_name(meta::name(&volume.object)));
    match cluster.find(&name).await {
        Ok(None) => {}
        Ok(Some(map)) => {
            let record =
                serde_json::from_str::<VolumeRecord>(map["data"][RECORD_KEY].as_str().unwrap_or_default());
            volume.backups =
                record.map_err(|error| Status::internal(format!("{name} is damaged: {error}")))?.backups;
        }
        Err(status) if status.code == 403 => {
            let reason = format!("{}. An administrator can look for a backup", text(&volume.data, "reason"));
            set(&mut volume.data, "reason", reason);
        }
        Err(status) => return Err(status),
    }
    Ok(())
}

/// Returns the step for the claim's backup that is closest to `saved_at`, or else for its newest one, and a description.
pub(super) fn plan(
    claim: &Value,
    volume: &Volume,
    saved_at: Option<Timestamp>,
) -> Option<(VolumeStep, String)> {
    if !is_of_successor(&volume.object, claim) {
        return None;
    }
    let restored = annotation(&volume.object, RESTORED_CLAIMS);
    let own = || {
        volume
            .backups
            .iter()
            .filter(|one| one.namespace == meta::namespace(claim) && one.claim == meta::name(claim))
            .filter(|one| one.claim_uid.is_empty() || is_same_claim(restored, &one.claim_uid, uid(claim)))
    };
    let chosen = own().min_by_key(|one| saved_at.map(|time| one.at.duration_since(time).abs()))?;
    let name = ObjectName::volume(text(claim, "spec.volumeName"));
    let (mut object, _) = creatable(&name, &volume.object);
    let dropped = [BACKUP_REQUEST, COPY_OF, RESTORE_DATA, RESTORED_CLAIMS, TRANSFER, VOLUME_NODE];
    drop_keys(&mut object, "metadata.annotations", &dropped);
    set(&mut object, "spec.local.path", NO_DIRECTORY);
    let remark = if own().next() == Some(chosen) { "" } else { ", which is not the newest one" };
    let description = format!("the volume backup of {}{remark}", chosen.at.strftime("%F %T UTC"));
    let backup =
        BackupRef { server: chosen.server.clone(), repository: name.name, snapshot: chosen.id.clone() };
    Some((VolumeStep::FromBackup { object, backup }, description))
}

/// Returns a named volume with the request for its data. It fits no node until the transfer commits.
pub(super) fn with_transfer(object: Value, backup: &BackupRef) -> Result<Value, Status> {
    let mut volume =
        from_value(object).map_err(|error| Status::bad_request(format!("invalid volume: {error}")))?;
    Transfer::new(&volume, Source::Backup(backup.clone()), Timestamp::now()).write(&mut volume);
    set_node(&mut volume, &Default::default());
    let mut object = json!(volume);
    drop_keys(&mut object, "metadata.annotations", &[VOLUME_NODE]);
    Ok(object)
}
