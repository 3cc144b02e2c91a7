//! Kernel features that containers need.

use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::{fs, io};

use rustix::mount::{FsOpenFlags, fsopen};

use crate::cgroup::{Layout, Mode};
pub use crate::container::apparmor::{check_default as check_apparmor, is_enabled as has_apparmor};
use crate::container::new_mount;
use crate::sys::fd_path;
use crate::sys::id_map::IdMap;
use crate::tree::remove_tree;

/// Oldest kernel with all system calls of this runtime; the newest of them is `mount_setattr`.
pub const MIN_KERNEL: (u32, u32) = (5, 12);

/// Controllers without which the limits of containers have no effect.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// Remedy for [`missing_controllers`].
pub const CONTROLLERS_ADVICE: &str = "Mount /sys/fs/cgroup (OpenRC: `rc-update add cgroups && rc-service cgroups start`). \
    Remove `cgroup_disable=` from the kernel's command line; on a Raspberry Pi, append `cgroup_enable=memory` to the line in \
    /boot/firmware/cmdline.txt, and reboot";

/// Returns the required cgroup controllers that containers cannot get.
pub fn missing_controllers() -> io::Result<Vec<&'static str>> {
    let Layout { mode, hierarchies } = Layout::detect()?;
    let mut available: Vec<String> = hierarchies.iter().flat_map(|one| one.controllers.clone()).collect();
    // In a hybrid layout, the runtime uses only the controllers of cgroup v1.
    if let (Mode::V2, [unified]) = (mode, &hierarchies[..]) {
        let listed = fs::read_to_string(unified.mount.join("cgroup.controllers"))?;
        available.extend(listed.split_whitespace().map(str::to_owned));
    }
    Ok(CONTROLLERS.into_iter().filter(|wanted| !available.iter().any(|name| name == wanted)).collect())
}

/// Remedy for a failure of [`check_overlayfs`].
pub const OVERLAYFS_MODULE_ADVICE: &str = "Run `sudo modprobe overlay`. If that module is missing, reboot after an upgrade of \
    the kernel, or install a kernel with CONFIG_OVERLAY_FS";

/// Returns an error if the kernel has no overlayfs. The kernel loads the module if necessary.
pub fn check_overlayfs() -> io::Result<()> {
    Ok(fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).map(drop)?)
}

/// Remedy for a failure of [`try_overlay`].
pub const OVERLAY_ADVICE: &str =
    "Mount a local disk (ext4, Btrfs, XFS with ftype=1, ZFS 2.2 or later) there, or set dataDir";

/// Tries the writable layer of a container on the file system of `root`, which need not exist yet. The mount is never
/// attached, so that it ends with this call. Blocking.
pub fn try_overlay(root: &Path) -> io::Result<()> {
    let parent = root.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let dir = parent.join(format!(".trireme-overlay-{:x}", rand::random::<u64>()));
    fs::DirBuilder::new().mode(0o700).create(&dir)?;
    let tried = use_overlay(&dir);
    tried.and(remove_tree(&dir))
}

fn use_overlay(dir: &Path) -> io::Result<()> {
    ["l/dir/deleted", "u", "w"].into_iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
    fs::write(dir.join("l/dir/moved"), "")?;
    // The real path may be too long for an option, or contain its separators.
    let opened = fs::File::open(dir)?;
    let [lower, upper, work] = ["l", "u", "w"].map(|name| fd_path(&opened).join(name));
    let mut options =
        vec![("lowerdir", lower.to_str()), ("upperdir", upper.to_str()), ("workdir", work.to_str())];
    if IdMap::current().is_rootless() {
        // Overlayfs would mount without them, but the directories that a layer replaces need one.
        rustix::fs::fsetxattr(&opened, "user.trireme", b"y", rustix::fs::XattrFlags::empty())
            .map_err(|error| io::Error::other(format!("set an extended attribute: {error}")))?;
        options.push(("userxattr", None));
    }
    // Without `volatile`, the end of the mount would wait for all pending writes of the disk.
    options.push(("volatile", None));
    let mount = new_mount("overlay", &options, 0)
        .or_else(|_| new_mount("overlay", &options[..options.len() - 1], 0))
        .map_err(|error| io::Error::new(error.kind(), format!("mount an overlay: {error}")))?;
    let merged = fd_path(&mount).join("dir");
    fs::remove_dir(merged.join("deleted"))?;
    // This leaves a whiteout through a flag of `renameat2`, which some file systems lack.
    fs::rename(merged.join("moved"), fd_path(&mount).join("moved"))
        .map_err(|error| io::Error::new(error.kind(), format!("rename a file in an overlay: {error}")))?;
    // XFS with ftype=0 can be mounted, but lists the whiteouts.
    if fs::read_dir(&merged)?.next().is_some() {
        return Err(io::Error::other("deleted files stay visible in an overlay"));
    }
    Ok(())
}
