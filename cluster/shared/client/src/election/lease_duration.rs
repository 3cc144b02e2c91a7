//! Duration that the holder of a Lease writes: short while its renewals are fast, so that a failed holder is replaced soon,
//! and longer while they are slow, so that a slow one is not.
//!
//! Slow renewals double the duration, up to 16 s. A holder whose renewal is late continues for at most 30 s. Only the monitoring of nodes
//! pauses while a renewal is 1.5 s late, and that time does not count towards the grace periods of nodes.

use std::time::Duration;

use tokio::time::Instant;

/// Longest duration: about that of Kubernetes' components.
const MAX: Duration = Duration::from_secs(16);
/// Time with only fast renewals after which the duration is halved.
const RECOVERY: Duration = Duration::from_secs(60);

/// Duration of a Lease, adapted to the time that its renewals take.
pub(crate) struct LeaseDuration {
    min: Duration,
    current: Duration,
    /// Last time at which the current duration was needed.
    needed_at: Option<Instant>,
}

impl LeaseDuration {
    pub(crate) fn new(min: Duration) -> LeaseDuration {
        LeaseDuration { min, current: min, needed_at: None }
    }

    pub(crate) fn get(&self) -> Duration {
        self.current
    }

    /// Records the end of a renewal that was due at `due`. One doubling at a time: a single long one is usually an outage.
    pub(crate) fn record_renewal(&mut self, due: Instant, now: Instant) {
        let took = now - due;
        if took > self.current / 2 {
            self.current = (self.current * 2).min(MAX).max(self.min);
        } else if took <= self.current / 4 {
            if self.needed_at.is_none_or(|at| now - at < RECOVERY) {
                return;
            }
            self.current = (self.current / 2).max(self.min);
        }
        self.needed_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_renewals_lengthen_the_lease_for_a_while() {
        let start = Instant::now();
        let mut duration = LeaseDuration::new(Duration::from_secs(2));
        // Second at which a renewal is due, its milliseconds, and the seconds of the lease afterwards.
        for (due, took_ms, expected) in [
            (0, 900, 2),
            (1, 1_100, 4),
            (3, 1_100, 4),
            (5, 30_000, 8),
            (40, 9_000, 16),
            (50, 9_000, 16),
            (100, 10, 16),
            (120, 10, 8),
            (170, 3_000, 8),
            (200, 10, 8),
            (240, 10, 4),
            (310, 10, 2),
            (400, 10, 2),
        ] {
            let due = start + Duration::from_secs(due);
            duration.record_renewal(due, due + Duration::from_millis(took_ms));
            assert_eq!(duration.get().as_secs(), expected, "at {:?}", due - start);
        }
    }
}
