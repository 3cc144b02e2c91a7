//! Detects the cgroup hierarchies of this machine in the mount table.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use base::mount_table::{self, Mount};

use crate::sys::id_map::IdMap;
use crate::sys::write_control;

/// Controllers of cgroup v2 used by this runtime; the others are not touched.
const USED: [&str; 7] = ["cpu", "cpuacct", "memory", "pids", "cpuset", "hugetlb", "io"];
/// Controllers of cgroup v1 that enforce limits. A machine without any of them counts as one with cgroup v2.
const LIMITING_V1: [&str; 5] = ["cpu", "cpuacct", "memory", "pids", "hugetlb"];
/// The other hierarchies of cgroup v1 that containers join. Java, Docker and systemd look for them.
const OTHER_V1: [&str; 10] = [
    "blkio",
    "cpuset",
    "devices",
    "freezer",
    "misc",
    "name=systemd",
    "net_cls",
    "net_prio",
    "perf_event",
    "rdma",
];

/// Cgroup version of this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// One unified hierarchy.
    V2,
    /// One hierarchy per controller.
    V1,
    /// Cgroup v1 controllers, and an additional cgroup v2 hierarchy.
    Hybrid,
    /// No cgroup hierarchy is mounted.
    None,
}

/// A mounted cgroup hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hierarchy {
    /// Mount point.
    pub mount: PathBuf,
    /// Its cgroup v1 controllers, or `name=NAME`; empty for cgroup v2.
    pub controllers: Vec<String>,
}

impl Hierarchy {
    /// Returns whether it is the unified hierarchy (cgroup v2).
    pub fn is_v2(&self) -> bool {
        self.controllers.is_empty()
    }

    /// Returns whether it is a cgroup v1 hierarchy with this controller.
    pub fn has_v1(&self, controller: &str) -> bool {
        self.controllers.iter().any(|c| c == controller)
    }
}

/// Hierarchies in which this runtime creates cgroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// Cgroup version.
    pub mode: Mode,
    /// All hierarchies used.
    pub hierarchies: Vec<Hierarchy>,
}

impl Layout {
    /// Reads the mount table of the calling thread, which may have its own mount namespace.
    pub fn detect() -> io::Result<Layout> {
        let mounts = mount_table::read("/proc/thread-self/mountinfo")?;
        if !IdMap::current().is_rootless() {
            return Ok(Layout::from_mounts(&mounts));
        }
        // A kernel without cgroups lacks this file.
        let own = base::system_file::read("/proc/self/cgroup").unwrap_or_default();
        let is_writable =
            |dir: &Path| rustix::fs::access(dir.join("cgroup.procs"), rustix::fs::Access::WRITE_OK).is_ok();
        Ok(Layout::from_mounts(delegated_mount(&mounts, &own, is_writable)))
    }

    fn from_mounts<'a>(mounts: impl IntoIterator<Item = &'a Mount>) -> Layout {
        let mut hierarchies: Vec<Hierarchy> = Vec::new();
        let mut unified = None;
        for mount in mounts {
            match mount.fs_type.as_str() {
                "cgroup2" if unified.is_none() => unified = Some(mount.point.clone()),
                "cgroup" => {
                    let mut options = mount.options.split(',').chain(mount.fs_options.split(','));
                    let is_usable = !options.any(|option| matches!(option, "ro" | "noprefix"));
                    let is_used = |c: &&str| LIMITING_V1.contains(c) || (is_usable && OTHER_V1.contains(c));
                    let used: BTreeSet<&str> = mount.fs_options.split(',').filter(is_used).collect();
                    let new = used.iter().all(|c| !hierarchies.iter().any(|h| h.has_v1(c)));
                    if !used.is_empty() && new {
                        let controllers = used.into_iter().map(str::to_owned).collect();
                        hierarchies.push(Hierarchy { mount: mount.point.clone(), controllers });
                    }
                }
                _ => {}
            }
        }
        let v1 = hierarchies.iter().any(|h| LIMITING_V1.iter().any(|c| h.has_v1(c)));
        if !v1 {
            hierarchies.clear();
        }
        let mode = match (v1, unified.is_some()) {
            (true, true) => Mode::Hybrid,
            (true, false) => Mode::V1,
            (false, true) => Mode::V2,
            (false, false) => Mode::None,
        };
        hierarchies.extend(unified.map(|mount| Hierarchy { mount, controllers: Vec::new() }));
        Layout { mode, hierarchies }
    }
}

/// Returns the mount of a delegated cgroup v2. This process must be in it, according to its
/// `/proc/self/cgroup` in `own`: only root can move processes in from outside.
fn delegated_mount<'a>(
    mounts: &'a [Mount],
    own: &str,
    is_writable: impl Fn(&Path) -> bool,
) -> Option<&'a Mount> {
    // A later mount covers earlier ones.
    let mount = mounts.iter().rfind(|mount| mount.fs_type == "cgroup2" && is_writable(&mount.point))?;
    let own = Path::new(own.lines().find_map(|line| line.strip_prefix("0::"))?);
    own.strip_prefix(&mount.root).is_ok_and(|below| !below.starts_with("..")).then_some(mount)
}

/// Gives the cgroups down to `path` the CPUs and memory nodes of their parents, unless they have some: a new cpuset of
/// cgroup v1 is empty, and accepts no process.
pub fn inherit_cpuset(hierarchy: &Hierarchy, path: &Path) -> io::Result<()> {
    let mut parent = hierarchy.mount.clone();
    for part in path.components() {
        let dir = parent.join(part);
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if std::fs::read_to_string(dir.join(file))?.trim().is_empty() {
                write_control(&dir.join(file), &std::fs::read_to_string(parent.join(file))?)?;
            }
        }
        parent = dir;
    }
    Ok(())
}

/// Enables the controllers from the root to the parent of `path`, and creates those directories.
pub fn delegate_to(hierarchy: &Hierarchy, path: &Path) -> io::Result<()> {
    let mut dir = hierarchy.mount.clone();
    let mut parts = path.components().peekable();
    while let Some(part) = parts.next() {
        enable_controllers(&dir)?;
        dir.push(part);
        if parts.peek().is_some() {
            match std::fs::create_dir(&dir) {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
                _ => {}
            }
        }
    }
    Ok(())
}

fn enable_controllers(dir: &Path) -> io::Result<()> {
    let available = std::fs::read_to_string(dir.join("cgroup.controllers"))?;
    let control = dir.join("cgroup.subtree_control");
    let enabled = std::fs::read_to_string(&control)?;
    let has = |list: &str, c: &str| list.split_whitespace().any(|x| x == c);
    let missing = USED.iter().filter(|c| has(&available, c) && !has(&enabled, c));
    // Enabled in one write, because the kernel traverses the whole subtree each time.
    let line = missing.map(|controller| format!("+{controller}")).collect::<Vec<_>>().join(" ");
    if line.is_empty() {
        return Ok(());
    }
    match write_control(&control, &line) {
        Err(e) if e.raw_os_error() == Some(libc::EBUSY) => {
            move_processes_to_leaf(dir)?;
            write_control(&control, &line)
        }
        other => other,
    }
}

/// Moves the processes of a cgroup into a child cgroup: only a cgroup without processes can delegate its
/// controllers. Needed when the machine is itself a container.
fn move_processes_to_leaf(dir: &Path) -> io::Result<()> {
    let leaf = dir.join("host");
    match std::fs::create_dir(&leaf) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    for pid in std::fs::read_to_string(dir.join("cgroup.procs"))?.lines() {
        match write_control(&leaf.join("cgroup.procs"), pid) {
            // The process has exited in the meantime.
            Err(e) if e.raw_os_error() == Some(libc::ESRCH) => {}
            other => other?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct
35 31 0:32 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
40 31 0:37 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd
39 31 0:36 / /sys/fs/cgroup/rdma ro,relatime - cgroup cgroup rw,rdma
41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:3 - cgroup2 cgroup2 rw
";

    #[test]
    fn a_delegated_cgroup_is_writable_and_contains_this_process() {
        for (root, own, is_writable, is_used) in [
            ("/", "0::/host", true, true),
            ("/user/a.scope", "1:cpu:/\n0::/user/a.scope", true, true),
            ("/", "0::/host", false, false),
            ("/", "0::/../session.scope", true, false),
            ("/user/a.scope", "0::/user/b.scope", true, false),
        ] {
            let line = format!("50 41 0:38 {root} /sys/fs/cgroup rw - cgroup2 cgroup2 rw");
            let mounts = mount_table::parse(format!("{HYBRID}{line}").as_bytes());
            assert_eq!(
                delegated_mount(&mounts, own, |_| is_writable),
                is_used.then_some(&mounts[mounts.len() - 1]),
                "{own}"
            );
        }
    }

    #[test]
    fn the_mode_is_detected_from_the_mount_table() {
        let detect = |table: &str| Layout::from_mounts(&mount_table::parse(table.as_bytes()));
        let layout = detect(HYBRID);
        assert_eq!(layout.mode, Mode::Hybrid);
        assert_eq!(layout.hierarchies.len(), 4);
        assert!(layout.hierarchies[0].has_v1("cpu") && layout.hierarchies[0].has_v1("cpuacct"));
        assert!(layout.hierarchies[2].has_v1("name=systemd") && layout.hierarchies[3].is_v2());
        let v2 = "30 22 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n";
        assert_eq!(detect(v2).mode, Mode::V2);
        let with_vpn_client = format!("{v2}50 22 0:40 / /opt/net-cls rw - cgroup net_cls rw,net_cls\n");
        assert_eq!(detect(&with_vpn_client), detect(v2));
        assert_eq!(detect("").mode, Mode::None);
    }
}
