//! Recent CPU usage: the difference between the counters of two queries.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Queries within this time use the same start value.
const WINDOW: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    cpu_ns: u64,
}

/// Counters of the last queries, by container or pod id (empty: the machine).
#[derive(Default)]
pub struct CpuRates(Mutex<HashMap<String, Reading>>);

impl CpuRates {
    /// CPU time in nanoseconds per second. Without an earlier query, the average since the start, `age` ago.
    pub fn nano_cores(&self, id: &str, cpu_ns: u64, age: Duration) -> u64 {
        let now = Reading { at: Instant::now(), cpu_ns };
        let mut known = self.0.lock();
        let before = known.get(id).copied();
        if before.is_none_or(|b| b.at.elapsed() >= WINDOW) {
            known.insert(id.to_owned(), now);
        }
        match before.filter(|b| b.at.elapsed() >= Duration::from_millis(500) && cpu_ns >= b.cpu_ns) {
            Some(b) => rate(cpu_ns - b.cpu_ns, b.at.elapsed()),
            None => rate(cpu_ns, age),
        }
    }

    /// Removes all entries except those selected by `exists`.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.0.lock().retain(|id, _| exists(id));
    }
}

fn rate(cpu_ns: u64, time: Duration) -> u64 {
    (cpu_ns as f64 / time.as_secs_f64().max(0.001)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rate_is_the_average_since_the_start() {
        let rates = CpuRates::default();
        assert_eq!(rates.nano_cores("a", 5_000_000_000, Duration::from_secs(10)), 500_000_000);
        let earlier = Instant::now().checked_sub(Duration::from_secs(20)).unwrap();
        rates.0.lock().insert("a".to_owned(), Reading { at: earlier, cpu_ns: 1_000_000_000 });
        let recent = rates.nano_cores("a", 5_000_000_000, Duration::from_secs(100));
        assert!((190_000_000..=200_000_000).contains(&recent), "{recent}");
        rates.retain(|id| id != "a");
        assert!(rates.0.lock().is_empty());
    }
}
