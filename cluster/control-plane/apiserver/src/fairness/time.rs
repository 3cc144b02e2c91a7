//! Time of the queues.

use std::time::{Duration, Instant};

/// Nanoseconds since an arbitrary fixed moment.
pub(super) type Nanos = u64;

/// Clock with the queues' unit of time.
#[derive(Clone, Copy)]
pub(super) struct Clock(Instant);

impl Clock {
    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    pub(super) fn now(self) -> Nanos {
        Nanos::try_from(self.0.elapsed().as_nanos()).unwrap_or(Nanos::MAX)
    }

    pub(super) fn until(self, at: Nanos) -> Duration {
        Duration::from_nanos(at.saturating_sub(self.now()))
    }
}
