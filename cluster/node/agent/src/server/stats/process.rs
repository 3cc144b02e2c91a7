//! Metrics of the agent's own process, under the standard `process_*` names.

use super::text::Text;

/// Clock ticks per second in `/proc/PID/stat`.
const TICKS: f64 = 100.0;

#[derive(Debug, Default, PartialEq)]
struct Process {
    cpu_s: f64,
    /// Start time, in seconds since boot.
    started_s: f64,
    virtual_bytes: f64,
    resident_bytes: f64,
    threads: f64,
}

/// Parses the fields of `/proc/self/stat` after the process name, which may contain spaces. Memory pages have 4 KiB.
fn parse(stat: &str) -> Process {
    let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let fields: Vec<f64> = rest.split_whitespace().map(|f| f.parse().unwrap_or(0.0)).collect();
    // The state is the third field of the file, and the first one here.
    let field = |number: usize| fields.get(number - 3).copied().unwrap_or(0.0);
    Process {
        cpu_s: (field(14) + field(15)) / TICKS,
        started_s: field(22) / TICKS,
        virtual_bytes: field(23),
        resident_bytes: field(24) * 4096.0,
        threads: field(20),
    }
}

/// Metrics of this process.
pub fn process() -> Vec<u8> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let own = parse(&read("/proc/self/stat"));
    let stat = read("/proc/stat");
    let booted = stat.lines().find_map(|l| l.strip_prefix("btime ")?.parse::<f64>().ok()).unwrap_or(0.0);
    let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limits = read("/proc/self/limits");
    let max_fds = limits
        .lines()
        .find_map(|l| l.strip_prefix("Max open files")?.split_whitespace().next()?.parse().ok());
    let families = [
        (
            "process_cpu_seconds_total",
            "counter",
            "Total user and system CPU time spent in seconds.",
            own.cpu_s,
        ),
        ("process_open_fds", "gauge", "Number of open file descriptors.", open as f64),
        ("process_max_fds", "gauge", "Maximum number of open file descriptors.", max_fds.unwrap_or(0.0)),
        ("process_virtual_memory_bytes", "gauge", "Virtual memory size in bytes.", own.virtual_bytes),
        ("process_resident_memory_bytes", "gauge", "Resident memory size in bytes.", own.resident_bytes),
        (
            "process_start_time_seconds",
            "gauge",
            "Start time of the process since unix epoch in seconds.",
            booted + own.started_s,
        ),
        ("process_threads", "gauge", "Number of threads of the process.", own.threads),
    ];
    let mut text = Text::default();
    for (name, kind, help, value) in families {
        text.family(name, kind, help);
        text.sample(name, &[], value, None);
    }
    text.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_is_parsed() {
        let stat = "7 (a b) c) S 1 1 1 0 -1 0 0 0 0 0 150 50 0 0 20 0 9 0 1000 4096 2 18446744073709551615\n";
        let expected = Process {
            cpu_s: 2.0,
            started_s: 10.0,
            virtual_bytes: 4096.0,
            resident_bytes: 8192.0,
            threads: 9.0,
        };
        assert_eq!(parse(stat), expected);
    }
}
