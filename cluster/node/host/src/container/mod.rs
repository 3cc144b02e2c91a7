//! Prepares a container for a local cluster. `cgroups` confines the cluster to the container's cgroups.
//!
//! Invariant: the mounts of a machine never change. A container must ask for this with a variable, which the release's image
//! sets, and must have its own process IDs and no systemd.

mod cgroups;

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rustix::fs::StatVfsMountFlags;
use rustix::mount::{MountPropagationFlags, mount_change};

use super::privilege;

const VARIABLE: &str = "TRIREME_IN_CONTAINER";
/// Inode of the machine's PID namespace (`PROC_PID_INIT_INO`).
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// Returns whether the environment declares a container that exists for the cluster.
pub fn is_declared() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| value == "1")
}

/// Checks the container's privileges, and prepares its mounts and cgroups. Idempotent.
pub fn prepare() -> Result<()> {
    // Added capabilities leave the kernel's settings read-only.
    let flags = rustix::fs::statvfs("/proc/sys").context("read the mount options of /proc/sys")?.f_flag;
    ensure!(
        privilege::check().is_ok() && !flags.contains(StatVfsMountFlags::RDONLY),
        "a cluster needs root in a privileged container: start it with --privileged, and without --user. \
         The command `server` runs the API alone, without privileges"
    );
    let namespace = std::fs::metadata("/proc/self/ns/pid").context("identify the PID namespace")?.ino();
    ensure!(
        namespace != INITIAL_PID_NAMESPACE && !Path::new("/run/systemd/system").exists(),
        "{VARIABLE} needs a container with its own process IDs and without systemd: remove --pid=host, or set {VARIABLE}=0"
    );
    cgroups::confine()?;
    // As systemd does on a machine, for volumes with `mountPropagation`. Mounts that did not propagate to the host still do not.
    mount_change("/", MountPropagationFlags::SHARED | MountPropagationFlags::REC)
        .context("share the mounts of the container")?;
    // Process 1 may be a program that does not reap, such as `sleep`.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).context("become a subreaper")
}
