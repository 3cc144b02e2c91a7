//! Journal of the volumes that drivers mount for pods. An entry is written beside the volume before the driver is
//! called, so that a new agent can undo every operation, even one during which the previous agent was killed.

use std::path::{Path, PathBuf};
use std::{fs, io};

use base::atomic_file::{self, Durability, FileMode};
use serde::{Deserialize, Serialize};

use crate::volumes::layout::Layout;

const FILE: &str = "vol_data.json";

/// Volume that a driver mounts for a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JournalEntry {
    pub driver_name: String,
    pub volume_handle: String,
    /// Its name in the pod.
    #[serde(default)]
    pub volume: String,
    /// Staging path on this node, if the volume is staged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging: Option<PathBuf>,
    /// Path at which it is published for the pod; by default beside this file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<PathBuf>,
    /// The cluster attaches the volume to the node.
    #[serde(default = "yes")]
    pub attached: bool,
    /// The driver was called to mount it, and must be called to unmount it.
    #[serde(rename = "asked", default = "yes")]
    pub driver_called: bool,
    /// Volume size in bytes known to the driver; 0 if irrelevant.
    #[serde(default)]
    pub size: i64,
}

fn yes() -> bool {
    true
}

impl JournalEntry {
    pub fn is_same_volume(&self, other: &JournalEntry) -> bool {
        self.driver_name == other.driver_name && self.volume_handle == other.volume_handle
    }

    /// Path at which the volume recorded in `dir` is published for the pod.
    pub fn target(&self, dir: &Path) -> PathBuf {
        self.target.clone().unwrap_or_else(|| dir.join("mount"))
    }
}

/// Writes the entry to `dir`, durably. Blocking.
pub fn write(dir: &Path, entry: &JournalEntry) -> io::Result<()> {
    let path = dir.join(FILE);
    atomic_file::create_parents(&path)?;
    atomic_file::write(&path, serde_json::to_vec(entry)?, FileMode::Ordinary, Durability::Durable)
}

/// Reads the entry in `dir`.
pub fn read(dir: &Path) -> io::Result<Option<JournalEntry>> {
    match fs::read(dir.join(FILE)) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

/// Removes the entry in `dir`, after the volume was unmounted.
pub fn remove(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(FILE))
}

/// Volumes of the pod `uid`, each with its directory.
pub fn of_pod(layout: &Layout, uid: &str) -> io::Result<Vec<(PathBuf, JournalEntry)>> {
    let entries = match fs::read_dir(layout.csi(uid)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let dir = entry?.path();
        let entry = read(&dir)?;
        found.extend(entry.map(|entry| (dir, entry)));
    }
    Ok(found)
}

/// Volumes of all pods.
pub fn all(layout: &Layout) -> io::Result<Vec<JournalEntry>> {
    let mut all = Vec::new();
    for uid in layout.known_pods()? {
        all.extend(of_pod(layout, &uid)?.into_iter().map(|(_, entry)| entry));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journals_of_older_agents_are_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), r#"{"driverName":"d","volumeHandle":"h"}"#).unwrap();
        let entry = read(dir.path()).unwrap().unwrap();
        assert!(entry.driver_called && entry.attached);
        assert_eq!(entry.target(dir.path()), dir.path().join("mount"));
        write(dir.path(), &entry).unwrap();
        assert_eq!(read(dir.path()).unwrap(), Some(entry));
        remove(dir.path()).unwrap();
        assert_eq!(read(dir.path()).unwrap(), None);
    }
}
