//! Kills and removes everything that a root has started, with or without an agent.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::mount_table;
use rustix::process::Pid;

use crate::cgroup::{Group, KILL_TIMEOUT, Layout};
use crate::error::RuntimeError;
use crate::sys::id_map::is_rootless_node;
use crate::trash;
use crate::wire::{self, ShimSpec, ShimState};

/// Maximum number of attempts to remove a directory while another process writes to it.
const MAX_REMOVE_ATTEMPTS: u32 = 100;

/// Kills all shims and containers and removes their cgroups, mounts and directories. Images are kept.
pub fn purge(root: &Path, cgroup_parent: &str) -> Result<(), RuntimeError> {
    if cgroup_parent.split('/').all(|part| part.is_empty() || part == ".") || cgroup_parent.contains("..") {
        let reason = format!("{cgroup_parent:?} is not the path of a cgroup below the root");
        return Err(RuntimeError::Invalid { field: "cgroup_parent", reason });
    }
    let sandboxes = root.join("sandboxes");
    let dirs = list_dir(&sandboxes)?;
    dirs.iter().for_each(|dir| kill_shim(dir));
    let layout = Layout::detect().map_err(RuntimeError::io(Path::new(mount_table::SELF)))?;
    if is_rootless_node() {
        // A process can reset the mark of its node, but not that of its pod.
        let specs = dirs.iter().filter_map(|dir| std::fs::read(dir.join(wire::SPEC)).ok());
        for spec in specs.filter_map(|bytes| serde_json::from_slice::<ShimSpec>(&bytes).ok()) {
            // The directory may be a copy of that of another node.
            let spec = ShimSpec { cgroup_parent: cgroup_parent.to_owned(), ..spec };
            Group::new(&layout, spec.cgroup()).kill();
        }
    }
    let group = Group::new(&layout, cgroup_parent);
    group
        .destroy(KILL_TIMEOUT)
        .map_err(|source| RuntimeError::Cgroup { path: cgroup_parent.into(), source })?;
    unmount_below(root)?;
    remove_dir(&sandboxes)?;
    remove_dir(&root.join(trash::DIR))?;
    remove_dir(&root.join("containers"))
}

/// Removes a directory. A running agent records the exit of its shims in these directories, so that the
/// removal may have to be repeated.
fn remove_dir(dir: &Path) -> Result<(), RuntimeError> {
    let mut attempts = 0..MAX_REMOVE_ATTEMPTS;
    loop {
        match crate::tree::remove_tree(dir) {
            Ok(()) => return Ok(()),
            Err(e) if e.kind() == io::ErrorKind::DirectoryNotEmpty && attempts.next().is_some() => {}
            Err(e) => return Err(RuntimeError::io(dir)(e)),
        }
    }
}

/// Returns the entries of `dir`; empty if it does not exist.
pub fn list_dir(dir: &Path) -> Result<Vec<PathBuf>, RuntimeError> {
    match std::fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(RuntimeError::io(dir)(e)),
        Ok(entries) => entries.map(|e| e.map(|e| e.path()).map_err(RuntimeError::io(dir))).collect(),
    }
}

/// Kills the shim of a sandbox directory, and with it its containers.
pub fn kill_shim(dir: &Path) {
    let state: Option<ShimState> =
        std::fs::read(dir.join(wire::STATE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let pid = state.and_then(|state| Pid::from_raw(state.shim_pid as i32));
    let Some(fd) = pid.and_then(|pid| open_shim(pid, dir)) else { return };
    // It may exit by itself at this moment, which is the goal.
    let _gone = rustix::process::pidfd_send_signal(&fd, rustix::process::Signal::KILL);
    let mut fds = [rustix::event::PollFd::new(&fd, rustix::event::PollFlags::IN)];
    let limit = rustix::time::Timespec { tv_sec: 5, tv_nsec: 0 };
    let _ended = rustix::event::poll(&mut fds, Some(&limit));
}

/// Returns the pidfd of a process if its working directory is the sandbox directory `dir`, as for a shim.
pub fn open_shim(pid: Pid, dir: &Path) -> Option<OwnedFd> {
    let fd = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).ok()?;
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    if identity(Path::new(&format!("/proc/{}/cwd", pid.as_raw_nonzero())))? != identity(dir)? {
        return None;
    }
    Some(fd)
}

/// Unmounts everything below the root. This runtime mounts nothing there, but volumes of the agent may be
/// mounted.
pub fn unmount_below(root: &Path) -> Result<(), RuntimeError> {
    let table = Path::new(mount_table::SELF);
    let mounts = mount_table::read(table).map_err(RuntimeError::io(table))?;
    let mount_points = mounts.into_iter().map(|mount| mount.point);
    let mut mount_points: Vec<PathBuf> = mount_points.filter(|p| p.starts_with(root) && p != root).collect();
    mount_points.sort_by_key(|p| std::cmp::Reverse(p.components().count()));
    for mount_point in mount_points {
        rustix::mount::unmount(&mount_point, rustix::mount::UnmountFlags::DETACH)
            .map_err(|e| RuntimeError::io(&mount_point)(e.into()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_cgroup_is_not_purged() {
        for parent in ["", "/", "/./", "a/../.."] {
            assert!(matches!(purge(Path::new("/nowhere"), parent), Err(RuntimeError::Invalid { .. })));
        }
    }
}
