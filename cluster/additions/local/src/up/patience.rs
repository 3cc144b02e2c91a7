//! Time limit for the start of daemons. A slow machine gets more time than a daemon that waits in vain.

use std::time::{Duration, Instant};

use crate::local_cluster::layout::Files;
use host::process::Process;

/// Limit of the time in which none of the daemons works.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// Limit of the whole wait. Join tokens last as long.
const TOTAL_LIMIT: Duration = Duration::from_secs(600);

pub struct Patience {
    start: Instant,
    /// Time until the last sample.
    pub waited: Duration,
    idle: Duration,
}

impl Patience {
    pub fn start() -> Self {
        Self { start: Instant::now(), waited: Duration::ZERO, idle: Duration::ZERO }
    }

    /// Samples the daemons of these hosts, and returns whether to give up. Call it several times a second.
    pub fn is_over<'n>(&mut self, files: &Files, hosts: impl IntoIterator<Item = &'n String>) -> bool {
        let mut daemons = hosts.into_iter().filter_map(|name| Process::find(&files.process(name)).ok()?);
        self.record(self.start.elapsed(), daemons.any(|daemon| is_working(daemon.pid)))
    }

    fn record(&mut self, waited: Duration, is_working: bool) -> bool {
        if !is_working {
            self.idle += waited.saturating_sub(self.waited);
        }
        self.waited = waited;
        self.idle >= IDLE_LIMIT || waited >= TOTAL_LIMIT
    }
}

/// Returns whether a thread of the process runs, or waits for a CPU or a disk.
fn is_working(pid: i32) -> bool {
    std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'D']))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_prolongs_the_wait_up_to_a_limit() {
        for (working_s, end_s) in [(0, 60), (100, 160), (1000, 600)] {
            let mut patience = Patience::start();
            let end =
                (1..1000).find(|&second| patience.record(Duration::from_secs(second), second <= working_s));
            assert_eq!(end, Some(end_s));
        }
    }
}
