//! Usage of processes from `/proc`, for a node without root that lacks the memory controller.

use std::io;

use crate::status::Stats;

// Fields of `/proc/PID/stat`, numbered as in proc(5). Each pair of faults counts the process and its reaped children.
const STATE: usize = 3;
const MINOR_FAULTS: [usize; 2] = [10, 11];
const MAJOR_FAULTS: [usize; 2] = [12, 13];
const TICKS_OF_CHILDREN: [usize; 2] = [16, 17];
const THREADS: usize = 20;

/// The fields of `/proc/PID/stat` after the name.
struct ProcessStat(String);

impl ProcessStat {
    fn read(pid: i32) -> Option<ProcessStat> {
        let text = base::system_file::read(format!("/proc/{pid}/stat")).ok()?;
        Some(ProcessStat(text.rsplit_once(") ")?.1.to_owned()))
    }

    fn sum(&self, fields: &[usize]) -> u64 {
        fields.iter().filter_map(|field| self.0.split(' ').nth(field - STATE)?.parse::<u64>().ok()).sum()
    }
}

/// Returns whether a process has a thread that has not exited.
pub fn is_alive(pid: i32) -> bool {
    ProcessStat::read(pid).is_some_and(|stat| !stat.0.starts_with(['Z', 'X']) || stat.sum(&[THREADS]) > 1)
}

/// Adds up the usage of processes; fails if there are none. Memory is the proportional set size, so that pages which
/// forked workers share count once.
pub fn read(pids: &[i32]) -> io::Result<Stats> {
    let tick_ns = 1_000_000_000 / rustix::param::clock_ticks_per_second();
    let mut stats = Stats::default();
    for &pid in pids {
        let Some(stat) = ProcessStat::read(pid) else { continue };
        stats.cpu_ns += own_cpu_ns(pid) + stat.sum(&TICKS_OF_CHILDREN) * tick_ns;
        stats.major_page_faults += stat.sum(&MAJOR_FAULTS);
        stats.page_faults += stat.sum(&MINOR_FAULTS) + stat.sum(&MAJOR_FAULTS);
        stats.pids += stat.sum(&[THREADS]);
        // A zombie has no memory.
        let memory = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
        stats.memory_usage += bytes(&memory, "Pss:");
        stats.memory_rss += bytes(&memory, "Pss_Anon:");
    }
    stats.memory_working_set = stats.memory_usage;
    if pids.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(stats) }
}

fn bytes(table: &str, key: &str) -> u64 {
    let value = table.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
    value.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// Reads the CPU clock of a process; 0 if it has ended. The ticks of `/proc` would show an idle container as unmeasured.
fn own_cpu_ns(pid: i32) -> u64 {
    let mut clock: libc::clockid_t = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both results live through the calls.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    if is_read { time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs() } else { 0 }
}

/// A CPU time that never falls. The sum over processes does when the shim reaps one, such as that of a probe.
#[derive(Default)]
pub struct CpuTotal {
    last_sum_ns: u64,
    total_ns: u64,
}

impl CpuTotal {
    /// Replaces the sum in `stats` with the total. A failed measurement, which is 0, changes nothing.
    pub fn correct(&mut self, stats: &mut Stats) {
        if stats.cpu_ns > 0 {
            self.total_ns += stats.cpu_ns.saturating_sub(self.last_sum_ns);
            self.last_sum_ns = stats.cpu_ns;
        }
        stats.cpu_ns = self.total_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_never_falls() {
        let mut total = CpuTotal::default();
        let reported = [5, 9, 6, 0, 8].map(|cpu_ns| {
            let mut stats = Stats { cpu_ns, ..Stats::default() };
            total.correct(&mut stats);
            stats.cpu_ns
        });
        assert_eq!(reported, [5, 9, 9, 9, 11]);
    }
}
