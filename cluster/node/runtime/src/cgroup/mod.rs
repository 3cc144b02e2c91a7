//! Control groups: resource limits, metrics, and killing all processes of a container or pod.
//!
//! Supports three layouts: v2 (one hierarchy), v1 (one per controller), and hybrid (v1 controllers and a v2
//! hierarchy without controllers, which is used for killing). On a machine without cgroups, containers run
//! without limits.
//!
//! A node without root uses only a delegated cgroup v2. It also finds processes by `marks`, and without the memory
//! controller measures them with `process_usage`.

mod counters;
mod devices;
mod files;
mod layout;
mod limits;
mod marks;
mod process_usage;
#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use devices::Rule as DeviceRule;
pub use layout::{Hierarchy, Layout, Mode};
pub use process_usage::CpuTotal;

use crate::sys::id_map::is_rootless_node;
use crate::sys::write_control;
use marks::Mark;

/// Timeout for killed processes to exit, for callers that can wait: a process may be blocked in an unreachable
/// network file system, for example.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a cgroup may stay busy after its last process has left the list of processes.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// A cgroup: the same path in every hierarchy.
#[derive(Debug, Clone)]
pub struct Group<'a> {
    layout: &'a Layout,
    path: PathBuf,
    level: Level,
}

/// Place of a cgroup in the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    /// One pod, or a parent of pods.
    Pods,
    Container,
}

impl<'a> Group<'a> {
    /// Refers to the cgroup at `path`, relative to the roots of the hierarchies, without creating it.
    pub fn new(layout: &'a Layout, path: impl Into<PathBuf>) -> Group<'a> {
        let path: PathBuf = path.into();
        Group {
            layout,
            path: path.strip_prefix("/").map(Path::to_path_buf).unwrap_or(path),
            level: Level::Pods,
        }
    }

    /// Refers to the cgroup of a container.
    pub fn of_container(layout: &'a Layout, path: impl Into<PathBuf>) -> Group<'a> {
        Group { level: Level::Container, ..Group::new(layout, path) }
    }

    fn dirs(&self) -> impl Iterator<Item = (&'a Hierarchy, PathBuf)> + '_ {
        self.layout.hierarchies.iter().map(|h| (h, h.mount.join(&self.path)))
    }

    /// Returns its mark on a node without root. That includes one with cgroups, which its next agent may not get.
    fn mark(&self) -> Option<Mark> {
        is_rootless_node().then(|| Mark::of_cgroup(&self.path))
    }

    /// Creates the cgroup and its parents. In v2, its controllers are those that the parents delegate.
    pub fn create(&self) -> io::Result<()> {
        for (hierarchy, dir) in self.dirs() {
            if hierarchy.is_v2() && self.layout.mode == Mode::V2 && !dir.is_dir() {
                layout::delegate_to(hierarchy, &self.path)?;
            }
            std::fs::create_dir_all(&dir).map_err(|e| annotate(e, &dir))?;
            if hierarchy.has_v1("cpuset") {
                layout::inherit_cpuset(hierarchy, &self.path).map_err(|e| annotate(e, &dir))?;
            }
        }
        Ok(())
    }

    /// Allows its processes to open only the default devices and these. Uses both cgroup versions where it can, because
    /// a process with CAP_SYS_ADMIN can edit the list of cgroup v1. Fails if neither enforces the list.
    pub fn restrict_devices(&self, more: &[DeviceRule]) -> io::Result<()> {
        let rules = devices::with_defaults(more);
        let reason = "neither cgroup2 nor the devices controller of cgroup v1 is mounted";
        let mut result = Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        for (hierarchy, dir) in self.dirs().filter(|(h, _)| h.is_v2() || h.has_v1("devices")) {
            let allow = if hierarchy.is_v2() { devices::allow_v2 } else { devices::allow_v1 };
            let allowed = allow(&dir, &rules).map_err(|e| annotate(e, &dir));
            result = result.or(allowed);
        }
        result
    }

    /// Opens the cgroup v2 directory for `CLONE_INTO_CGROUP`; `None` without cgroup v2.
    pub fn open_v2_dir(&self) -> io::Result<Option<OwnedFd>> {
        let unified = self.dirs().find(|(hierarchy, _)| hierarchy.is_v2());
        unified.map(|(_, dir)| Ok(std::fs::File::open(dir)?.into())).transpose()
    }

    /// Moves the calling process, which must have a single thread, into the cgroup. `in_v2` is set if it is in
    /// the cgroup v2 hierarchy already (`CLONE_INTO_CGROUP`); it then only enters the v1 hierarchies.
    pub fn enter(&self, in_v2: bool) -> io::Result<()> {
        self.mark().map_or(Ok(()), |mark| mark.set_for_pod())?;
        self.enter_hierarchies(in_v2)
    }

    /// Moves the calling process, which must have a single thread and belongs to no pod, into the cgroup.
    pub fn enter_as_shim(&self) -> io::Result<()> {
        self.mark().map_or(Ok(()), |mark| mark.set_for_node())?;
        self.enter_hierarchies(false)
    }

    fn enter_hierarchies(&self, in_v2: bool) -> io::Result<()> {
        for (hierarchy, dir) in self.dirs().filter(|(hierarchy, _)| !(in_v2 && hierarchy.is_v2())) {
            // Moving a single thread is immediate. To move a whole process, the kernel first blocks all forks
            // of the machine, which takes 10 ms; cgroup v2 supports only that.
            let file = dir.join(if hierarchy.is_v2() { "cgroup.procs" } else { "tasks" });
            write_control(&file, "0").map_err(|e| annotate(e, &file))?;
        }
        Ok(())
    }

    /// Returns whether its usage is the sum over its current processes.
    pub fn lacks_accounting(&self) -> bool {
        is_rootless_node() && !self.dirs().any(|(_, dir)| dir.join("memory.current").exists())
    }

    /// Returns its processes for a measurement. Unlike [`Self::processes`], it relies on one hierarchy.
    pub fn members(&self) -> Vec<i32> {
        self.with_members(self.marked_processes(), 1)
    }

    /// Returns all processes of the cgroup and its descendants.
    pub fn processes(&self) -> Vec<i32> {
        self.with_members(self.marked_processes(), usize::MAX)
    }

    /// Adds the processes that the first `hierarchies` list.
    fn with_members(&self, mut found: Vec<i32>, hierarchies: usize) -> Vec<i32> {
        for (_, dir) in self.dirs().take(hierarchies) {
            collect_processes(&dir, &mut found);
        }
        found.sort_unstable();
        found.dedup();
        found
    }

    fn marked_processes(&self) -> Vec<i32> {
        self.mark().iter().flat_map(Mark::processes).filter(|pid| process_usage::is_alive(*pid)).collect()
    }

    /// Sends SIGKILL to all its processes, without waiting for their exit.
    pub fn kill(&self) {
        self.mark().iter().for_each(Mark::kill);
        let by_kernel =
            self.dirs().any(|(h, dir)| h.is_v2() && write_control(&dir.join("cgroup.kill"), "1").is_ok());
        if !by_kernel || self.layout.mode != Mode::V2 {
            self.with_members(Vec::new(), usize::MAX).into_iter().for_each(kill_process);
        }
        self.dirs().filter(|(h, _)| h.has_v1("freezer")).for_each(|(_, dir)| thaw(&dir));
    }

    /// Kills all processes, also those that enter meanwhile, and removes the cgroup with its descendants. Fails
    /// if processes are left after the timeout.
    pub fn destroy(&self, timeout: Duration) -> io::Result<()> {
        if self.marked_processes().is_empty()
            && self.dirs().all(|(_, dir)| is_removed(std::fs::remove_dir(dir)))
        {
            // The common case: all processes have exited.
            return Ok(());
        }
        let deadline = Instant::now() + timeout;
        retry_while_busy(deadline + BUSY_TIMEOUT, || {
            self.kill_and_wait(deadline)?;
            self.remove_dirs()
        })
    }

    fn kill_and_wait(&self, deadline: Instant) -> io::Result<()> {
        loop {
            self.kill();
            let processes = self.processes();
            if processes.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let message = format!("processes {processes:?} have not exited after SIGKILL");
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            wait_for_exit(processes[0], Duration::from_millis(20));
        }
    }

    /// Removes the cgroup and its descendants, which must have no processes.
    pub fn remove(&self) -> io::Result<()> {
        retry_while_busy(Instant::now() + BUSY_TIMEOUT, || self.remove_dirs())
    }

    fn remove_dirs(&self) -> io::Result<()> {
        let mut result = Ok(());
        for (_, dir) in self.dirs() {
            if let Err(e) = remove_tree(&dir) {
                result = Err(annotate(e, &dir));
            }
        }
        result
    }
}

/// Thaws a cgroup v1 and its descendants, such as paused containers of Docker in Docker. Frozen processes do not exit.
fn thaw(dir: &Path) {
    // The cgroup may have been removed.
    let _gone = write_control(&dir.join("freezer.state"), "THAWED");
    child_dirs(dir).iter().for_each(|child| thaw(child));
}

fn is_removed(removed: io::Result<()>) -> bool {
    match removed {
        Err(e) => e.kind() == io::ErrorKind::NotFound,
        Ok(()) => true,
    }
}

fn annotate(error: io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Kills a process by its PID, which was read from a cgroup file a moment ago.
fn kill_process(pid: i32) {
    if let Some(pid) = rustix::process::Pid::from_raw(pid) {
        // It may have exited by itself.
        let _gone = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
}

/// Waits until a process has exited, at most for `limit`.
fn wait_for_exit(pid: i32, limit: Duration) {
    let Some(pid) = rustix::process::Pid::from_raw(pid) else { return };
    let Ok(fd) = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()) else { return };
    let timeout = rustix::time::Timespec { tv_sec: 0, tv_nsec: limit.as_nanos() as _ };
    let mut fds = [rustix::event::PollFd::new(&fd, rustix::event::PollFlags::IN)];
    // Exit, signal or timeout: the caller checks again in every case.
    let _any = rustix::event::poll(&mut fds, Some(&timeout));
}

fn collect_processes(dir: &Path, into: &mut Vec<i32>) {
    if let Ok(text) = std::fs::read_to_string(dir.join("cgroup.procs")) {
        into.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
    }
    for child in child_dirs(dir) {
        collect_processes(&child, into);
    }
}

fn child_dirs(dir: &Path) -> Vec<PathBuf> {
    // Each subdirectory adds a link. A listing would take much longer.
    if rustix::fs::stat(dir).is_ok_and(|stat| stat.st_nlink == 2) {
        return Vec::new();
    }
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let is_dir = |entry: &std::fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    entries.flatten().filter(is_dir).map(|entry| entry.path()).collect()
}

/// Removes directories from the leaves up.
fn remove_tree(dir: &Path) -> io::Result<()> {
    for child in child_dirs(dir) {
        remove_tree(&child)?;
    }
    match std::fs::remove_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Repeats a removal until the deadline while it fails with EBUSY: a process is exiting, or has just entered.
fn retry_while_busy(deadline: Instant, remove: impl Fn() -> io::Result<()>) -> io::Result<()> {
    loop {
        match remove() {
            Err(e) if e.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(1));
            }
            other => return other,
        }
    }
}
