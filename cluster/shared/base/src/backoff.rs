//! Exponential backoff.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Largest share of a delay that jitter removes.
const JITTER: f64 = 0.25;

/// Delays that double from a first one up to a longest one.
///
/// A loop calls [`Self::next_delay`] after a failure and [`Self::reset`] after a success. Code that counts its failures
/// itself calls [`Self::delay_after`].
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    factor: f64,
    has_jitter: bool,
    failures: u32,
}

impl Backoff {
    /// Shortens each delay at random by up to a quarter, so that clients that fail together do not retry together.
    pub const fn jittered(first: Duration, longest: Duration) -> Self {
        Self { has_jitter: true, ..Self::exact(first, longest) }
    }

    /// Has no jitter. For delays that users see or configure, for pure functions, and for seeded simulations.
    pub const fn exact(first: Duration, longest: Duration) -> Self {
        Self { first, longest, factor: 2.0, has_jitter: false, failures: 0 }
    }

    /// Multiplies the delays by `factor` instead of doubling them.
    #[must_use]
    pub const fn with_factor(self, factor: f64) -> Self {
        Self { factor, ..self }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    #[must_use]
    pub fn next_delay(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.delay_after(self.failures)
    }

    /// Starts again with the first delay.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the delay after this many consecutive failures. Both 0 and 1 give the first delay.
    pub fn delay_after(&self, failures: u32) -> Duration {
        let growth = self.factor.powf(f64::from(failures.saturating_sub(1)));
        // The conversion to an integer saturates.
        let nanos = (self.first.as_nanos() as f64 * growth).round() as u64;
        let delay = Duration::from_nanos(nanos).min(self.longest);
        if self.has_jitter { delay - delay.mul_f64(JITTER * random_fraction()) } else { delay }
    }

    /// Returns the limit of the delays.
    pub const fn longest(&self) -> Duration {
        self.longest
    }
}

/// Returns a number from 0 to 1. Each `RandomState` has other random keys.
fn random_fraction() -> f64 {
    RandomState::new().hash_one(0_u8) as f64 / u64::MAX as f64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delays_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::exact(SECOND / 10, SECOND);
        for expected_ms in [100, 200, 400, 800, 1000, 1000] {
            assert_eq!(backoff.next_delay(), Duration::from_millis(expected_ms));
        }
        backoff.reset();
        assert_eq!(backoff.next_delay(), SECOND / 10);
        assert_eq!(backoff.with_factor(1.5).delay_after(3), Duration::from_millis(225));
    }

    #[test]
    fn extreme_values_stay_within_the_limits() {
        assert_eq!(Backoff::exact(SECOND, 9 * SECOND).delay_after(0), SECOND);
        assert_eq!(Backoff::exact(SECOND, 9 * SECOND).delay_after(u32::MAX), 9 * SECOND);
        assert_eq!(Backoff::exact(Duration::MAX, SECOND).delay_after(1), SECOND);
        assert_eq!(Backoff::exact(Duration::ZERO, SECOND).delay_after(u32::MAX), Duration::ZERO);
        assert!(Backoff::jittered(SECOND, Duration::MAX).delay_after(u32::MAX) > SECOND);
    }

    #[test]
    fn jitter_spreads_delays_below_the_limit() {
        let backoff = Backoff::jittered(SECOND, 4 * SECOND);
        let delays: BTreeSet<Duration> = (0..100).map(|_| backoff.delay_after(9)).collect();
        assert!(delays.len() > 50);
        assert!(delays.iter().all(|delay| (3 * SECOND..=4 * SECOND).contains(delay)));
    }
}
