//! Computes `Retry-After` for rejected requests: it grows with the number of rejections (Kubernetes' dropped requests
//! tracker). Pure.

use std::collections::VecDeque;

/// Kubernetes' maxRetryAfter, in seconds.
const MAX_RETRY_AFTER: u64 = 32;

/// Recent rejections. Times are whole seconds of a monotonic clock.
#[derive(Debug)]
pub(super) struct DroppedRequestsTracker {
    /// (second, count), the oldest first, for at most [`MAX_RETRY_AFTER`] seconds.
    history: VecDeque<(u64, u64)>,
    current: (u64, u64),
    retry_after: u64,
    last_increase: Option<u64>,
}

impl Default for DroppedRequestsTracker {
    fn default() -> Self {
        Self { history: VecDeque::new(), current: (0, 0), retry_after: 1, last_increase: None }
    }
}

impl DroppedRequestsTracker {
    /// Counts a rejection. Returns the `Retry-After` in seconds.
    pub(super) fn add(&mut self, second: u64) -> u64 {
        if self.current.0 == second {
            self.current.1 += 1;
            return self.retry_after;
        }
        self.history.push_back(self.current);
        while self.history.front().is_some_and(|(then, _)| second.saturating_sub(*then) > MAX_RETRY_AFTER) {
            self.history.pop_front();
        }
        self.current = (second, 1);
        self.update(second);
        self.retry_after
    }

    /// Doubles `retry_after`, at most once per `retry_after` seconds, if at least three requests per second were
    /// rejected. Decrements it if fewer than one per second were.
    fn update(&mut self, now: u64) {
        let within = |then: u64| then < now && now - then <= self.retry_after;
        let dropped: u64 =
            self.history.iter().filter(|(then, _)| within(*then)).map(|(_, count)| count).sum();
        let may_increase = self.last_increase.is_none_or(|at| now.saturating_sub(at) >= self.retry_after);
        if may_increase && dropped >= 3 * self.retry_after {
            self.retry_after = (self.retry_after * 2).min(MAX_RETRY_AFTER);
            self.last_increase = Some(now);
        } else if dropped < self.retry_after && self.retry_after > 1 {
            self.retry_after -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_doubles_while_many_requests_are_rejected() {
        let mut dropped_requests = DroppedRequestsTracker::default();
        let mut retry_after_values = Vec::new();
        for second in 100..140 {
            for _ in 0..100 {
                retry_after_values.push(dropped_requests.add(second));
            }
        }
        retry_after_values.dedup();
        assert_eq!(retry_after_values, [1, 2, 4, 8, 16, 32]);
    }

    #[test]
    fn retry_after_decreases_when_rejections_are_rare() {
        let mut dropped_requests =
            DroppedRequestsTracker { retry_after: 4, ..DroppedRequestsTracker::default() };
        let retry_after_values: Vec<u64> =
            [200, 210, 220, 230].map(|second| dropped_requests.add(second)).to_vec();
        assert_eq!(retry_after_values, [3, 2, 1, 1]);
    }
}
