//! Keeps waiting times unaffected when the machine's clock is set: an action due in ten seconds stays due in ten
//! seconds.

use std::time::Instant;

use jiff::{SignedDuration, Timestamp};

use super::backoff::RecentAttempts;
use super::state::{PodState, Run, SetupStep, Stage};

/// Smaller changes are clock corrections and are ignored.
const MIN_CHANGE: SignedDuration = SignedDuration::from_secs(1);

/// The wall clock, paired with a monotonic clock to detect when it is set.
pub struct Clock {
    wall: Timestamp,
    monotonic: Instant,
}

impl Clock {
    pub fn new(wall: Timestamp, monotonic: Instant) -> Clock {
        Clock { wall, monotonic }
    }

    /// Returns how far the wall clock was set forward (negative: back) since the last call, if it was.
    pub fn moved(&mut self, wall: Timestamp, monotonic: Instant) -> Option<SignedDuration> {
        let elapsed = SignedDuration::try_from(monotonic.duration_since(self.monotonic)).unwrap_or_default();
        let moved = wall.duration_since(self.wall).saturating_sub(elapsed);
        *self = Clock { wall, monotonic };
        (moved.abs() >= MIN_CHANGE).then_some(moved)
    }
}

/// Shifts all times that the pod waits for. Times in its status (start and end of containers) stay unchanged.
pub fn shift(state: &mut PodState, by: SignedDuration) {
    let moved = |at: &mut Timestamp| {
        let end = if by.is_negative() { Timestamp::MIN } else { Timestamp::MAX };
        *at = at.checked_add(by).unwrap_or(end);
    };
    for step in [&mut state.volumes, &mut state.sandbox] {
        if let SetupStep::Failed { retry_at, .. } = step {
            moved(retry_at);
        }
    }
    match &mut state.stage {
        Stage::WaitingForProxies { until, deadline } => [until, deadline].into_iter().for_each(moved),
        Stage::Stopping { deadline } => moved(deadline),
        _ => {}
    }
    state.fenced_at.iter_mut().for_each(moved);
    state.resize.retry_at.iter_mut().for_each(moved);
    for c in &mut state.containers {
        match &mut c.run {
            Run::Waiting { until, .. } => until.iter_mut().for_each(moved),
            Run::Stopping { deadline, .. } => moved(deadline),
            _ => {}
        }
        let uses = [&mut c.restarts, &mut c.pulls].into_iter().filter_map(RecentAttempts::used_at);
        uses.for_each(moved);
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
        let mut clock = Clock::new(wall, start);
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
