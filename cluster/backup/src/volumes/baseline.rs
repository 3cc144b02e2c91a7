//! The snapshots and indexes that a repository had before a run. A file lists them until the run is verified or rolled back, so
//! the next leader can tell them from the unverified ones of an interrupted run.

use std::collections::BTreeSet;

use super::catalog;
use super::error::VolumeError;
use super::records::Lock;
use super::repository::{self, file_path};
use super::site::Site;
use crate::storage::Storage;

const FILE: &str = "baseline.json";

/// Paths in the repository.
pub(super) struct Baseline(pub BTreeSet<String>);

async fn current(storage: &Storage) -> Result<Vec<String>, VolumeError> {
    let mut paths = Vec::new();
    for kind in ["snapshots", "index"] {
        paths
            .extend(repository::list(storage, kind).await?.into_iter().map(|file| file_path(kind, &file.id)));
    }
    Ok(paths)
}

impl Baseline {
    /// Continues an interrupted run, or records the present files.
    pub async fn begin(site: &Site, lock: &Lock) -> Result<Baseline, VolumeError> {
        let storage = site.repository(&lock.volume)?;
        let present = BTreeSet::from_iter(current(&storage).await?);
        if storage.size(FILE).await?.is_some() {
            let paths: BTreeSet<String> = serde_json::from_slice(&storage.get(FILE, None).await?)?;
            let complete = catalog::ids(site, &lock.volume).await?;
            // The list is outdated if the repository was pruned or got a backup since, for example in a copy of the target.
            if paths.is_subset(&present)
                && complete.iter().all(|id| paths.contains(&file_path("snapshots", id)))
            {
                return Ok(Baseline(paths));
            }
        }
        storage.put(FILE, &serde_json::to_vec(&present)?, (site.state_bytes)()).await?;
        Ok(Baseline(present))
    }

    pub fn snapshots(&self) -> Vec<String> {
        self.0.iter().filter_map(|path| path.strip_prefix("snapshots/")).map(str::to_owned).collect()
    }

    /// Ends a run. Unless it is verified, its snapshots and indexes are deleted. Pruning then deletes its data.
    pub async fn end(&self, site: &Site, lock: &Lock, is_verified: bool) -> Result<(), VolumeError> {
        let storage = site.repository(&lock.volume)?;
        let mut paths = if is_verified { Vec::new() } else { current(&storage).await? };
        paths.retain(|path| !self.0.contains(path));
        paths.push(FILE.to_owned());
        for path in paths {
            site.records.confirm(lock).await?;
            storage.delete(&path).await?;
        }
        Ok(())
    }
}
