//! Steps of the wall clock. It is most often wrong just after a boot or a step, so decisions that cannot be undone wait then.

use base::StepDetector;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::time::{Duration, Instant};

const MIN_STEP: SignedDuration = SignedDuration::from_mins(1);

/// Compares the wall clock with the monotonic one.
pub(crate) struct WallClock(Mutex<Reading>);

struct Reading {
    steps: StepDetector,
    steady_since: Instant,
}

impl WallClock {
    pub fn from_now() -> Self {
        Self(Mutex::new(Reading::new(Timestamp::now(), Instant::now())))
    }

    /// Returns whether the clock was set since it was last read here.
    pub fn was_set(&self) -> bool {
        self.0.lock().advance(Timestamp::now(), Instant::now())
    }

    /// Returns the time until the clock has run for `period` without a step; `None` if it has.
    pub fn time_to_settle(&self, period: Duration) -> Option<Duration> {
        let mut reading = self.0.lock();
        let now = Instant::now();
        reading.advance(Timestamp::now(), now);
        period.checked_sub(now - reading.steady_since).filter(|left| !left.is_zero())
    }
}

impl Reading {
    fn new(wall: Timestamp, at: Instant) -> Self {
        Self { steps: StepDetector::new(wall, at, MIN_STEP), steady_since: at }
    }

    fn advance(&mut self, wall: Timestamp, at: Instant) -> bool {
        self.steps.moved(wall, at).inspect(|_| self.steady_since = at).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn a_step_in_either_direction_restarts_the_steady_time() {
        let start = Instant::now();
        let mut reading = Reading::new(at(0), start);
        for (wall, running, steady) in [(105, 100, 100), (9000, 200, 0), (9100, 300, 100), (400, 400, 0)] {
            assert_eq!(reading.advance(at(wall), start + Duration::from_secs(running)), steady == 0);
            assert_eq!(running - (reading.steady_since - start).as_secs(), steady);
        }
    }
}
