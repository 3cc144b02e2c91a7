//! Success and failure thresholds of probes. Pure.

use std::time::Duration;

use base::Backoff;
use k8s_openapi::api::core::v1::Probe;

use crate::pod::input::ProbeKind;

/// Number of consecutive results that change the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    pub successes: u32,
    pub failures: u32,
    /// State before the first result; `None` if the first success is also reported.
    pub initial: Option<bool>,
}

impl Thresholds {
    /// A container counts as live until its probe fails. The other probes report their first state, whichever it is: an
    /// adopted container may be ready already.
    pub fn of(probe: &Probe, kind: ProbeKind) -> Self {
        let at_least_one = |n: Option<i32>, default| n.unwrap_or(default).max(1) as u32;
        Thresholds {
            successes: at_least_one(probe.success_threshold, 1),
            failures: at_least_one(probe.failure_threshold, 3),
            initial: match kind {
                ProbeKind::Liveness => Some(true),
                ProbeKind::Readiness | ProbeKind::Startup => None,
            },
        }
    }
}

/// Early attempts within the first period of a container that is not ready, so that it need not wait a whole period
/// after becoming ready. Their failures do not count: the first regular probe could as well have come a period later.
#[derive(Debug)]
pub struct EarlyAttempts {
    backoff: Backoff,
    left: Duration,
}

impl EarlyAttempts {
    const FIRST: Duration = Duration::from_millis(50);

    pub fn new(kind: ProbeKind, period: Duration) -> Self {
        let left = if kind == ProbeKind::Liveness { Duration::ZERO } else { period };
        EarlyAttempts { backoff: Backoff::exact(Self::FIRST, Duration::MAX), left }
    }

    /// Delay until the next early attempt; `None` once failures count.
    pub fn next(&mut self) -> Option<Duration> {
        let wait = self.backoff.next_delay();
        self.left = self.left.checked_sub(wait)?;
        Some(wait)
    }

    pub fn end(&mut self) {
        self.left = Duration::ZERO;
    }
}

/// Counts consecutive results.
#[derive(Clone, Debug)]
pub struct Counter {
    thresholds: Thresholds,
    state: Option<bool>,
    last: bool,
    consecutive: u32,
}

impl Counter {
    pub fn new(thresholds: Thresholds) -> Self {
        Counter { thresholds, state: thresholds.initial, last: false, consecutive: 0 }
    }

    /// Returns the new state if this result changed it.
    pub fn record(&mut self, healthy: bool) -> Option<bool> {
        self.consecutive =
            if self.consecutive > 0 && self.last == healthy { self.consecutive + 1 } else { 1 };
        self.last = healthy;
        let needed = if healthy { self.thresholds.successes } else { self.thresholds.failures };
        if self.consecutive < needed || self.state == Some(healthy) {
            return None;
        }
        self.state = Some(healthy);
        Some(healthy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_attempts_fill_one_period() {
        let mut early = EarlyAttempts::new(ProbeKind::Readiness, Duration::from_secs(1));
        let waits: Vec<u128> = std::iter::from_fn(|| early.next()).map(|w| w.as_millis()).collect();
        assert_eq!(waits, [50, 100, 200, 400]);
        assert_eq!(EarlyAttempts::new(ProbeKind::Liveness, Duration::from_secs(1)).next(), None);
    }

    #[test]
    fn consecutive_results_change_the_state() {
        let cases: [(ProbeKind, i32, i32, &str, &str); 7] = [
            (ProbeKind::Readiness, 1, 2, "---", " -"),
            (ProbeKind::Readiness, 1, 3, "+", "+"),
            (ProbeKind::Readiness, 2, 3, "+-++", "   +"),
            (ProbeKind::Readiness, 1, 2, "+-+--", "+   -"),
            (ProbeKind::Liveness, 1, 3, "++--+---", "       -"),
            (ProbeKind::Startup, 1, 2, "-+", " +"),
            (ProbeKind::Startup, 1, 2, "--", " -"),
        ];
        for (kind, successes, failures, outcomes, expected) in cases {
            let probe = Probe {
                success_threshold: Some(successes),
                failure_threshold: Some(failures),
                ..Probe::default()
            };
            let mut counter = Counter::new(Thresholds::of(&probe, kind));
            let got: String = outcomes
                .chars()
                .map(|c| match counter.record(c == '+') {
                    Some(true) => '+',
                    Some(false) => '-',
                    None => ' ',
                })
                .collect();
            assert_eq!(got.trim_end(), expected, "{kind:?} {outcomes}");
        }
    }
}
