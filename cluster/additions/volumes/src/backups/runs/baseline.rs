//! The snapshots and indexes that a repository had before a run. A file lists them until the run is verified or rolled back, so
//! the next leader can tell them from the unverified ones of an interrupted run.

use std::collections::BTreeSet;

use super::marks;
use crate::backups::catalog;
use crate::backups::lock::Lock;
use crate::backups::repository::{self, file_path};
use crate::backups::state::ServerState;
use crate::error::VolumeError;
use crate::sabotage::{self, Sabotage};
use backup::Storage;

const FILE: &str = "baseline.json";

/// Paths in the repository.
pub(crate) struct Baseline(pub BTreeSet<String>);

async fn current(storage: &Storage) -> Result<Vec<String>, VolumeError> {
    let mut paths = Vec::new();
    for kind in ["snapshots", "index"] {
        paths
            .extend(repository::list(storage, kind).await?.into_iter().map(|file| file_path(kind, &file.id)));
    }
    Ok(paths)
}

/// Deletes the unverified snapshots and indexes of a run that has not ended.
pub(crate) async fn roll_back_interrupted(state: &ServerState, lock: &Lock) -> Result<(), VolumeError> {
    if state.repository(&lock.volume)?.size(FILE).await?.is_some() {
        Baseline::begin(state, lock).await?.end(state, lock, false).await?;
    }
    Ok(())
}

impl Baseline {
    /// Continues an interrupted run, or records the present files.
    pub async fn begin(state: &ServerState, lock: &Lock) -> Result<Baseline, VolumeError> {
        let storage = state.repository(&lock.volume)?;
        let present = BTreeSet::from_iter(current(&storage).await?);
        if storage.size(FILE).await?.is_some() {
            // A damaged list is outdated, too.
            let paths = serde_json::from_slice::<BTreeSet<String>>(&storage.get(FILE, None).await?).ok();
            let complete = catalog::ids(state, &lock.volume).await?;
            // The list is outdated if the repository was pruned or got a backup since, for example in a copy of the target.
            if let Some(paths) = paths
                && paths.is_subset(&present)
                && complete.iter().all(|id| paths.contains(&file_path("snapshots", id)))
            {
                return Ok(Baseline(paths));
            }
        }
        state.confirm(lock).await?;
        storage.put(FILE, &serde_json::to_vec(&present)?, state.store_bytes()).await?;
        Ok(Baseline(present))
    }

    pub fn has(&self, kind: &str, id: &str) -> bool {
        self.0.contains(&file_path(kind, id))
    }

    /// Ends a run. Unless it is verified, the snapshots and indexes that it has added are deleted. Pruning then deletes its data.
    pub async fn end(&self, state: &ServerState, lock: &Lock, is_verified: bool) -> Result<(), VolumeError> {
        let storage = state.repository(&lock.volume)?;
        let complete = catalog::ids(state, &lock.volume).await?;
        // A copy of the cluster has made a backup meanwhile, which may need the indexes of this run.
        let is_outdated = repository::list(&storage, "snapshots")
            .await?
            .iter()
            .any(|file| complete.contains(&file.id) && !self.has("snapshots", &file.id));
        let rolls_back = !is_verified && !is_outdated;
        if !is_verified && sabotage::is(Sabotage::TargetTrusted) {
            for path in current(&storage).await?.iter().filter(|path| !self.0.contains(*path)) {
                storage.delete(path).await?;
            }
        }
        for id in marks::list(state, lock, "snapshots").await? {
            if rolls_back && !self.has("snapshots", &id) {
                marks::delete_file(state, lock, "snapshots", &id).await?;
            }
        }
        for id in marks::list(state, lock, "index").await? {
            if rolls_back && !self.has("index", &id) {
                marks::delete_file(state, lock, "index", &id).await?;
            } else {
                marks::remove(state, lock, "index", &id).await?;
            }
        }
        state.confirm(lock).await?;
        Ok(storage.delete(FILE).await?)
    }
}
