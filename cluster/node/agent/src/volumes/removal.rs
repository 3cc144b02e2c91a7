//! Removal of a pod's directories, after everything in them was unmounted.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use super::layout::{Layout, create_private_dir, unmount_below};
use super::persistent::{csi, iscsi};

impl Layout {
    /// Unmounts and removes everything of a pod. Fails while it has CSI or iSCSI volumes. Blocking.
    pub fn remove_pod(&self, uid: &str) -> io::Result<()> {
        self.remove_volumes(uid)?;
        remove_unmounted(&self.pod(uid))
    }

    /// Moves a finished pod's `emptyDir` volumes to the trash, because they may have millions of files. Blocking.
    pub fn discard_empty_dirs(&self, uid: &str, trash: &Arc<runtime::Trash>) -> io::Result<()> {
        unmount_below(&self.empty_dirs(uid))?;
        trash.add(&self.empty_dirs(uid)).map_err(io::Error::other)
    }

    /// Removes a finished pod's volumes, but keeps what its logs and status need. Fails like [`Layout::remove_pod`].
    /// Blocking.
    pub fn remove_volumes(&self, uid: &str) -> io::Result<()> {
        self.check_drivers(uid)?;
        let volumes = self.pod(uid).join("volumes");
        unmount_below(&volumes)?;
        let of_drivers = subdirectories(&self.csi(uid))?.into_iter().map(|dir| dir.join("mount"));
        let mut points: Vec<PathBuf> = of_drivers.filter(|dir| dir.is_dir() && !dir.is_symlink()).collect();
        for parent in [self.nfs(uid, ""), self.local_devices(uid), self.iscsi(uid)] {
            points.extend(subdirectories(&parent)?);
        }
        points.iter().try_for_each(|point| self.remove_mount_point(uid, point))?;
        remove_unmounted(&volumes)?;
        runtime::remove_tree(&self.offline().join(uid))?;
        remove_unmounted(&self.pod_memory(uid))
    }

    /// Removes the mount point of a persistent volume, so that a mount in progress fails, and copies of the mount in
    /// other mount namespaces are detached. Files in it were meant for the volume, and are kept. Blocking.
    pub fn remove_mount_point(&self, uid: &str, point: &Path) -> io::Result<()> {
        match fs::remove_dir(point) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            other => return other,
        }
        let name = point.iter().rfind(|name| *name != "mount").unwrap_or_default().to_string_lossy();
        let now = jiff::Timestamp::now().as_millisecond();
        let kept = self.lost_and_found().join(format!("{uid}-{name}-{now}"));
        create_private_dir(&self.lost_and_found())?;
        fs::rename(point, &kept)?;
        tracing::warn!(uid, path = %kept.display(), "files found in place of a volume: kept for an administrator");
        Ok(())
    }

    /// Only a CSI driver can unmount its volumes. If their journal entries were removed, no driver would be called, and
    /// the volume would stay attached to this node. The same holds for iSCSI sessions.
    fn check_drivers(&self, uid: &str) -> io::Result<()> {
        if let Some(entry) = iscsi::journal::of_pod(self, uid)?.first() {
            let message = format!("the iSCSI volume {} is not yet disconnected", entry.volume);
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
        }
        let Some(dir) = csi::mounted_dirs(self, uid)?.into_iter().next() else { return Ok(()) };
        let message = format!("{} is not yet unmounted by its CSI driver", dir.display());
        Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
    }
}

/// Returns the directories in `dir`, without accessing them; none if it does not exist.
fn subdirectories(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?.collect::<io::Result<Vec<_>>>()?,
    };
    let dirs = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(dirs.map(fs::DirEntry::path).collect())
}

/// Unmounts everything below `dir`, then removes it. Fails if something is still mounted, because removal would delete
/// user data.
fn remove_unmounted(dir: &Path) -> io::Result<()> {
    unmount_below(dir)?;
    runtime::remove_tree(dir)
}
