//! Decides whether a node may use a repository, and which server has it. No cache grants a permission.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use api::Status;
use client::kube::ResourceExt;
use rules::volume_backups::VolumeRecord;
use rules::volume_transfer::place_of;

use super::job::RUN_PREFIX;
use super::retention::restore_from;
use super::site::{Session, Site};

pub(super) enum Access {
    /// The node restores a backup.
    Read,
    /// The node makes a backup.
    Add(Arc<Session>),
    /// This other server has the files.
    Forward(String),
}

pub(super) fn refusal(node: &str, repository: &str) -> Status {
    let message =
        format!("no running backup or restore of volume {repository} permits this request of node {node}");
    Status::failure(403, "Forbidden", message)
}

/// `origin` is the server that the job names. A restore ignores it, because a backup can outlive its server.
pub(super) async fn check(site: &Site, node: &str, origin: &str, repository: &str) -> Result<Access, Status> {
    let record = site.records.read(repository).await?;
    let access = match origin.strip_prefix(RUN_PREFIX) {
        Some(run) => for_backup(site, node, run, record).await?,
        None => for_restore(site, node, &record).await?,
    };
    access.ok_or_else(|| refusal(node, repository))
}

async fn for_backup(
    site: &Site,
    node: &str,
    run: &str,
    record: VolumeRecord,
) -> Result<Option<Access>, Status> {
    let activity =
        record.activity.filter(|activity| activity.id == run && activity.node.as_deref() == Some(node));
    let Some(activity) = activity else { return Ok(None) };
    if site.volume(&record.volume).await?.as_ref().and_then(place_of).is_none_or(|place| place.node != node) {
        return Ok(None);
    }
    if activity.server != site.options.server {
        return Ok(Some(Access::Forward(activity.server)));
    }
    let session = site.sessions.lock().get(run).and_then(Weak::upgrade);
    Ok(session.inspect(|session| session.is_used.store(true, Ordering::Relaxed)).map(Access::Add))
}

async fn for_restore(site: &Site, node: &str, record: &VolumeRecord) -> Result<Option<Access>, Status> {
    let repository = &record.volume;
    let mut found = find_restore(site, node, repository, Vec::from_iter(record.readers.clone())).await?;
    if found.is_none() {
        let mut volumes = site.caches.volumes.list();
        volumes.retain(|volume| restore_from(volume, repository).is_some());
        let names = volumes.iter().map(|volume| volume.name_any()).collect();
        found = find_restore(site, node, repository, names).await?;
    }
    let Some((reader, snapshot)) = found else { return Ok(None) };
    let is_readable = |record: &VolumeRecord| record.activity.as_ref().is_none_or(|held| held.node.is_some());
    let enter = |record: &mut VolumeRecord| record.readers.extend([reader.clone()]);
    let record = site.records.update_if(repository, is_readable, enter).await?;
    let Some(backup) = record.backups.into_iter().find(|backup| backup.id == snapshot) else {
        return Err(Status::failure(
            404,
            "NotFound",
            format!("volume {repository} has no backup {snapshot}"),
        ));
    };
    let is_here = super::catalog::is_own(site, &backup)
        || site.catalog()?.below(repository).size(&backup.id).await?.is_some();
    Ok(Some(if is_here { Access::Read } else { Access::Forward(backup.server) }))
}

/// Returns the first of the volumes that is being restored to the node, and its snapshot.
async fn find_restore(
    site: &Site,
    node: &str,
    repository: &str,
    volumes: Vec<String>,
) -> Result<Option<(String, String)>, Status> {
    for name in volumes {
        let transfer = site.volume(&name).await?.and_then(|volume| restore_from(&volume, repository));
        if let Some(backup) = transfer.as_ref().and_then(|transfer| transfer.backup_for(node)) {
            return Ok(Some((name, backup.snapshot.clone())));
        }
    }
    Ok(None)
}
