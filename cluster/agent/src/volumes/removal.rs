//! Removal of a pod's directories, after everything in them was unmounted.

use std::io;
use std::path::Path;

use super::layout::{Layout, mounts_below, unmount_below};
use super::{csi, iscsi};

impl Layout {
    /// Unmounts and removes everything of a pod. Fails while it has CSI or iSCSI volumes. Blocking.
    pub fn remove_pod(&self, uid: &str) -> io::Result<()> {
        self.check_drivers(uid)?;
        for dir in [self.pod(uid), self.pod_memory(uid)] {
            remove_unmounted(&dir)?;
        }
        Ok(())
    }

    /// Removes a finished pod's volumes, but keeps what its logs and status need. Fails like [`Layout::remove_pod`].
    /// Blocking.
    pub fn remove_volumes(&self, uid: &str) -> io::Result<()> {
        self.check_drivers(uid)?;
        remove_unmounted(&self.pod(uid).join("volumes"))?;
        remove_unmounted(&self.pod_memory(uid))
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

/// Unmounts everything below `dir`, then removes it. Fails if something is still mounted, because removal would delete
/// user data.
fn remove_unmounted(dir: &Path) -> io::Result<()> {
    unmount_below(dir)?;
    if let Some(mount) = mounts_below(dir)?.first() {
        let message = format!("{} is still mounted", mount.display());
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
    }
    runtime::remove_tree(dir)
}
