//! Kernel features that containers need.

use std::io;
use std::path::Path;

use rustix::mount::{FsOpenFlags, fsopen};

use crate::cgroup::Layout;
pub use crate::container::apparmor::{check_default as check_apparmor, is_enabled as has_apparmor};

/// Oldest kernel with all system calls of this runtime; the newest of them is `mount_setattr`.
pub const MIN_KERNEL: (u32, u32) = (5, 12);

/// Controllers without which the limits of containers have no effect.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// Returns the required cgroup controllers that no mounted hierarchy has.
pub fn missing_controllers() -> io::Result<Vec<&'static str>> {
    let hierarchies = Layout::detect()?.hierarchies;
    let mut available: Vec<String> = hierarchies.iter().flat_map(|one| one.controllers.clone()).collect();
    for unified in hierarchies.iter().filter(|hierarchy| hierarchy.is_v2()) {
        let listed = std::fs::read_to_string(unified.mount.join("cgroup.controllers"))?;
        available.extend(listed.split_whitespace().map(str::to_owned));
    }
    Ok(CONTROLLERS.into_iter().filter(|wanted| !available.iter().any(|name| name == wanted)).collect())
}

/// Returns an error if the kernel has no overlayfs. The kernel loads the module if necessary.
pub fn check_overlayfs() -> io::Result<()> {
    Ok(fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).map(drop)?)
}

/// Returns the type of the file system of `dir` if it cannot hold the writable layers of containers.
pub fn unsuitable_file_system(dir: &Path) -> io::Result<Option<&'static str>> {
    let kind = rustix::fs::statfs(dir)?.f_type;
    let unsuitable = [(libc::OVERLAYFS_SUPER_MAGIC, "overlayfs"), (libc::NFS_SUPER_MAGIC, "NFS")];
    Ok(unsuitable.into_iter().find(|(magic, _)| *magic == kind).map(|(_, name)| name))
}
