//! Notices when the machine's clock is set. Credentials that were issued before may then be invalid.

use std::time::{Duration, Instant};

use base::StepDetector;
use jiff::{SignedDuration, Timestamp};

const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Certificates and tokens tolerate smaller steps.
const MIN_STEP: SignedDuration = SignedDuration::from_secs(60);

/// Steps of the wall clock by a minute or more.
pub struct ClockSteps(StepDetector);

impl ClockSteps {
    pub fn from_now() -> Self {
        Self(StepDetector::new(Timestamp::now(), Instant::now(), crate::pod::clock::MIN_CHANGE))
    }

    /// Returns whether there was a step that was not reported yet.
    pub(crate) fn take(&mut self) -> bool {
        self.0.moved(Timestamp::now(), Instant::now()).is_some_and(|by| by.abs() >= MIN_STEP)
    }

    /// Waits for a step that was not reported yet. Cancelling it loses none.
    pub async fn wait(&mut self) {
        while !self.take() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_reported_once() {
        for hours in [-9000, 9000] {
            let before = Timestamp::now() + SignedDuration::from_hours(hours);
            let mut steps =
                ClockSteps(StepDetector::new(before, Instant::now(), crate::pod::clock::MIN_CHANGE));
            assert_eq!([steps.take(), steps.take()], [true, false]);
        }
    }
}
