//! Limits for the objects that depend on the memory of the machine.

use std::fs;
use std::path::Path;

/// Divisor of the memory that gives the limit of all objects. Their values need not be in memory, but the controllers keep
/// copies of pods and other kinds.
const SHARE_DIVISOR: u64 = 3;
/// Divisor of the memory that gives the size of the objects whose values stay in memory.
const VALUES_DIVISOR: u64 = 8;
/// Minimum limit in bytes: a smaller one would be useless for any cluster.
const MIN_LIMIT: u64 = 256 << 20;

/// Returns the limit for all objects, given `usable` bytes of memory; at most `max`.
pub(crate) fn share(usable: u64, max: u64) -> u64 {
    (usable / SHARE_DIVISOR).max(MIN_LIMIT).min(max)
}

/// Returns the size of the objects whose values stay in memory, given `usable` bytes of it.
pub(crate) fn share_of_values(usable: u64) -> u64 {
    usable / VALUES_DIVISOR
}

/// Returns the memory available to this process in bytes: that of the machine, or less if a cgroup (v1 or v2)
/// limits it. `None` if it is unknown. `root` contains /proc and /sys.
pub(crate) fn usable(root: &Path) -> Option<u64> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let groups = read("proc/self/cgroup");
    let limits = groups.lines().flat_map(|line| limits_of(root, line));
    total(&read("proc/meminfo")).into_iter().chain(limits).min()
}

fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// Returns the limits of a cgroup, given its line in /proc/self/cgroup, and of its ancestors. In a container its
/// own limit may be at the top of the hierarchy, whatever its path is.
fn limits_of(root: &Path, line: &str) -> Vec<u64> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else { return Vec::new() };
    let (top, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        "memory" => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
        _ => return Vec::new(),
    };
    let top = root.join(top);
    let group = top.join(group.trim_start_matches('/'));
    let dirs = group.ancestors().take_while(|dir| dir.starts_with(&top));
    // Without a limit the file contains "max", or a number larger than any machine's memory.
    dirs.filter_map(|dir| fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_limit_applies() {
        let meminfo = ("proc/meminfo", "MemTotal:        1000 kB\nMemFree:          10 kB\n");
        let v2 = ("proc/self/cgroup", "0::/a/b\n");
        let v1 = ("proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/a\n0::/\n");
        type Files<'a> = Vec<(&'a str, &'a str)>;
        let cases: Vec<(&str, Files<'_>, Option<u64>)> = vec![
            ("no information", vec![], None),
            ("no cgroups", vec![meminfo], Some(1_024_000)),
            (
                "v2 without a limit",
                vec![meminfo, v2, ("sys/fs/cgroup/a/b/memory.max", "max\n")],
                Some(1_024_000),
            ),
            ("v2", vec![meminfo, v2, ("sys/fs/cgroup/a/b/memory.max", "5000\n")], Some(5_000)),
            (
                "limit of the parent cgroup",
                vec![meminfo, v2, ("sys/fs/cgroup/a/memory.max", "6000\n")],
                Some(6_000),
            ),
            ("in a container", vec![meminfo, v2, ("sys/fs/cgroup/memory.max", "7000\n")], Some(7_000)),
            (
                "v1",
                vec![meminfo, v1, ("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "8000\n")],
                Some(8_000),
            ),
            (
                "v1 without a limit",
                vec![meminfo, v1, ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n")],
                Some(1_024_000),
            ),
        ];
        for (name, files, expected) in cases {
            let root = tempfile::tempdir().expect("a directory");
            for (path, text) in files {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
                fs::write(path, text).expect("written");
            }
            assert_eq!(usable(root.path()), expected, "{name}");
        }
    }

    #[test]
    fn the_objects_get_a_third_within_bounds() {
        for (usable, expected) in [(0, MIN_LIMIT), (3 << 30, 1 << 30), (u64::MAX, 8 << 30)] {
            assert_eq!(share(usable, 8 << 30), expected, "{usable}");
        }
    }
}
