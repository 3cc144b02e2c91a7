//! Resource usage of the machine, from `/proc`.

use jiff::{SignedDuration, Timestamp};

/// Usage of the machine: totals since it was started, and current values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineStats {
    pub cpu_ns: u64,
    pub memory_total: u64,
    pub memory_used: u64,
    pub memory_available: u64,
    pub memory_anonymous: u64,
    pub swap_total: u64,
    pub swap_free: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
    /// Including threads.
    pub processes: u64,
    pub max_processes: u64,
    pub up_s: u64,
}

fn read(path: &str) -> String {
    // If a file is missing, its values are zero.
    std::fs::read_to_string(path).unwrap_or_default()
}

impl MachineStats {
    pub fn read() -> MachineStats {
        let mut stats = MachineStats::default();
        stats.parse_cpu(&read("/proc/stat"));
        stats.parse_memory(&read("/proc/meminfo"), &read("/proc/vmstat"));
        let load = read("/proc/loadavg");
        let all = load.split(' ').nth(3).and_then(|f| f.split_once('/')?.1.parse().ok());
        stats.processes = all.unwrap_or(0);
        stats.max_processes = read("/proc/sys/kernel/pid_max").trim().parse().unwrap_or(0);
        stats.up_s = read("/proc/uptime").split('.').next().and_then(|s| s.parse().ok()).unwrap_or(0);
        stats
    }

    /// Ticks of 10 ms: user, nice, system, idle, iowait, irq, softirq, steal. The fourth and fifth are idle time.
    fn parse_cpu(&mut self, stat: &str) {
        let all = stat.lines().next().unwrap_or_default().split_whitespace().skip(1).take(8);
        let busy = all.enumerate().filter(|(i, _)| !matches!(i, 3 | 4));
        let ticks: u64 = busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum();
        self.cpu_ns = ticks.saturating_mul(10_000_000);
    }

    fn parse_memory(&mut self, meminfo: &str, vmstat: &str) {
        let number = |text: &str, name: &str| -> u64 {
            let line = text.lines().find_map(|l| l.strip_prefix(name));
            line.and_then(|l| l.split_whitespace().next()?.parse().ok()).unwrap_or(0)
        };
        let bytes = |name: &str| number(meminfo, name) * 1024;
        self.memory_total = bytes("MemTotal:");
        self.memory_used = self.memory_total.saturating_sub(bytes("MemFree:"));
        self.memory_available = bytes("MemAvailable:");
        self.memory_anonymous = bytes("AnonPages:");
        self.swap_total = bytes("SwapTotal:");
        self.swap_free = bytes("SwapFree:");
        self.page_faults = number(vmstat, "pgfault ");
        self.major_page_faults = number(vmstat, "pgmajfault ");
    }

    /// Memory in use, without what the kernel could reclaim at once.
    pub fn working_set(&self) -> u64 {
        self.memory_total.saturating_sub(self.memory_available)
    }

    /// Boot time of the machine.
    pub fn started_at(&self, now: Timestamp) -> Timestamp {
        let up = SignedDuration::from_secs(i64::try_from(self.up_s).unwrap_or(0));
        now.checked_sub(up).unwrap_or(now)
    }
}

/// Counters of a network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    /// Bytes, packets, errors, dropped packets.
    pub received: [u64; 4],
    pub sent: [u64; 4],
}

/// Interfaces in the network namespace of the process `pid`, without loopback.
pub fn interfaces(pid: &str) -> Vec<Interface> {
    parse_interfaces(&read(&format!("/proc/{pid}/net/dev")))
}

fn parse_interfaces(table: &str) -> Vec<Interface> {
    let one = |line: &str| {
        let (name, rest) = line.split_once(':')?;
        let numbers: Vec<u64> = rest.split_whitespace().filter_map(|n| n.parse().ok()).collect();
        let four = |from: usize| numbers.get(from..from + 4)?.try_into().ok();
        Some(Interface { name: name.trim().to_owned(), received: four(0)?, sent: four(8)? })
    };
    table.lines().skip(2).filter_map(one).filter(|i| i.name != "lo").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let mut stats = MachineStats::default();
        stats.parse_cpu("cpu  1 2 3 1000 1000 4 5 6 7 8\ncpu0 1\n");
        stats.parse_memory(
            "MemTotal: 100 kB\nMemFree: 10 kB\nMemAvailable: 60 kB\n",
            "pgfault 7\npgmajfault 2\n",
        );
        assert_eq!(stats.cpu_ns, 21 * 10_000_000);
        assert_eq!((stats.memory_used, stats.working_set()), (90 * 1024, 40 * 1024));
        assert_eq!((stats.page_faults, stats.major_page_faults), (7, 2));
        let table = "Inter-|   Receive\n face |bytes\n    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  \
            eth0:  10 20 30 40 0 0 0 0 50 60 70 80 0 0 0 0\n";
        let eth0 = Interface { name: "eth0".into(), received: [10, 20, 30, 40], sent: [50, 60, 70, 80] };
        assert_eq!(parse_interfaces(table), [eth0]);
    }
}
