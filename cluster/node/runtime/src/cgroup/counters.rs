//! Reads the usage and the metrics of a cgroup, from cgroup v1 and v2.

use std::io;
use std::path::Path;

use super::files::{Files, entry};
use super::{Group, Hierarchy, Level, Mark, process_usage};
use crate::status::{Counters, Detail, DeviceIo, Stall};

/// The kernel reports "no limit" as the largest number of whole pages; values from here on are treated so.
const NO_LIMIT: u64 = 1 << 62;

impl Group<'_> {
    /// Reads the counters; those that this machine does not have are 0. Fails if the cgroup does not exist.
    pub fn counters(&self, detail: Detail) -> io::Result<Counters> {
        let mut counters = Counters { cgroup: Path::new("/").join(&self.path), ..Counters::default() };
        let has_counters = |hierarchy: &Hierarchy| {
            hierarchy.is_v2()
                || ["cpuacct", "cpu", "memory", "pids"].iter().any(|name| hierarchy.has_v1(name))
        };
        let mut is_found = false;
        for (hierarchy, dir) in self.dirs().filter(|(hierarchy, _)| has_counters(hierarchy)) {
            let Some(files) = Files::open(&dir) else { continue };
            is_found = true;
            if hierarchy.is_v2() {
                read_v2(&files, self.level, detail, &mut counters);
            } else {
                read_v1(hierarchy, &files, detail, &mut counters);
            }
        }
        if self.lacks_accounting() {
            counters.stats = process_usage::read(&Mark::of_cgroup(&self.path).processes())?;
        } else if !is_found {
            return Err(io::ErrorKind::NotFound.into());
        }
        if detail == Detail::All {
            counters.processes = self.members().len() as u64;
        }
        Ok(counters)
    }

    /// Returns its bytes of memory without the page cache; 0 without the memory controller.
    pub fn memory_without_cache(&self) -> u64 {
        let used = |files: Files| {
            let table = files.text("memory.stat");
            let without = |usage: &str, lists: [&str; 2]| {
                files.number(usage).saturating_sub(lists.iter().map(|list| entry(&table, list)).sum())
            };
            let v2 = without("memory.current", ["active_file", "inactive_file"]);
            v2.max(without("memory.usage_in_bytes", ["total_active_file", "total_inactive_file"]))
        };
        self.memory_files().map(used).max().unwrap_or(0)
    }

    /// Returns how many of its processes the OOM killer has killed.
    pub fn oom_kills(&self) -> u64 {
        let kills = |files: Files| {
            entry(&files.text("memory.events"), "oom_kill")
                .max(entry(&files.text("memory.oom_control"), "oom_kill"))
        };
        self.memory_files().map(kills).max().unwrap_or(0)
    }

    fn memory_files(&self) -> impl Iterator<Item = Files> + '_ {
        let dirs = self.dirs().filter(|(hierarchy, _)| hierarchy.is_v2() || hierarchy.has_v1("memory"));
        dirs.filter_map(|(_, dir)| Files::open(&dir))
    }
}

fn limit(files: &Files, name: &str) -> Option<u64> {
    files.value(name).filter(|limit| *limit < NO_LIMIT)
}

fn read_v1(hierarchy: &Hierarchy, files: &Files, detail: Detail, c: &mut Counters) {
    if hierarchy.has_v1("cpuacct") {
        c.stats.cpu_ns = files.number("cpuacct.usage");
    }
    if hierarchy.has_v1("memory") {
        let table = files.text("memory.stat");
        c.memory_cache = entry(&table, "total_cache");
        c.memory_mapped_file = entry(&table, "total_mapped_file");
        c.memory_swap = entry(&table, "total_swap");
        c.memory_active_file = entry(&table, "total_active_file");
        c.memory_inactive_file = entry(&table, "total_inactive_file");
        c.stats.memory_usage = files.number("memory.usage_in_bytes");
        c.stats.memory_working_set = c.stats.memory_usage.saturating_sub(c.memory_inactive_file);
        c.stats.memory_rss = entry(&table, "total_rss");
        c.stats.page_faults = entry(&table, "total_pgfault");
        c.stats.major_page_faults = entry(&table, "total_pgmajfault");
        if detail >= Detail::Summary {
            c.memory_limit = limit(files, "memory.limit_in_bytes");
        }
    }
    if hierarchy.has_v1("pids") {
        c.stats.pids = files.number("pids.current");
    }
    if detail < Detail::All {
        return;
    }
    if hierarchy.has_v1("cpuacct") {
        c.cpu_user_ns = files.number("cpuacct.usage_user");
        c.cpu_system_ns = files.number("cpuacct.usage_sys");
    }
    if hierarchy.has_v1("cpu") {
        let table = files.text("cpu.stat");
        c.cpu_periods = entry(&table, "nr_periods");
        c.cpu_throttled_periods = entry(&table, "nr_throttled");
        c.cpu_throttled_ns = entry(&table, "throttled_time");
        c.cpu_shares = files.number("cpu.shares");
        c.cpu_period_us = files.number("cpu.cfs_period_us");
        // -1 means no quota.
        c.cpu_quota_us = files.value("cpu.cfs_quota_us");
    }
    if hierarchy.has_v1("memory") {
        c.memory_kernel = files.number("memory.kmem.usage_in_bytes");
        c.memory_max_usage = files.number("memory.max_usage_in_bytes");
        c.memory_failures = files.number("memory.failcnt");
        c.oom_kills = entry(&files.text("memory.oom_control"), "oom_kill");
    }
    if hierarchy.has_v1("pids") {
        c.pids_limit = limit(files, "pids.max");
    }
}

/// In a hybrid layout, the files of absent controllers do not exist; their counters are left unchanged.
fn read_v2(files: &Files, level: Level, detail: Detail, c: &mut Counters) {
    if let Some(usage) = files.value("memory.current") {
        c.stats.memory_usage = usage;
        read_v2_memory(files, detail, c);
    }
    let cpu = if c.stats.cpu_ns == 0 { files.text("cpu.stat") } else { String::new() };
    c.stats.cpu_ns = c.stats.cpu_ns.max(entry(&cpu, "usage_usec") * 1000);
    c.stats.pids = files.value("pids.current").unwrap_or(c.stats.pids);
    if detail >= Detail::Summary {
        [c.cpu_stall, c.memory_stall, c.io_stall] =
            ["cpu.pressure", "memory.pressure", "io.pressure"].map(|name| Stall::parse(&files.text(name)));
    }
    if detail < Detail::All {
        return;
    }
    if let Some((quota, period)) = files.text("cpu.max").trim().split_once(' ') {
        c.cpu_user_ns = entry(&cpu, "user_usec") * 1000;
        c.cpu_system_ns = entry(&cpu, "system_usec") * 1000;
        c.cpu_periods = entry(&cpu, "nr_periods");
        c.cpu_throttled_periods = entry(&cpu, "nr_throttled");
        c.cpu_throttled_ns = entry(&cpu, "throttled_usec") * 1000;
        c.cpu_quota_us = quota.parse().ok();
        c.cpu_period_us = period.parse().unwrap_or(0);
        c.cpu_shares = level.shares(files.number("cpu.weight"));
    }
    c.pids_limit = limit(files, "pids.max").or(c.pids_limit);
    c.io.extend(files.text("io.stat").lines().filter_map(device));
}

fn read_v2_memory(files: &Files, detail: Detail, c: &mut Counters) {
    let table = files.text("memory.stat");
    c.memory_cache = entry(&table, "file");
    c.memory_mapped_file = entry(&table, "file_mapped");
    c.memory_active_file = entry(&table, "active_file");
    c.memory_inactive_file = entry(&table, "inactive_file");
    c.memory_kernel = entry(&table, "kernel");
    c.stats.memory_working_set = c.stats.memory_usage.saturating_sub(c.memory_inactive_file);
    c.stats.memory_rss = entry(&table, "anon");
    c.stats.page_faults = entry(&table, "pgfault");
    c.stats.major_page_faults = entry(&table, "pgmajfault");
    if detail >= Detail::Summary {
        c.memory_swap = files.number("memory.swap.current");
        c.memory_limit = limit(files, "memory.max");
    }
    if detail == Detail::All {
        let events = files.text("memory.events");
        (c.memory_failures, c.oom_kills) = (entry(&events, "max"), entry(&events, "oom_kill"));
        c.memory_max_usage = files.number("memory.peak");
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
        let hierarchy = Hierarchy { mount: v1.path().into(), controllers: all };
        let mut one = Counters::default();
        read_v1(&hierarchy, &Files::open(v1.path()).expect("open"), Detail::All, &mut one);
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
        read_v2(&Files::open(v2.path()).expect("open"), Level::Container, Detail::All, &mut two);
        assert_eq!((two.stats.cpu_ns, two.stats.memory_usage), (9000, 1));
        assert_eq!((two.cpu_user_ns, two.cpu_throttled_ns, two.cpu_quota_us), (4000, 2000, None));
        assert_eq!((two.memory_limit, two.memory_failures, two.cpu_shares), (Some(4096), 6, 1024));
        assert_eq!((two.io[0].minor, two.io[0].written_bytes, two.io[0].writes), (16, 2, 4));
        let Stall { some, full } = two.memory_stall.expect("memory pressure");
        assert_eq!((some.total_us, some.averages, full.total_us, two.cpu_stall), (12, [125, 29, 0], 5, None));
    }
}
