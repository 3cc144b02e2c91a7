//! Backoff of container restarts and image pulls, which is reset after a quiet period.

use std::time::Duration;

use base::Backoff;
use jiff::{SignedDuration, Timestamp};

/// Longest delay, unless the node sets a shorter one.
pub const MAX_DELAY_S: u32 = 300;
/// The kubelet's delays. They appear in the status of pods.
const BACKOFF: Backoff = Backoff::exact(Duration::from_secs(10), Duration::from_secs(MAX_DELAY_S as u64));
/// Time without an attempt after which earlier ones no longer count.
const QUIET_PERIOD: SignedDuration = SignedDuration::from_mins(10);

/// Restarts of a container, or pulls of its image, since the last quiet period. The first one has no delay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentAttempts {
    count: u32,
    used_at: Option<Timestamp>,
}

impl RecentAttempts {
    /// Delay in seconds after an event at `at`; 0 if the backoff was not used recently.
    pub fn delay_s(&self, at: Timestamp) -> u32 {
        match self.used_at {
            Some(used) if at.duration_since(used) <= QUIET_PERIOD => {
                BACKOFF.delay_after(self.count).as_secs() as u32
            }
            _ => 0,
        }
    }

    /// Time of the last use.
    pub fn used_at(&mut self) -> Option<&mut Timestamp> {
        self.used_at.as_mut()
    }

    /// Records a use at `now`, which doubles the next delay.
    pub fn advance(&mut self, now: Timestamp) {
        self.count = if self.delay_s(now) == 0 { 1 } else { self.count.saturating_add(1) };
        self.used_at = Some(now);
    }
}

/// `at` plus `seconds`, which may be negative. Clamped to the range of timestamps.
pub fn after(at: Timestamp, seconds: i64) -> Timestamp {
    let end = if seconds < 0 { Timestamp::MIN } else { Timestamp::MAX };
    at.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(end)
}

/// Formats a duration like Go: `10s`, `1m20s`, `5m0s`.
pub fn go_seconds(seconds: u32) -> String {
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, s) => format!("{s}s"),
        (0, m, s) => format!("{m}m{s}s"),
        (h, m, s) => format!("{h}h{m}m{s}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_five_minutes_and_reset_after_ten() {
        let mut now = Timestamp::UNIX_EPOCH;
        let mut backoff = RecentAttempts::default();
        for expected in [0, 10, 20, 40, 80, 160, 300, 300] {
            assert_eq!(backoff.delay_s(now), expected);
            backoff.advance(now);
            now = after(now, 1);
        }
        assert_eq!(backoff.delay_s(after(now, 599)), 300);
        assert_eq!(backoff.delay_s(after(now, 601)), 0);
    }

    #[test]
    fn durations_are_formatted_like_in_go() {
        for (s, text) in [(10, "10s"), (80, "1m20s"), (300, "5m0s"), (3661, "1h1m1s")] {
            assert_eq!(go_seconds(s), text);
        }
    }
}
