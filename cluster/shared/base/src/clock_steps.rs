//! Detects when the wall clock is set.

use std::time::Instant;

use jiff::{SignedDuration, Timestamp};

/// The wall clock, paired with a monotonic one.
pub struct StepDetector {
    wall: Timestamp,
    monotonic: Instant,
    /// Smaller changes are corrections, and are ignored.
    min_step: SignedDuration,
}

impl StepDetector {
    pub fn new(wall: Timestamp, monotonic: Instant, min_step: SignedDuration) -> Self {
        Self { wall, monotonic, min_step }
    }

    /// Returns how far the wall clock was set forward (negative: back) since the last call, if it was.
    pub fn moved(&mut self, wall: Timestamp, monotonic: Instant) -> Option<SignedDuration> {
        let elapsed = SignedDuration::try_from(monotonic.duration_since(self.monotonic)).unwrap_or_default();
        let moved = wall.duration_since(self.wall).saturating_sub(elapsed);
        self.wall = wall;
        self.monotonic = monotonic;
        (moved.abs() >= self.min_step).then_some(moved)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn clock_changes_are_detected() {
        let wall = Timestamp::UNIX_EPOCH;
        let start = Instant::now();
        let mut clock = StepDetector::new(wall, start, SignedDuration::from_secs(1));
        let mut moved = |wall_s: i64, elapsed_s: u64| {
            let wall = wall.checked_add(SignedDuration::from_secs(wall_s)).unwrap();
            clock.moved(wall, start + Duration::from_secs(elapsed_s)).map(|by| by.as_secs())
        };
        assert_eq!(moved(10, 10), None);
        assert_eq!(moved(3620, 20), Some(3600));
        assert_eq!(moved(3630, 30), None, "reported once");
        assert_eq!(moved(-3560, 40), Some(-7200));
    }
}
