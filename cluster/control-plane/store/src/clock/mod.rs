//! Clock for the times in log entries.

pub(crate) mod aligned_timer;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::{LogTime, Published};

/// Function that returns the time in milliseconds since the Unix epoch.
pub type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Returns the host's clock.
pub(crate) fn host_clock() -> Clock {
    Arc::new(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

/// Returns the clock for log entries. To be read only while this member leads.
///
/// Expiry depends on elapsed time, not on the time of day: if the time followed the host's clock, one leader whose
/// clock is a day ahead would expire all objects at once, and later leaders would give all entries the same time
/// for a day. After a restart the time therefore continues from the log's last entry: an outage does not count.
pub(crate) fn log_clock(wall: Clock, published: Arc<Published>) -> Clock {
    let steady = Mutex::new(SteadyClock::default());
    Arc::new(move || steady.lock().at(Instant::now(), wall(), published.log_time()))
}

/// Time that continues from the log's, and advances independently of the host's clock.
#[derive(Default)]
struct SteadyClock {
    /// Time in milliseconds at a moment of the monotonic clock.
    since: Option<(u64, Instant)>,
}

impl SteadyClock {
    /// Returns the current time in milliseconds since the Unix epoch, never before that of the log.
    fn at(&mut self, now: Instant, wall_ms: u64, log: Option<LogTime>) -> u64 {
        let ms_after = |(ms, then): (u64, Instant)| ms + now.duration_since(then).as_millis() as u64;
        let own_ms = self.since.map(ms_after);
        let now_ms = match (own_ms, log) {
            (Some(own_ms), log) => own_ms.max(log.map_or(0, |log| log.ms)),
            (None, Some(log)) => ms_after((log.ms, log.applied_at)),
            // The first entry of a cluster.
            (None, None) => wall_ms,
        };
        if own_ms != Some(now_ms) {
            // Continue from here: otherwise the time would stay at the log's last entry.
            self.since = Some((now_ms, now));
        }
        now_ms
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn log_time_advances_evenly_when_host_clocks_jump() {
        const DAY_MS: u64 = 86_400_000;
        let begun = Instant::now();
        let mut steady = SteadyClock::default();
        // Passed since the start, the host's clock, the log's last time, the time now; one after the other.
        let table = [
            ("starts from the host's clock", 0, 1_000, 0, 1_000),
            ("time passes", 50, 1_050, 1_000, 1_050),
            ("the host's clock jumps ahead", 100, DAY_MS, 1_050, 1_100),
            ("the host's clock jumps back", 150, 0, 1_100, 1_150),
            ("other members led, one with a fast clock", 200, 1_200, DAY_MS, DAY_MS),
            ("continues from there", 300, 1_300, DAY_MS, DAY_MS + 100),
            ("continues with own entries", 400, 1_400, DAY_MS + 100, DAY_MS + 200),
        ];
        for (name, passed_ms, wall_ms, log_ms, expected) in table {
            let now = begun + Duration::from_millis(passed_ms);
            let log = (log_ms > 0).then_some(LogTime { ms: log_ms, applied_at: now });
            assert_eq!(steady.at(now, wall_ms, log), expected, "{name}");
        }
    }

    #[test]
    fn log_time_continues_after_an_outage() {
        let applied_at = Instant::now();
        let log = Some(LogTime { ms: 1_000, applied_at });
        for wall_ms in [0, 500, 86_400_000] {
            let now = applied_at + Duration::from_millis(50);
            assert_eq!(SteadyClock::default().at(now, wall_ms, log), 1_050);
        }
    }
}
