//! Masked and read-only paths of a container.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{Mode, OFlags};

use crate::container::mount::{PATH_FLAGS, attach, clone_tree, new_labelled_mount};
use crate::container::{Failure, Launch, Step};
use crate::sys::{self, ATTR_RDONLY, MountAttr};

/// Paths masked by default, because they reveal information about the machine or its hardware.
const MASKED: &[&str] = &[
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
/// Paths read-only by default, because writing to them changes the machine.
const READONLY: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Returns the default masked paths. They include thermal data of the CPUs, a side channel to the
/// computations of others.
pub fn default_masked() -> &'static [PathBuf] {
    static PATHS: OnceLock<Vec<PathBuf>> = OnceLock::new();
    PATHS.get_or_init(|| {
        let cpus = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
        let thermal = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
        MASKED.iter().map(PathBuf::from).chain(thermal).collect()
    })
}

/// Returns the default read-only paths.
pub fn default_readonly() -> Vec<PathBuf> {
    READONLY.iter().map(PathBuf::from).collect()
}

/// Masks paths and makes paths read-only, from inside the container's root. `null` is the container's own
/// `/dev/null`, opened when it was created: its name could refer to another file by now.
pub fn restrict(launch: &Launch, null: &OwnedFd) -> Result<(), Failure> {
    let root = rustix::fs::open("/", PATH_FLAGS | OFlags::DIRECTORY, Mode::empty()).step("open /")?;
    for path in &launch.readonly_paths {
        read_only(&root, path).step(format_args!("make {} read-only", path.display()))?;
    }
    let mut empty = None;
    for path in &launch.masked_paths {
        mask(&root, path, null, &mut empty, launch.file_label())
            .step(format_args!("mask {}", path.display()))?;
    }
    if launch.read_only_root {
        let attr = MountAttr { set: ATTR_RDONLY, ..MountAttr::default() };
        sys::mount_setattr(sys::CWD, c"/", false, attr).step("make the root read-only")?;
    }
    Ok(())
}

fn open_existing(root: &OwnedFd, path: &Path) -> io::Result<Option<OwnedFd>> {
    match sys::open_in_root(root, path, OFlags::PATH) {
        Ok(fd) => Ok(Some(fd)),
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => Ok(None),
        Err(e) => Err(e),
    }
}

fn read_only(root: &OwnedFd, path: &Path) -> io::Result<()> {
    let Some(target) = open_existing(root, path)? else { return Ok(()) };
    let tree = clone_tree(&target, "")?;
    sys::mount_setattr(&tree, c"", true, MountAttr { set: ATTR_RDONLY, ..MountAttr::default() })?;
    attach(tree, target)
}

/// Covers a directory with an empty one, and a file with `/dev/null`. All masked directories share one mount.
fn mask(
    root: &OwnedFd,
    path: &Path,
    null: &OwnedFd,
    empty: &mut Option<OwnedFd>,
    label: Option<&str>,
) -> io::Result<()> {
    let Some(target) = open_existing(root, path)? else { return Ok(()) };
    if !sys::is_dir(&target)? {
        return attach(clone_tree(null, "")?, target);
    }
    if let Some(first) = empty {
        return attach(clone_tree(&*first, "")?, target);
    }
    let tmpfs = new_labelled_mount("tmpfs", &[("nr_inodes", Some("2"))], ATTR_RDONLY, label)?;
    attach(&tmpfs, target)?;
    *empty = Some(tmpfs);
    Ok(())
}
