//! Location of a volume on the node, and the check that the volume is still there. A directory proves nothing: it
//! remains when its mount is lost, for example in a reboot.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::layout::{Layout, is_mount_point, mount_point_of};

/// A volume is not at its path.
#[derive(Debug, thiserror::Error)]
pub enum PathError {
    #[error("{0} is not mounted")]
    NotMounted(PathBuf),
    #[error("{0} no longer exists")]
    Removed(PathBuf),
    #[error("{0} is no longer the same device")]
    OtherDevice(PathBuf),
    #[error(
        "{path} is on the disk at {disk}, which is not mounted: mount it, or delete the pod if the data has moved"
    )]
    NoDisk { path: PathBuf, disk: PathBuf },
    #[error("cannot read the mounts: {0}")]
    Io(#[from] io::Error),
}

/// Directories of the mount points of the volumes that the agent mounts itself.
const MOUNTED_BY_AGENT: [&str; 3] = ["kubernetes.io~nfs", "kubernetes.io~iscsi", "trireme~local-device"];

/// Volumes of a pod, by their names in the pod.
pub type VolumePaths = BTreeMap<String, VolumePath>;

/// Location of a volume on the node, for the containers that mount it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumePath {
    pub path: PathBuf,
    /// Read-only for all containers, whatever their mounts say.
    pub read_only: bool,
    /// `None` in the records of release 0.2.
    #[serde(default)]
    pub evidence: Option<Evidence>,
    /// Its files may get the SELinux label of the pod. False for hostPath and NFS.
    #[serde(default)]
    pub is_managed: bool,
    /// It is in a directory that the user of a local cluster has mounted.
    #[serde(default)]
    pub is_user_mount: bool,
    /// It is a read-only part of a local cluster's host: the mounts below it are read-only too, and no `subPath` is created.
    #[serde(default)]
    pub is_protected: bool,
}

/// Property of a path that shows that the volume is there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Evidence {
    Exists,
    /// It is a mount point. The volume itself is not accessed: its server may hang.
    Mounted,
    /// It is on a disk that the machine mounts at this path.
    OnDisk(PathBuf),
    /// It is this device file: the kernel creates a new one when it gives the name to another disk.
    Device {
        number: u64,
        inode: u64,
    },
}

impl VolumePath {
    /// Returns the location of a volume that only has to exist.
    pub fn new(path: PathBuf, read_only: bool) -> VolumePath {
        VolumePath {
            path,
            read_only,
            evidence: Some(Evidence::Exists),
            is_managed: true,
            is_user_mount: false,
            is_protected: false,
        }
    }

    /// Returns the location of a volume that has just been set up. Blocking.
    pub fn observe(layout: &Layout, path: PathBuf, read_only: bool) -> Result<VolumePath, PathError> {
        let evidence = if layout.contains(&path) && is_mount_point(&path)? {
            Evidence::Mounted
        } else if layout.contains(&path) && is_below(&path, &MOUNTED_BY_AGENT) {
            // With the options `bg` and `nofail`, `mount` succeeds without a mount.
            return Err(PathError::NotMounted(path));
        } else if let Some(device) = device_at(&path) {
            device
        } else if layout.contains(&path) {
            Evidence::Exists
        } else {
            let disk = mount_point_of(&path)?;
            if disk == mount_point_of(&layout.local_volumes())? || disk.parent().is_none() {
                Evidence::Exists
            } else {
                Evidence::OnDisk(disk)
            }
        };
        let is_managed = !is_below(&path, &["kubernetes.io~nfs"]);
        Ok(VolumePath { evidence: Some(evidence), is_managed, ..VolumePath::new(path, read_only) })
    }

    /// Fails if the volume is no longer there. Blocking.
    pub fn check(&self) -> Result<(), PathError> {
        let path = self.path.clone();
        let is_mount = is_below(&path, &MOUNTED_BY_AGENT) || is_below(&path, &["kubernetes.io~csi"]);
        match self.evidence.as_ref().unwrap_or(if is_mount { &Evidence::Mounted } else { &Evidence::Exists })
        {
            Evidence::Mounted if is_mount_point(&path)? => Ok(()),
            Evidence::Mounted => Err(PathError::NotMounted(path)),
            device @ Evidence::Device { .. } if device_at(&path).as_ref() != Some(device) => {
                Err(PathError::OtherDevice(path))
            }
            _ if fs::symlink_metadata(&path).is_err() => Err(PathError::Removed(path)),
            _ => self.check_disk(),
        }
    }

    /// Fails if the volume was on a disk that is not mounted now. Blocking.
    pub fn check_disk(&self) -> Result<(), PathError> {
        let Some(Evidence::OnDisk(disk)) = &self.evidence else { return Ok(()) };
        // Starts an automount, if there is one.
        let _entered = fs::metadata(disk.join("."));
        if is_mount_point(disk)? {
            Ok(())
        } else {
            Err(PathError::NoDisk { path: self.path.clone(), disk: disk.clone() })
        }
    }
}

fn device_at(path: &Path) -> Option<Evidence> {
    let device = fs::metadata(path).ok().filter(|found| found.file_type().is_block_device())?;
    Some(Evidence::Device { number: device.rdev(), inode: device.ino() })
}

fn is_below(path: &Path, dirs: &[&str]) -> bool {
    path.iter().any(|part| dirs.iter().any(|dir| part == *dir))
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    use super::super::layout::{mount, unmount_below};
    use super::*;

    #[test]
    fn mount_points_need_a_mount_also_in_earlier_records() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let points = [layout.nfs("u", "v"), layout.iscsi("u").join("v"), layout.local_devices("u").join("v")];
        for path in &points {
            fs::create_dir_all(path).unwrap();
            assert!(VolumePath::observe(&layout, path.clone(), false).is_err(), "{path:?}");
        }
        for path in points.into_iter().chain([layout.csi("u").join("v/mount")]) {
            let earlier = serde_json::json!({"path": path, "read_only": false});
            let earlier: VolumePath = serde_json::from_value(earlier).unwrap();
            fs::create_dir_all(&path).unwrap();
            mount(&path, "tmpfs", "").unwrap();
            let both = [earlier, VolumePath::observe(&layout, path.clone(), false).unwrap()];
            let checked = || both.each_ref().map(|volume| volume.check().is_ok());
            let while_mounted = checked();
            unmount_below(&path).unwrap();
            assert_eq!((while_mounted, checked()), ([true; 2], [false; 2]), "{path:?}");
        }
    }

    #[test]
    fn another_device_with_the_same_name_and_number_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let [path, new] = ["sdb", "new"].map(|name| dir.path().join(name));
        for file in [&path, &new] {
            mknodat(CWD, file, FileType::BlockDevice, Mode::empty(), makedev(7, 77)).unwrap();
        }
        let volume = VolumePath::observe(&Layout::new(Path::new("/d")), path.clone(), false).unwrap();
        volume.check().unwrap();
        fs::rename(new, path).unwrap();
        assert!(matches!(volume.check(), Err(PathError::OtherDevice(_))));
    }
}
