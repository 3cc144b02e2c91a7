//! Mounts the volumes of claims a second time, at `pods/UID/volumes/TYPE/PERSISTENT-VOLUME` as the kubelet does: backup programs
//! such as Velero read the files there. Those of CSI drivers have that path already.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};

use crate::volumes::layout::{Layout, is_mount_point, unmount_below};

impl Layout {
    fn by_claim(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("volumes/trireme~persistent-volume")
    }

    /// Makes the directory `source` of a pod appear under the name of its PersistentVolume, exactly once. Blocking.
    pub(crate) fn show_by_claim(&self, uid: &str, name: &str, source: &Path) -> io::Result<()> {
        let link = self.local_links(uid).join(name);
        if link.is_symlink() {
            fs::rename(&link, link.with_file_name(format!(".{name}")))?;
        }
        let target = self.by_claim(uid).join(name);
        let has_name = source.starts_with(self.pod(uid)) && source.ends_with(name);
        // `is_dir` would wait for the server of an NFS mount, which lies below the pod.
        let is_mounted = source.starts_with(self.pod(uid)) && is_mount_point(source)?;
        if has_name || is_mount_point(&target)? || !(is_mounted || source.is_dir()) {
            return Ok(());
        }
        fs::create_dir_all(&target)?;
        mount_bind(source, &target)?;
        // Otherwise, unmounting everything below the pod would also unmount what is mounted inside of the source later.
        Ok(mount_change(&target, MountPropagationFlags::PRIVATE)?)
    }

    /// Unmounts them, so that their devices can be released. Blocking.
    pub fn hide_by_claim(&self, uid: &str) -> io::Result<()> {
        let dir = self.by_claim(uid);
        if dir.exists() { unmount_below(&dir) } else { Ok(()) }
    }
}
