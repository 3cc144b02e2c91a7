//! Notices when the machine's clock is set. Credentials that were issued before may then be invalid.

use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};

use crate::pod::clock::Clock;

const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Certificates and tokens tolerate smaller steps.
const MIN_STEP: SignedDuration = SignedDuration::from_secs(60);

/// Steps of the wall clock by a minute or more.
pub struct ClockSteps(Clock);

impl ClockSteps {
    pub fn from_now() -> Self {
        Self(Clock::new(Timestamp::now(), Instant::now()))
    }

    /// Waits for a step that was not reported yet. Cancelling it loses none.
    pub async fn wait(&mut self) {
        while self.0.moved(Timestamp::now(), Instant::now()).is_none_or(|by| by.abs() < MIN_STEP) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
