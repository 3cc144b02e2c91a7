//! Makes the container's own cgroup the top of each mounted hierarchy.
//!
//! Invariant: all cgroups of pods are below the container's, so its limits apply, and the engine removes them. The change is
//! in the container's mount namespace, and therefore also holds for the commands of `docker exec`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use base::mount_table::{self, Mount};
use rustix::fs::Access;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};

/// Cgroup v2 for the processes outside of pods. The runtime moves the container's other processes there, too.
const LEAF: &str = "host";

pub fn confine() -> Result<()> {
    let table = mount_table::read(mount_table::SELF).context("read the mount table")?;
    let groups = base::system_file::read("/proc/self/cgroup").context("read /proc/self/cgroup")?;
    for (point, own) in own_directories(table, &groups) {
        // A read-only or covered hierarchy gets no cgroups.
        if rustix::fs::access(own.as_ref().unwrap_or(&point).join("cgroup.procs"), Access::WRITE_OK).is_err()
        {
            continue;
        }
        let own = own.with_context(|| {
            format!(
                "{} has cgroups outside of this container: do not mount it from the host, or add --cgroupns=host",
                point.display()
            )
        })?;
        if own != point {
            // The new mount must not propagate to the host.
            mount_change(&point, MountPropagationFlags::PRIVATE)
                .and_then(|()| mount_bind(&own, &point))
                .with_context(|| format!("mount {} at {}", own.display(), point.display()))?;
        }
        // Only cgroups v2 other than the machine's root have this file. They enable no controllers while they have processes.
        if point.join("cgroup.type").exists() {
            let leaf = point.join(LEAF);
            std::fs::create_dir_all(&leaf)
                .and_then(|()| std::fs::write(leaf.join("cgroup.procs"), "0"))
                .with_context(|| format!("move this process to {}", leaf.display()))?;
        }
    }
    Ok(())
}

/// Returns the mount points of cgroups, each with the directory of the container's cgroup, if that can be found.
fn own_directories(table: Vec<Mount>, groups: &str) -> BTreeMap<PathBuf, Option<PathBuf>> {
    let mut found = BTreeMap::new();
    for Mount { root, point, fs_type, fs_options, .. } in table {
        let options = match fs_type.as_str() {
            "cgroup" => fs_options.as_str(),
            "cgroup2" => "",
            _ => continue,
        };
        let below = own_cgroup(groups, options).and_then(|cgroup| cgroup.strip_prefix(&root).ok());
        let own = below.filter(|below| !below.starts_with("..")).map(|below| point.join(below));
        // A later mount covers an earlier one.
        found.insert(point, own);
    }
    found
}

/// Returns the path in `/proc/self/cgroup` for the hierarchy with these mount options, which are empty for cgroup v2.
fn own_cgroup<'a>(groups: &'a str, options: &str) -> Option<&'a Path> {
    let mut entries = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let is_mounted = |name: &str| options.split(',').any(|option| option == name);
    let path = Path::new(entries.find(|(names, _)| names.split(',').all(is_mounted))?.1);
    if options.is_empty() && path.ends_with(LEAF) { path.parent() } else { Some(path) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_cgroup_is_found_with_and_without_a_cgroup_namespace() {
        const V1: &str = "cgroup cgroup rw,cpu,cpuacct";
        const V2: &str = "cgroup2 cgroup2 rw,nsdelegate";
        for (kind, root, groups, expected) in [
            (V2, "/", "0::/", Some("/c")),
            (V2, "/", "0::/host", Some("/c")),
            (V2, "/", "1:cpu:/x\n0::/pods/a:b", Some("/c/pods/a:b")),
            (V2, r"/a\134x2db", r"0::/a\x2db/host", Some("/c")),
            (V2, "/../..", "0::/", None),
            (V2, "/", "0::/../other", None),
            (V1, "/docker/a", "2:cpu,cpuacct:/docker/a", Some("/c")),
            (V1, "/", "0::/y\n3:cpuset:/x\n2:cpu,cpuacct:/docker/a", Some("/c/docker/a")),
        ] {
            let table = format!("1 0 0:1 /covered /c rw - {kind}\n2 1 0:1 {root} /c rw shared:1 - {kind}");
            assert_eq!(
                own_directories(mount_table::parse(table.as_bytes()), groups)[Path::new("/c")],
                expected.map(PathBuf::from),
                "{groups}"
            );
        }
    }
}
