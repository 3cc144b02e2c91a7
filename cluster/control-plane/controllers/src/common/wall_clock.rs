//! Steps of the wall clock. It is most often wrong just after a boot or a step, so decisions that cannot be undone wait then.

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::time::{Duration, Instant};

const MIN_STEP: SignedDuration = SignedDuration::from_mins(1);

/// Compares the wall clock with the monotonic one.
pub(crate) struct WallClock(Mutex<Reading>);

struct Reading {
    wall: Timestamp,
    at: Instant,
    steady_since: Instant,
}

impl WallClock {
    pub fn from_now() -> Self {
        let at = Instant::now();
        Self(Mutex::new(Reading { wall: Timestamp::now(), at, steady_since: at }))
    }

    /// Returns whether the clock was set since it was last read here.
    pub fn was_set(&self) -> bool {
        self.0.lock().advance(Timestamp::now(), Instant::now())
    }

    /// Returns the time until the clock has run for `period` without a step; `None` if it has.
    pub fn time_to_settle(&self, period: Duration) -> Option<Duration> {
        let mut reading = self.0.lock();
        reading.advance(Timestamp::now(), Instant::now());
        period.checked_sub(reading.at - reading.steady_since).filter(|left| !left.is_zero())
    }
}

impl Reading {
    fn advance(&mut self, wall: Timestamp, at: Instant) -> bool {
        let passed = SignedDuration::try_from(at - self.at).unwrap_or_default();
        let was_set = (wall.duration_since(self.wall) - passed).abs() >= MIN_STEP;
        *self = Reading { wall, at, steady_since: if was_set { at } else { self.steady_since } };
        was_set
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn a_step_in_either_direction_restarts_the_steady_time() {
        let start = Instant::now();
        let mut reading = Reading { wall: at(0), at: start, steady_since: start };
        for (wall, running, steady) in [(105, 100, 100), (9000, 200, 0), (9100, 300, 100), (400, 400, 0)] {
            assert_eq!(reading.advance(at(wall), start + Duration::from_secs(running)), steady == 0);
            assert_eq!((reading.at - reading.steady_since).as_secs(), steady);
        }
    }
}
