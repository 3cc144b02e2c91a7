//! Kernel resources of a node, for tests that compare them before and after.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Mounts, control groups, processes and network namespaces of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Traces {
    /// Mount points below the node's data directory.
    pub mounts: Vec<String>,
    /// Control groups, in all hierarchies.
    pub cgroups: BTreeSet<PathBuf>,
    pub processes: BTreeSet<u32>,
    /// Network namespaces of those processes.
    pub networks: BTreeSet<PathBuf>,
}

impl Traces {
    /// Lists the resources of the node with data directory `dir` and parent control group `cgroup`.
    pub fn of(dir: &Path, cgroup: &str) -> Traces {
        let table = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
        let points = table.lines().filter_map(|line| line.split(' ').nth(4));
        let beneath = |point: &&str| Path::new(point).starts_with(dir) && Path::new(point) != dir;
        let mut mounts: Vec<String> = points.filter(beneath).map(str::to_owned).collect();
        mounts.sort();
        let mut cgroups = BTreeSet::new();
        let root = Path::new("/sys/fs/cgroup");
        let hierarchies = std::fs::read_dir(root).expect("cgroups").flatten().map(|entry| entry.path());
        for hierarchy in hierarchies.chain([root.to_owned()]) {
            collect(&hierarchy.join(cgroup), &mut cgroups);
        }
        let members = cgroups.iter().filter_map(|dir| std::fs::read_to_string(dir.join("cgroup.procs")).ok());
        let processes: BTreeSet<u32> = members
            .flat_map(|text| text.lines().filter_map(|l| l.parse().ok()).collect::<Vec<_>>())
            .collect();
        let network = |pid: &u32| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        let networks = processes.iter().filter_map(network).collect();
        Traces { mounts, cgroups, processes, networks }
    }

    /// Number of mounts, control groups, processes and network namespaces.
    pub fn counts(&self) -> [usize; 4] {
        [self.mounts.len(), self.cgroups.len(), self.processes.len(), self.networks.len()]
    }

    /// Simulates a power failure: removes processes, control groups and mounts, keeps files.
    pub fn power_failure(dir: &Path, cgroup: &str) {
        crate::wait::until("all control groups are removed", || {
            let now = Traces::of(dir, cgroup);
            for pid in &now.processes {
                // SAFETY: no memory is passed. The process may have exited already.
                unsafe { libc::kill(*pid as i32, libc::SIGKILL) };
            }
            // Children first. A group is busy until its processes have exited.
            let is_busy = |dir: &&PathBuf| std::fs::remove_dir(dir).is_err();
            crate::wait::check(now, |now| now.cgroups.iter().rev().filter(is_busy).count() == 0)
        });
        for point in Traces::of(dir, cgroup).mounts.iter().rev() {
            let path = std::ffi::CString::new(point.as_str()).expect("a path");
            // SAFETY: the path lives through the call.
            assert_eq!(unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) }, 0, "{point}");
        }
    }
}

fn collect(dir: &Path, into: &mut BTreeSet<PathBuf>) {
    if !dir.is_dir() {
        return;
    }
    into.insert(dir.to_owned());
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect(&entry.path(), into);
        }
    }
}
