//! Membership of processes on a node without root, which may have no cgroups.
//!
//! A process carries a hash of its cgroup's path, its mark, in a process limit that Linux ignores. The limit survives
//! `fork`, `execve`, new namespaces, a change of user and the death of the shim. No record on disk can become stale.
//!
//! Invariant: a signal reaches only a process whose mark was read after its pidfd was opened.
//!
//! A mark names a cgroup and its parent. `RLIMIT_LOCKS` thus identifies container and pod, and `RLIMIT_RSS`, which
//! containers inherit from the shims, the node. A process that lowers `RLIMIT_LOCKS` leaves its container's accounts, and
//! ends only with its PID namespace or with a purge.

use std::collections::HashSet;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::process::{Pid, PidfdFlags, Resource, Rlimit, Signal};
use sha2::{Digest, Sha256};

/// Set in all marks, so that they differ from real limits, and are huge for programs that read them.
const FLAG: u64 = 1 << 62;
/// The bits of a mark that tell the children of a cgroup apart. The 36 bits above them identify that parent.
const CHILD_BITS: u64 = (1 << 26) - 1;
/// Maximum number of searches for processes that were forked during a kill.
const MAX_KILL_ROUNDS: usize = 100;

/// Selects the processes of a cgroup and of its children.
pub struct Mark {
    own: u64,
    /// The marks of its children, without `CHILD_BITS`.
    children: u64,
}

impl Mark {
    pub fn of_cgroup(path: &Path) -> Mark {
        let parent = hash(path.parent().unwrap_or(path));
        let own = hash(path);
        Mark { own: (parent & !CHILD_BITS) | (own & CHILD_BITS), children: own & !CHILD_BITS }
    }

    /// Marks this process as one of a pod. The hard limit keeps programs such as `su` from resetting the mark.
    pub fn set_for_pod(&self) -> io::Result<()> {
        self.set(Resource::Locks, Some(self.own))
    }

    /// Marks this process as one of the node. The hard limit stays, because scripts run `ulimit -m unlimited`.
    pub fn set_for_node(&self) -> io::Result<()> {
        self.set(Resource::Rss, None)
    }

    fn set(&self, resource: Resource, maximum: Option<u64>) -> io::Result<()> {
        rustix::process::setrlimit(resource, Rlimit { current: Some(self.own), maximum }).map_err(|error| {
            io::Error::other(format!(
                "a node without root needs `ulimit -Hm` and `ulimit -Hx` to be unlimited: {error}"
            ))
        })
    }

    /// Returns the processes, including zombies.
    pub fn processes(&self) -> Vec<i32> {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        pids.filter(|pid| self.selects(*pid)).collect()
    }

    /// Sends SIGKILL to the processes. Waits neither for them nor for a disk.
    pub fn kill(&self) {
        let mut killed = HashSet::new();
        for _ in 0..MAX_KILL_ROUNDS {
            let mut found = self.processes();
            found.retain(|pid| killed.insert(*pid));
            if found.is_empty() {
                return;
            }
            found.into_iter().for_each(|pid| self.kill_process(pid));
        }
    }

    fn kill_process(&self, pid: i32) {
        if let Some(process) = Pid::from_raw(pid)
            && let Ok(process) = rustix::process::pidfd_open(process, PidfdFlags::empty())
            && self.selects(pid)
        {
            // It may have exited by itself.
            let _gone = rustix::process::pidfd_send_signal(&process, Signal::KILL);
        }
    }

    fn selects(&self, pid: i32) -> bool {
        [libc::RLIMIT_LOCKS, libc::RLIMIT_RSS].into_iter().any(|resource| {
            let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
            // SAFETY: the structure lives through the call, which fails for processes of other users of the machine.
            let is_read = unsafe { libc::prlimit(pid, resource, std::ptr::null(), &raw mut limit) } == 0;
            is_read && self.includes(limit.rlim_cur)
        })
    }

    fn includes(&self, mark: u64) -> bool {
        mark == self.own || (mark & !CHILD_BITS) == self.children
    }
}

/// Running processes carry the result, so all releases must compute the same one.
fn hash(path: &Path) -> u64 {
    let mut hash = Sha256::new();
    for part in path {
        hash.update(b"/");
        hash.update(part.as_bytes());
    }
    let number = hash.finalize().iter().take(8).fold(0u64, |number, byte| (number << 8) | u64::from(*byte));
    FLAG | (number >> 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_selects_a_cgroup_and_its_children() {
        let mark = |path: &str| Mark::of_cgroup(Path::new(path));
        let container = mark("node/pod/a").own;
        let selected = ["node/pod/a", "node//pod/", "node/pod/b", "node/other", "other/pod"];
        assert_eq!(selected.map(|path| mark(path).includes(container)), [true, true, false, false, false]);
        assert!(!mark("node").includes(0) && !mark("node").includes(libc::RLIM_INFINITY));
    }
}
