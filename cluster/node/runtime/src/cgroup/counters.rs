//! Detailed metrics of a cgroup from cgroup v1 and v2, for monitoring.

use std::path::{Path, PathBuf};

use super::stats::{entry, number, text};
use super::{Group, Hierarchy, Level};
use crate::status::{Counters, DeviceIo, Stall};

/// The kernel reports "no limit" as the largest number of whole pages; values from here on are treated so.
const NO_LIMIT: u64 = 1 << 62;

impl Group<'_> {
    /// Reads all counters; those that this machine does not have are 0.
    pub fn counters(&self) -> Counters {
        let mut counters = Counters { cgroup: Path::new("/").join(&self.path), ..Counters::default() };
        let dirs: Vec<(&Hierarchy, PathBuf)> = self.dirs().collect();
        // When processes exit, their cgroup is first empty and then removed.
        counters.stats = self.stats().unwrap_or_default();
        for (hierarchy, dir) in &dirs {
            if hierarchy.is_v2() {
                read_v2(dir, self.level, &mut counters);
            } else {
                read_v1(hierarchy, dir, &mut counters);
            }
        }
        counters.oom_kills = self.oom_kills();
        counters.processes = self.processes().len() as u64;
        counters
    }
}

fn limit(path: &Path) -> Option<u64> {
    text(path).trim().parse().ok().filter(|limit| *limit < NO_LIMIT)
}

fn read_v1(hierarchy: &Hierarchy, dir: &Path, c: &mut Counters) {
    if hierarchy.has_v1("cpuacct") {
        c.cpu_user_ns = number(&dir.join("cpuacct.usage_user"));
        c.cpu_system_ns = number(&dir.join("cpuacct.usage_sys"));
    }
    if hierarchy.has_v1("cpu") {
        let table = text(&dir.join("cpu.stat"));
        c.cpu_periods = entry(&table, "nr_periods");
        c.cpu_throttled_periods = entry(&table, "nr_throttled");
        c.cpu_throttled_ns = entry(&table, "throttled_time");
        c.cpu_shares = number(&dir.join("cpu.shares"));
        c.cpu_period_us = number(&dir.join("cpu.cfs_period_us"));
        // -1 means no quota.
        c.cpu_quota_us = text(&dir.join("cpu.cfs_quota_us")).trim().parse().ok();
    }
    if hierarchy.has_v1("memory") {
        let table = text(&dir.join("memory.stat"));
        c.memory_cache = entry(&table, "total_cache");
        c.memory_mapped_file = entry(&table, "total_mapped_file");
        c.memory_swap = entry(&table, "total_swap");
        c.memory_active_file = entry(&table, "total_active_file");
        c.memory_inactive_file = entry(&table, "total_inactive_file");
        c.memory_kernel = number(&dir.join("memory.kmem.usage_in_bytes"));
        c.memory_max_usage = number(&dir.join("memory.max_usage_in_bytes"));
        c.memory_failures = number(&dir.join("memory.failcnt"));
        c.memory_limit = limit(&dir.join("memory.limit_in_bytes"));
    }
    if hierarchy.has_v1("pids") {
        c.pids_limit = limit(&dir.join("pids.max"));
    }
}

/// Reads cgroup v2. In a hybrid layout, most of these files do not exist; their counters are then left
/// unchanged.
fn read_v2(dir: &Path, level: Level, c: &mut Counters) {
    if dir.join("cpu.max").exists() {
        let table = text(&dir.join("cpu.stat"));
        c.cpu_user_ns = entry(&table, "user_usec") * 1000;
        c.cpu_system_ns = entry(&table, "system_usec") * 1000;
        c.cpu_periods = entry(&table, "nr_periods");
        c.cpu_throttled_periods = entry(&table, "nr_throttled");
        c.cpu_throttled_ns = entry(&table, "throttled_usec") * 1000;
        let max = text(&dir.join("cpu.max"));
        let (quota, period) = max.trim().split_once(' ').unwrap_or_default();
        c.cpu_quota_us = quota.parse().ok();
        c.cpu_period_us = period.parse().unwrap_or(0);
        c.cpu_shares = level.shares(number(&dir.join("cpu.weight")));
    }
    if dir.join("memory.current").exists() {
        let table = text(&dir.join("memory.stat"));
        c.memory_cache = entry(&table, "file");
        c.memory_mapped_file = entry(&table, "file_mapped");
        c.memory_active_file = entry(&table, "active_file");
        c.memory_inactive_file = entry(&table, "inactive_file");
        c.memory_kernel = entry(&table, "kernel");
        c.memory_swap = number(&dir.join("memory.swap.current"));
        c.memory_max_usage = number(&dir.join("memory.peak"));
        c.memory_failures = entry(&text(&dir.join("memory.events")), "max");
        c.memory_limit = limit(&dir.join("memory.max"));
    }
    if dir.join("pids.max").exists() {
        c.pids_limit = limit(&dir.join("pids.max"));
    }
    c.io.extend(text(&dir.join("io.stat")).lines().filter_map(device));
    for (resource, into) in
        [("cpu", &mut c.cpu_stall), ("memory", &mut c.memory_stall), ("io", &mut c.io_stall)]
    {
        *into = Stall::parse(&text(&dir.join(format!("{resource}.pressure"))));
    }
}

/// Parses a line of `io.stat`: `8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=0 dios=0`
fn device(line: &str) -> Option<DeviceIo> {
    let (device, rest) = line.split_once(' ')?;
    let (major, minor) = device.split_once(':')?;
    let value = |name: &str| -> u64 {
        let of = |pair: &str| pair.strip_prefix(name)?.strip_prefix('=')?.parse().ok();
        rest.split(' ').find_map(of).unwrap_or(0)
    };
    Some(DeviceIo {
        major: major.parse().ok()?,
        minor: minor.parse().ok()?,
        read_bytes: value("rbytes"),
        written_bytes: value("wbytes"),
        reads: value("rios"),
        writes: value("wios"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(list: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("tempdir");
        for (name, text) in list {
            std::fs::write(dir.path().join(name), text).expect("write");
        }
        dir
    }

    #[test]
    fn counters_of_both_cgroup_versions_are_read() {
        let v1 = files(&[
            ("cpuacct.usage_user", "7\n"),
            ("cpu.stat", "nr_periods 10\nnr_throttled 3\nthrottled_time 99\n"),
            ("cpu.cfs_quota_us", "50000\n"),
            ("cpu.cfs_period_us", "100000\n"),
            ("memory.stat", "cache 1\ntotal_cache 5\ntotal_swap 2\n"),
            ("memory.limit_in_bytes", "9223372036854771712\n"),
        ]);
        let all = ["cpu", "cpuacct", "memory"].map(str::to_owned).to_vec();
        let hierarchy = Hierarchy { mount: PathBuf::new(), controllers: all };
        let mut one = Counters::default();
        read_v1(&hierarchy, v1.path(), &mut one);
        assert_eq!((one.cpu_user_ns, one.cpu_throttled_periods, one.cpu_quota_us), (7, 3, Some(50_000)));
        assert_eq!((one.memory_cache, one.memory_swap, one.memory_limit), (5, 2, None));

        let v2 = files(&[
            ("cpu.stat", "usage_usec 9\nuser_usec 4\nthrottled_usec 2\n"),
            ("cpu.max", "max 100000\n"),
            ("cpu.weight", "100\n"),
            ("memory.current", "1\n"),
            ("memory.max", "4096\n"),
            ("memory.events", "low 0\nhigh 0\nmax 6\noom 0\n"),
            ("io.stat", "8:16 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=0 dios=0\n"),
            ("memory.pressure", "some avg10=1.25 avg60=0.29 avg300=0.00 total=12\nfull avg10=0.00 total=5\n"),
        ]);
        let mut two = Counters::default();
        read_v2(v2.path(), Level::Container, &mut two);
        assert_eq!((two.cpu_user_ns, two.cpu_throttled_ns, two.cpu_quota_us), (4000, 2000, None));
        assert_eq!((two.memory_limit, two.memory_failures, two.cpu_shares), (Some(4096), 6, 1024));
        assert_eq!((two.io[0].minor, two.io[0].written_bytes, two.io[0].writes), (16, 2, 4));
        let Stall { some, full } = two.memory_stall.expect("memory pressure");
        assert_eq!((some.total_us, some.averages, full.total_us, two.cpu_stall), (12, [125, 29, 0], 5, None));
    }
}
