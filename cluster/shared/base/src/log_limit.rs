//! Limit for log lines that other machines can cause.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const LINES_PER_PERIOD: u32 = 5;
const PERIOD: Duration = Duration::from_secs(30);

/// Allows five lines in 30 seconds. It holds the start of the period and the number of its lines.
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<Option<(Instant, u32)>>);

impl LogLimit {
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Counts a line, and returns whether it may be written.
    pub fn allows(&self) -> bool {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.take_if(|(start, _)| start.elapsed() >= PERIOD);
        let (_, lines) = state.get_or_insert_with(|| (Instant::now(), 0));
        *lines = lines.saturating_add(1);
        *lines <= LINES_PER_PERIOD
    }
}
