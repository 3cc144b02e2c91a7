//! Time limit of a check, which adapts to a disk that is slow but works. Pure.
//!
//! An attempt that takes 5 to 45 s raises the limit to twice its duration, at most 45 s. If such a disk hangs, the taint comes up to 40 s
//! later. The limit is 5 s again after three attempts in a row that take less than 3 s, or after one that takes more than 45 s.

/// Ticks after which an attempt without a result is overdue.
pub const TIMEOUT_TICKS: u32 = 5;
/// An attempt that took this long was a hang, and raises no limit.
const MAX_TICKS: u32 = 45;
/// Number of quick attempts in a row that end a raised limit.
const QUICK_ATTEMPTS: u32 = 3;

#[derive(Default)]
pub struct TimeLimit {
    /// Ticks for which an overdue attempt is tolerated.
    pub extra_ticks: u32,
    quick_attempts: u32,
}

impl TimeLimit {
    /// Adapts to the duration of a completed attempt.
    pub fn record(&mut self, ticks: u32) {
        let is_quick = ticks <= TIMEOUT_TICKS / 2;
        self.quick_attempts = if is_quick { self.quick_attempts + 1 } else { 0 };
        if ticks >= MAX_TICKS || self.quick_attempts == QUICK_ATTEMPTS {
            *self = Self::default();
        } else if ticks >= TIMEOUT_TICKS {
            let limit = (2 * ticks).min(MAX_TICKS);
            self.extra_ticks = self.extra_ticks.max(limit - TIMEOUT_TICKS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_attempts_raise_the_limit_until_quick_ones_or_a_hang() {
        let mut limit = TimeLimit::default();
        for (ticks, expected) in
            [(4, 5), (6, 12), (30, 45), (6, 45), (0, 45), (0, 45), (0, 5), (9, 18), (55, 5)]
        {
            limit.record(ticks);
            assert_eq!(TIMEOUT_TICKS + limit.extra_ticks, expected, "{ticks}");
        }
    }
}
