//! Pod records for an agent that starts while no API server answers: the locations of a pod's volumes, and whether the
//! pod may run. Stored in the pod's directory.

use std::fs;
use std::io;

use base::atomic_file::{self, Durability, FileMode};
use serde::{Deserialize, Serialize};

use super::path::{Evidence, VolumePaths};
use super::{Layout, csi};

const FILE: &str = "volumes.json";
const VERSION: u32 = 1;

/// Prepared volumes of one pod.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeRecord {
    version: u32,
    /// Set if one of them may be used by only one node at a time.
    pub owns_volume: bool,
    /// Set if no other node can use one of them.
    #[serde(default)]
    pub has_local_volume: bool,
    #[serde(rename = "places")]
    pub paths: VolumePaths,
}

impl VolumeRecord {
    pub fn new(owns_volume: bool, has_local_volume: bool, paths: VolumePaths) -> VolumeRecord {
        VolumeRecord { version: VERSION, owns_volume, has_local_volume, paths }
    }
}

impl Layout {
    /// Records the locations of a pod's volumes. Blocking.
    pub fn write_volume_record(&self, uid: &str, record: &VolumeRecord) -> io::Result<()> {
        let dir = self.pod(uid);
        if self.volume_record(uid).as_ref() == Some(record) {
            return Ok(());
        }
        fs::create_dir_all(&dir)?;
        // Only these facts are needed after a power failure.
        let has_disk =
            record.paths.values().any(|volume| matches!(volume.evidence, Some(Evidence::OnDisk(_))));
        let durability =
            if has_disk || record.owns_volume { Durability::Durable } else { Durability::BestEffort };
        atomic_file::write(&dir.join(FILE), serde_json::to_vec(record)?, FileMode::Ordinary, durability)?;
        match dir.parent() {
            // The directory of the pod is new, too.
            Some(pods) if durability == Durability::Durable => fs::File::open(pods)?.sync_all(),
            _ => Ok(()),
        }
    }

    /// Reads the locations of a pod's volumes; `None` if it is missing or has an unsupported version. Blocking.
    pub fn volume_record(&self, uid: &str) -> Option<VolumeRecord> {
        let text = fs::read(self.pod(uid).join(FILE)).ok()?;
        serde_json::from_slice(&text).ok().filter(|record: &VolumeRecord| record.version == VERSION)
    }

    /// Returns whether the pod uses a volume that only one node at a time may use. Blocking.
    pub fn owns_volume(&self, uid: &str) -> bool {
        match self.volume_record(uid) {
            Some(record) => record.owns_volume,
            // The pod was set up by an agent without such records.
            None => csi::mounted_dirs(self, uid).is_ok_and(|dirs| !dirs.is_empty()),
        }
    }
}

/// Marker file of a pod that an isolated node has stopped.
const FENCED: &str = "fenced";

impl Layout {
    /// Records for the next agent whether the pod must wait for an API server before it may run. Blocking.
    pub fn set_fenced(&self, uid: &str, is_fenced: bool) {
        let marker = self.pod(uid).join(FENCED);
        let done = if is_fenced { fs::write(&marker, "") } else { fs::remove_file(&marker) };
        match done {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %marker.display(), %error, "marker of a fenced pod not updated");
            }
            _ => {}
        }
    }

    pub fn is_fenced(&self, uid: &str) -> bool {
        self.pod(uid).join(FENCED).exists()
    }
}

#[cfg(test)]
mod tests {
    use super::super::VolumePath;
    use super::*;

    #[test]
    fn records_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        assert_eq!((layout.volume_record("u"), layout.owns_volume("u")), (None, false));
        let path = VolumePath::new("/v".into(), true);
        let record = VolumeRecord::new(true, true, [("v".to_owned(), path)].into());
        layout.write_volume_record("u", &record).unwrap();
        assert!(layout.owns_volume("u"));
        assert_eq!(layout.volume_record("u"), Some(record));
        fs::write(layout.pod("u").join(FILE), r#"{"version": 9, "ownsVolume": true, "places": {}}"#).unwrap();
        assert_eq!(layout.volume_record("u"), None);
        layout.set_fenced("u", true);
        assert!(layout.is_fenced("u"));
        layout.set_fenced("u", false);
        assert!(!layout.is_fenced("u"));
    }
}
