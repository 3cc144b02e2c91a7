//! Volumes of new claims with a backup as their data source. A transfer fills them, and the claim is bound after its commit.
//!
//! Invariant: a claim gets only a backup that the servers have recorded for the claim's namespace.

use super::plan;
use crate::objects::{api_in, namespace};
use api::annotations::VOLUME_NODE;
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{ConfigMap, Node, PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use kube::ResourceExt;
use rules::{
    volume_backups::{NAMESPACE, VolumeRecord, record_name},
    volume_transfer::{BackupRef, NO_DIRECTORY, Source, Transfer},
};

/// Returns the volume for the claim; `None` if its namespace has no such backup.
pub(super) async fn volume(
    client: &kube::Client,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    backup: BackupRef,
) -> Result<Option<PersistentVolume>, kube::Error> {
    if !api::names::subdomain(&backup.repository).is_empty() {
        return Ok(None);
    }
    let map = api_in::<ConfigMap>(client, NAMESPACE).get_opt(&record_name(&backup.repository)).await?;
    let record =
        map.as_ref().map(VolumeRecord::from_config_map).transpose().map_err(kube::Error::SerdeError)?;
    Ok(record.and_then(|record| new_volume(claim, class, backup, &record, Timestamp::now())))
}

fn new_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    backup: BackupRef,
    record: &VolumeRecord,
    now: Timestamp,
) -> Option<PersistentVolume> {
    let own = namespace(&claim.metadata);
    let recorded = record.backups.iter().find(|one| one.id == backup.snapshot && one.namespace == own)?;
    let source = Source::Backup(BackupRef { server: recorded.server.clone(), ..backup });
    // No node has the empty name.
    let mut volume = plan::new_volume(claim, class, &Node::default(), NO_DIRECTORY.to_owned());
    volume.annotations_mut().remove(VOLUME_NODE);
    Transfer::new(&volume, source, now).write(&mut volume);
    Some(volume)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use rules::volume_transfer::awaits_first_data;
    use serde_json::json;

    #[test]
    fn a_claim_gets_only_the_backups_of_its_namespace() {
        let record =
            object(json!({"backups": [{"id": "1", "namespace": "a"}, {"id": "2", "namespace": "b"}]}));
        for (snapshot, expected) in [("1", Some(true)), ("2", None), ("latest", None), ("", None)] {
            let claim = object(json!({"metadata": {"name": "c", "namespace": "a", "uid": "u"}}));
            let backup = BackupRef { server: "s".into(), repository: "r".into(), snapshot: snapshot.into() };
            let volume = new_volume(&claim, &StorageClass::default(), backup, &record, at(0));
            assert_eq!(volume.as_ref().map(awaits_first_data), expected, "{snapshot}");
        }
    }
}
