//! The catalog of complete backups in the target, and its copy in the records.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rules::volume_backups::{VolumeBackup, VolumeRecord};

use super::error::VolumeError;
use super::repository::is_id;
use super::site::Site;

/// Backups in one record, of all servers. They fit into a ConfigMap with the longest names.
const MAX_BACKUPS: usize = 600;

/// Makes a backup count.
pub(super) async fn add(site: &Site, volume: &str, backup: &VolumeBackup) -> Result<(), VolumeError> {
    let entry = serde_json::to_vec_pretty(backup)?;
    Ok(site.catalog()?.below(volume).put(&backup.id, &entry, (site.state_bytes)()).await?)
}

/// Returns the IDs of the volume's backups in this server's target.
pub(super) async fn ids(site: &Site, volume: &str) -> Result<BTreeSet<String>, VolumeError> {
    let files = site.catalog()?.below(volume).walk().await?;
    site.check_target().await?;
    Ok(files.into_iter().map(|file| file.name).filter(|name| is_id(name)).collect())
}

/// Returns whether the record claims that this server has the backup.
pub(super) fn is_own(site: &Site, backup: &VolumeBackup) -> bool {
    site.is_shared() || backup.server == site.options.server
}

/// Makes the record agree with this server's catalog. This server takes over the backups that it has of `absent` servers.
pub(super) async fn sync(site: &Site, volume: &str, absent: &[String]) -> Result<VolumeRecord, VolumeError> {
    // The record is read first, so that a backup that is added meanwhile does not count as lost.
    let known = site.records.read(volume).await?.backups;
    let ids = ids(site, volume).await?;
    let catalog = site.catalog()?.below(volume);
    let mut found = Vec::new();
    for id in &ids {
        if known.iter().any(|backup| backup.id == *id && !absent.contains(&backup.server)) {
            continue;
        }
        match serde_json::from_slice::<VolumeBackup>(&catalog.get(id, None).await?) {
            Ok(entry) => {
                found.push(VolumeBackup { id: id.clone(), server: site.options.server.clone(), ..entry })
            }
            // Retention keeps its data.
            Err(error) => {
                tracing::warn!(%error, volume, id, "damaged entry in the catalog of volume backups")
            }
        }
    }
    let merge = |record: &mut VolumeRecord| {
        record.backups.retain(|backup| {
            let is_lost = is_own(site, backup) && !ids.contains(&backup.id) && known.contains(backup);
            !is_lost && !found.iter().any(|new| new.id == backup.id)
        });
        record.backups.extend_from_slice(&found);
        record.backups.sort_by_key(|backup| Reverse((backup.sequence, backup.at)));
        record.backups.truncate(MAX_BACKUPS);
    };
    site.records.update_if(volume, |_| true, merge).await
}
