//! Marks of the snapshots and indexes that may be deleted, in `disposable/` of their repository.
//!
//! A file gets its mark before a run adds it, or before its backup expires. It loses the mark when a backup needs it, or after
//! its deletion. So the next leader can finish an interrupted run, and a file of unknown origin is never deleted.

use crate::backups::lock::Lock;
use crate::backups::repository::{self, file_path};
use crate::backups::state::ServerState;
use crate::error::VolumeError;
use backup::Storage;

fn directory(state: &ServerState, lock: &Lock) -> Result<Storage, VolumeError> {
    Ok(state.repository(&lock.volume)?.below("disposable"))
}

pub(crate) async fn add(state: &ServerState, lock: &Lock, kind: &str, id: &str) -> Result<(), VolumeError> {
    Ok(directory(state, lock)?.put(&file_path(kind, id), lock.id.as_bytes(), state.store_bytes()).await?)
}

/// Returns the IDs of the marked files of one kind.
pub(crate) async fn list(state: &ServerState, lock: &Lock, kind: &str) -> Result<Vec<String>, VolumeError> {
    Ok(repository::list(&directory(state, lock)?, kind).await?.into_iter().map(|file| file.id).collect())
}

/// Removes a mark, and keeps its file.
pub(crate) async fn remove(
    state: &ServerState,
    lock: &Lock,
    kind: &str,
    id: &str,
) -> Result<(), VolumeError> {
    state.confirm(lock).await?;
    Ok(directory(state, lock)?.delete(&file_path(kind, id)).await?)
}

/// Deletes a marked file, and then its mark.
pub(crate) async fn delete_file(
    state: &ServerState,
    lock: &Lock,
    kind: &str,
    id: &str,
) -> Result<(), VolumeError> {
    state.confirm(lock).await?;
    state.repository(&lock.volume)?.delete(&file_path(kind, id)).await?;
    remove(state, lock, kind, id).await
}
