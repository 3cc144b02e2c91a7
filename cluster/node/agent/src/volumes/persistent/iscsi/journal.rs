//! Journal of the iSCSI volumes of pods. An entry is written before the first login, so that a new agent can undo every
//! step. The entries of all pods are the reference counts of devices and sessions. Blocking.

use std::path::PathBuf;
use std::{fs, io};

use base::atomic_file::{self, Durability, FileMode};
use serde::{Deserialize, Serialize};

use super::volume::{Access, Disk};
use crate::volumes::layout::Layout;

/// Volume of one pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    pub pod_uid: String,
    /// Its name in the pod.
    pub volume: String,
    /// Its name in `volumesInUse`.
    pub unique_name: String,
    pub disk: Disk,
    pub access: Access,
    pub is_block: bool,
    /// Set before its file system is mounted.
    pub may_be_mounted: bool,
}

impl Entry {
    /// Returns its mount point, or the link to the device of a block volume.
    pub fn path(&self, layout: &Layout) -> PathBuf {
        let dir = if self.is_block { layout.iscsi_links(&self.pod_uid) } else { layout.iscsi(&self.pod_uid) };
        dir.join(&self.volume)
    }

    /// Returns its file, beside the mount point: names of volumes have no dots.
    fn file(&self, layout: &Layout) -> PathBuf {
        layout.iscsi(&self.pod_uid).join(&self.volume).with_extension("json")
    }

    pub fn is_same_volume(&self, other: &Entry) -> bool {
        self.pod_uid == other.pod_uid && self.volume == other.volume
    }

    /// Writes the entry durably.
    pub fn write(&self, layout: &Layout) -> io::Result<()> {
        let path = self.file(layout);
        atomic_file::create_parents(&path)?;
        atomic_file::write(&path, serde_json::to_vec(self)?, FileMode::Ordinary, Durability::Durable)
    }

    pub fn remove(&self, layout: &Layout) -> io::Result<()> {
        fs::remove_file(self.file(layout))
    }
}

/// Returns the entries of the pod `uid`.
pub fn of_pod(layout: &Layout, uid: &str) -> io::Result<Vec<Entry>> {
    let files = match fs::read_dir(layout.iscsi(uid)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut entries = Vec::new();
    for file in files {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            let invalid = |error| io::Error::other(format!("{}: {error}", path.display()));
            match fs::read(&path) {
                // Its volume has just been released.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                bytes => entries.push(serde_json::from_slice(&bytes?).map_err(invalid)?),
            }
        }
    }
    Ok(entries)
}

/// Returns the entries of all pods.
pub fn all(layout: &Layout) -> io::Result<Vec<Entry>> {
    let mut all = Vec::new();
    for uid in layout.known_pods()? {
        all.extend(of_pod(layout, &uid)?);
    }
    Ok(all)
}
