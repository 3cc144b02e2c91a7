//! Volumes of new claims with a backup as their data source. A transfer fills them, and the claim is bound after its commit.
//!
//! Invariant: a claim gets only a backup that the servers have recorded for the claim's namespace. A later namespace with
//! that name may have another tenant, so it needs an administrator's grant.

use super::plan;
use crate::objects::{api_in, namespace};
use api::annotations::VOLUME_NODE;
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, Node, PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use kube::ResourceExt;
use rules::{
    volume_backups::{GRANT, NAMESPACE, VolumeRecord, record_name},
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
    // A cache could still have the earlier namespace.
    let own = client::Api::<Namespace>::all(client.clone()).get_opt(namespace(&claim.metadata)).await?;
    let (Some(map), Some(own)) = (map, own) else { return Ok(None) };
    let record = VolumeRecord::from_config_map(&map).map_err(kube::Error::SerdeError)?;
    let grant = map.annotations().get(GRANT).map(String::as_str);
    let found =
        record.backups.into_iter().find(|one| one.id == backup.snapshot && one.belongs_to(&own, grant));
    let Some(recorded) = found else { return Ok(None) };
    let source = Source::Backup(BackupRef { server: recorded.server, ..backup });
    // No node has the empty name.
    let mut volume = plan::new_volume(claim, class, &Node::default(), NO_DIRECTORY.to_owned());
    volume.annotations_mut().remove(VOLUME_NODE);
    Transfer::new(&volume, source, Timestamp::now()).write(&mut volume);
    Ok(Some(volume))
}
