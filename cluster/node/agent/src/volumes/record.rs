//! Pod records for an agent that starts while no API server answers: the locations of a pod's volumes, and whether the
//! pod may run. Stored in the pod's directory.

use std::fs;
use std::io;

use base::atomic_file::{self, Durability, FileMode};
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use super::Layout;
use super::path::{Evidence, VolumePaths};
use crate::pod::spec;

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

    /// Reads the locations of a pod's volumes; `None` if that fails. Blocking.
    pub fn volume_record(&self, uid: &str) -> Option<VolumeRecord> {
        self.read_volume_record(uid).ok().flatten()
    }

    /// Returns `None` if the record is missing, has an unsupported version, or is incomplete. A power cut can damage only one
    /// that names no disk. Blocking.
    pub fn read_volume_record(&self, uid: &str) -> io::Result<Option<VolumeRecord>> {
        let text = match fs::read(self.pod(uid).join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        Ok(serde_json::from_slice(&text).ok().filter(|record: &VolumeRecord| record.version == VERSION))
    }

    /// Returns whether the pod must not run twice, and could run on another node. Blocking.
    pub fn is_exclusive(&self, pod: &Pod) -> bool {
        let controller =
            pod.metadata.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
        let kind = controller.map_or("", |owner| &owner.kind);
        // An orphan of a StatefulSet keeps its identity. The record describes the claims.
        let has_identity = rules::fencing::must_run_once(pod, |_| Some(std::sync::Arc::default()));
        match self.volume_record(spec::uid(pod)) {
            _ if kind == "DaemonSet" || spec::is_static(pod) => false,
            Some(record) => !record.has_local_volume && (record.owns_volume || has_identity),
            None => rules::fencing::must_run_once(pod, |_| None),
        }
    }
}

/// Marker file of a pod that may have a declaration.
const FENCED: &str = "fenced";

impl Layout {
    /// Records for the next agent whether the pod may have a declaration. The pod's directory must exist for that. Blocking.
    pub fn set_fenced(&self, uid: &str, is_fenced: bool) -> io::Result<()> {
        let marker = self.pod(uid).join(FENCED);
        if is_fenced {
            atomic_file::write(&marker, "", FileMode::Ordinary, Durability::Durable)?;
            return fs::File::open(self.pods())?.sync_all();
        }
        match fs::remove_file(marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns `false` only if the marker is known to be absent. Blocking.
    pub fn is_fenced(&self, uid: &str) -> bool {
        self.pod(uid).join(FENCED).try_exists().unwrap_or(true)
    }
}

#[cfg(test)]
mod tests {
    use super::super::VolumePath;
    use super::*;

    #[test]
    fn an_orphan_of_a_stateful_set_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let pod = serde_json::json!({"metadata": {"uid": "u", "labels": {"statefulset.kubernetes.io/pod-name": "a-0"}}});
        layout.write_volume_record("u", &VolumeRecord::new(false, false, VolumePaths::new())).unwrap();
        assert!(layout.is_exclusive(&serde_json::from_value(pod).unwrap()));
    }

    #[test]
    fn records_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let volumes = [serde_json::json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}})];
        let pod =
            serde_json::json!({"metadata": {"uid": "u"}, "spec": {"containers": [], "volumes": volumes}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        assert_eq!(
            (layout.volume_record("u"), layout.is_exclusive(&pod)),
            (None, true),
            "its claim is unknown"
        );
        let path = VolumePath::new("/v".into(), true);
        let record = VolumeRecord::new(true, true, [("v".to_owned(), path)].into());
        layout.write_volume_record("u", &record).unwrap();
        assert!(!layout.is_exclusive(&pod), "it has a local volume");
        assert_eq!(layout.volume_record("u"), Some(record));
        fs::write(layout.pod("u").join(FILE), r#"{"version": 9, "ownsVolume": true, "places": {}}"#).unwrap();
        assert_eq!(layout.read_volume_record("u").unwrap(), None);
        fs::create_dir_all(layout.pod("unreadable").join(FILE)).unwrap();
        assert!(layout.read_volume_record("unreadable").is_err());
        layout.set_fenced("u", true).unwrap();
        assert!(layout.is_fenced("u"));
        layout.set_fenced("u", false).unwrap();
        assert!(!layout.is_fenced("u"));
    }
}
