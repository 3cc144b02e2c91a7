//! Decides whether a node may use a repository, and which server has it. No cache grants a permission.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use api::Status;
use kube::ResourceExt;
use rules::volume_transfer::place_of;

use super::runs::deletion::restore_from;
use super::runs::job::RUN_PREFIX;

use super::state::{ServerState, Session};
use crate::error::VolumeError;
use crate::kinds::{Record, split_attached};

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

/// `origin` is the server that the job names. For a restore it is only a hint, because a backup can outlive its server.
pub(super) async fn check(
    state: &ServerState,
    node: &str,
    origin: &str,
    repository: &str,
) -> Result<Access, Status> {
    let record = state.records.read(repository).await?;
    let access = match origin.strip_prefix(RUN_PREFIX) {
        Some(run) => for_backup(state, node, run, record).await?,
        None => for_restore(state, node, origin, &record).await?,
    };
    access.ok_or_else(|| refusal(node, repository))
}

async fn for_backup(
    state: &ServerState,
    node: &str,
    run: &str,
    record: Record,
) -> Result<Option<Access>, Status> {
    let activity =
        record.activity.filter(|activity| activity.id == run && activity.node.as_deref() == Some(node));
    let Some(activity) = activity else { return Ok(None) };
    if state.volume(&record.volume).await?.as_ref().and_then(place_of).is_none_or(|place| place.node != node)
    {
        return Ok(None);
    }
    if activity.server != state.options.server {
        return Ok(Some(Access::Forward(activity.server)));
    }
    let session = state.sessions.lock().get(run).and_then(Weak::upgrade);
    Ok(session.inspect(|session| session.is_used.store(true, Ordering::Relaxed)).map(Access::Add))
}

async fn for_restore(
    state: &ServerState,
    node: &str,
    server: &str,
    record: &Record,
) -> Result<Option<Access>, Status> {
    let repository = &record.volume;
    let mut volumes = state.caches.volumes.list();
    volumes.retain(|volume| restore_from(volume, repository).is_some());
    let names = record.readers.iter().cloned().chain(volumes.iter().map(|volume| volume.name_any()));
    let Some((reader, snapshot)) = find_restore(state, node, server, repository, names.collect()).await?
    else {
        return Ok(None);
    };
    let is_readable = |record: &Record| !record.is_being_pruned();
    let enter = |record: &mut Record| record.readers.extend([reader.clone()]);
    let record = state.records.update_if(repository, is_readable, enter).await?;
    let Some(backup) = record.backups.into_iter().find(|backup| backup.id == snapshot) else {
        return Err(Status::failure(
            404,
            "NotFound",
            format!("volume {repository} has no backup {snapshot}"),
        ));
    };
    let is_own =
        backup.server == state.options.server || (state.is_shared() && split_attached(repository).is_none());
    let is_here =
        is_own || state.catalog(repository)?.size(&backup.id).await.map_err(VolumeError::from)?.is_some();
    if is_here {
        // A node would take the files of an absent target for lost.
        state.label_of(repository).await?;
    }
    Ok(Some(if is_here { Access::Read } else { Access::Forward(backup.server) }))
}

/// Returns one of the volumes that is being restored to the node, and its snapshot. If possible, its job names this server.
async fn find_restore(
    state: &ServerState,
    node: &str,
    server: &str,
    repository: &str,
    volumes: BTreeSet<String>,
) -> Result<Option<(String, String)>, Status> {
    let mut restore = None;
    for name in volumes {
        let transfer = state.volume(&name).await?.and_then(|volume| restore_from(&volume, repository));
        if let Some(backup) = transfer.as_ref().and_then(|transfer| transfer.backup_for(node)) {
            restore = Some((name, backup.snapshot.clone()));
            if backup.server == server {
                break;
            }
        }
    }
    Ok(restore)
}
