//! Time that a request has waited for others.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Time of a request in admission webhooks and in the queues of priority and fairness. Kubernetes' service level
/// indicator for the duration of requests excludes it, because it does not depend on the server.
#[derive(Debug, Default)]
pub struct WaitTime {
    /// All in nanoseconds.
    mutating_webhooks: AtomicU64,
    validating_webhooks: AtomicU64,
    queue: AtomicU64,
}

impl WaitTime {
    /// Adds a call of a mutating webhook. They are called one after the other.
    pub fn add_mutating(&self, duration: Duration) {
        self.mutating_webhooks.fetch_add(nanoseconds(duration), Ordering::Relaxed);
    }

    /// Records a call of a validating webhook. They are called concurrently, so the longest one counts.
    pub fn record_validating(&self, duration: Duration) {
        self.validating_webhooks.fetch_max(nanoseconds(duration), Ordering::Relaxed);
    }

    /// Adds time in a queue.
    pub fn add_queued(&self, duration: Duration) {
        self.queue.fetch_add(nanoseconds(duration), Ordering::Relaxed);
    }

    /// Returns the sum.
    pub fn total(&self) -> Duration {
        let parts = [&self.mutating_webhooks, &self.validating_webhooks, &self.queue];
        Duration::from_nanos(parts.iter().map(|part| part.load(Ordering::Relaxed)).sum())
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_webhooks_count_once() {
        let waited = WaitTime::default();
        for seconds in [1, 3, 2] {
            waited.add_mutating(Duration::from_secs(seconds));
            waited.record_validating(Duration::from_secs(10 * seconds));
        }
        waited.add_queued(Duration::from_millis(500));
        assert_eq!(waited.total(), Duration::from_millis(36_500));
    }
}
