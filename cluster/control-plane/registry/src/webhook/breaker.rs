//! Circuit breaker for webhooks that do not respond. After several consecutive timeouts, only one request at a time
//! calls the webhook, and the others fail at once, until it responds.
//!
//! Requests that keep the cluster running have shorter timeouts: see [`Caller`].

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lru::LruCache;
use parking_lot::Mutex;

/// Consecutive timeouts after which ordinary requests fail at once.
const MAX_TIMEOUTS: u32 = 3;
/// Timeout for heartbeats: leases are renewed every 500 ms.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(400);
/// Timeout for other requests that keep the cluster running.
const EXEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before such requests call a slow webhook again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of webhooks whose state is kept.
const MAX_WEBHOOKS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// Time limit of a webhook request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Up to the webhook's own timeout.
    Ordinary,
    /// Up to two seconds, and not at all for a webhook that recently exceeded them.
    Exempt,
    /// Renewals of leases and node status: like `Exempt`, but less than half a second.
    Heartbeat,
}

impl Caller {
    pub(super) fn limit(self, limit: Duration) -> Duration {
        match self {
            Caller::Ordinary => limit,
            Caller::Exempt => limit.min(EXEMPT_TIMEOUT),
            Caller::Heartbeat => limit.min(HEARTBEAT_TIMEOUT),
        }
    }
}

/// Outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Any response, with its duration.
    Responded(Duration),
    Timeout,
    /// No connection, or no response on it: neither slow nor available.
    Failed,
}

/// State of one webhook.
#[derive(Debug, Default)]
struct Breaker {
    /// Consecutive timeouts of ordinary requests.
    timeouts: u32,
    /// A probe is in progress; other requests fail.
    is_probing: bool,
    exempt: ShortTimeoutState,
    heartbeat: ShortTimeoutState,
}

/// State for callers with a short timeout.
#[derive(Debug, Default)]
struct ShortTimeoutState {
    /// The webhook exceeded the timeout.
    slow: bool,
    /// Time of the next attempt.
    next: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    Normal,
    /// Tests whether the webhook responds again.
    Probe,
}

impl Breaker {
    /// Returns `None` if the webhook must not be called.
    fn enter(&mut self, caller: Caller, now: Instant) -> Option<Entry> {
        let failing = self.timeouts > 0;
        match caller {
            Caller::Ordinary if self.timeouts < MAX_TIMEOUTS => Some(Entry::Normal),
            Caller::Ordinary if self.is_probing => None,
            Caller::Ordinary => {
                self.is_probing = true;
                Some(Entry::Probe)
            }
            Caller::Exempt => self.exempt.may_call(failing, now).then_some(Entry::Normal),
            Caller::Heartbeat => self.heartbeat.may_call(failing, now).then_some(Entry::Normal),
        }
    }

    fn leave(&mut self, entry: Entry, caller: Caller, outcome: Option<Outcome>, now: Instant) {
        if entry == Entry::Probe {
            self.is_probing = false;
        }
        match (outcome, caller) {
            (Some(Outcome::Responded(took)), _) => {
                self.timeouts = 0;
                self.exempt.slow = took > EXEMPT_TIMEOUT;
                self.heartbeat.slow = took > HEARTBEAT_TIMEOUT;
            }
            (Some(Outcome::Timeout), Caller::Ordinary) => self.timeouts = self.timeouts.saturating_add(1),
            (Some(Outcome::Timeout), Caller::Exempt) => self.exempt.record_timeout(now),
            (Some(Outcome::Timeout), Caller::Heartbeat) => self.heartbeat.record_timeout(now),
            // Cancelled by the client, or failed at once.
            (Some(Outcome::Failed) | None, _) => {}
        }
    }
}

impl ShortTimeoutState {
    fn may_call(&mut self, failing: bool, now: Instant) -> bool {
        if !self.slow && !failing {
            return true;
        }
        let may = self.next.is_some_and(|next| next <= now);
        if may || self.next.is_none() {
            self.next = Some(now + RETRY_INTERVAL);
        }
        may
    }

    fn record_timeout(&mut self, now: Instant) {
        self.slow = true;
        self.next = Some(now + RETRY_INTERVAL);
    }
}

/// States of all webhooks, by URL.
pub(super) struct Breakers(Mutex<LruCache<String, Arc<Mutex<Breaker>>>>);

impl Default for Breakers {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_WEBHOOKS)))
    }
}

/// Permission for one call. Dropped without an outcome if the client disconnects.
pub(super) struct Permit {
    breaker: Arc<Mutex<Breaker>>,
    entry: Entry,
    caller: Caller,
    outcome: Option<Outcome>,
}

impl Breakers {
    pub(super) fn enter(&self, url: &str, caller: Caller) -> Option<Permit> {
        let mut all = self.0.lock();
        let breaker = match all.get(url) {
            Some(known) => known.clone(),
            None => {
                let fresh = Arc::default();
                all.put(url.to_owned(), Arc::clone(&fresh));
                fresh
            }
        };
        drop(all);
        let entry = breaker.lock().enter(caller, Instant::now())?;
        Some(Permit { breaker, entry, caller, outcome: None })
    }
}

impl Permit {
    pub(super) fn leave(mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.breaker.lock().leave(self.entry, self.caller, self.outcome, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Outcome = Outcome::Responded(Duration::from_millis(1));

    /// A breaker and its clock.
    struct Test(Breaker, Instant);

    impl Test {
        fn new() -> Self {
            Test(Breaker::default(), Instant::now())
        }

        fn enter(&mut self, caller: Caller) -> Option<Entry> {
            self.0.enter(caller, self.1)
        }

        fn leave(&mut self, entry: Entry, caller: Caller, outcome: Option<Outcome>) {
            self.0.leave(entry, caller, outcome, self.1);
        }

        fn call(&mut self, caller: Caller, outcome: Outcome) -> bool {
            let entry = self.enter(caller);
            if let Some(entry) = entry {
                self.leave(entry, caller, Some(outcome));
            }
            entry.is_some()
        }
    }

    #[test]
    fn circuit_opens_after_max_timeouts_and_allows_one_probe() {
        let mut test = Test::new();
        for _ in 0..MAX_TIMEOUTS {
            assert_eq!(test.enter(Caller::Ordinary), Some(Entry::Normal));
            test.leave(Entry::Normal, Caller::Ordinary, Some(Outcome::Timeout));
        }
        assert_eq!(test.enter(Caller::Ordinary), Some(Entry::Probe));
        assert_eq!(test.enter(Caller::Ordinary), None);
        test.leave(Entry::Probe, Caller::Ordinary, Some(Outcome::Timeout));
        // A cancelled probe lets the next request try.
        assert_eq!(test.enter(Caller::Ordinary), Some(Entry::Probe));
        test.leave(Entry::Probe, Caller::Ordinary, None);
        assert_eq!(test.enter(Caller::Ordinary), Some(Entry::Probe));
        test.leave(Entry::Probe, Caller::Ordinary, Some(FAST));
        assert_eq!((test.0.timeouts, test.0.is_probing), (0, false));
        assert_eq!(test.enter(Caller::Ordinary), Some(Entry::Normal));
    }

    #[test]
    fn response_resets_the_timeout_count_and_connection_failure_does_not() {
        let mut test = Test::new();
        for outcome in [Outcome::Timeout, Outcome::Timeout, FAST, Outcome::Timeout, Outcome::Timeout] {
            assert!(test.call(Caller::Ordinary, outcome));
        }
        assert!(test.call(Caller::Ordinary, Outcome::Failed));
        assert_eq!(test.0.timeouts, 2);
    }

    #[test]
    fn exempt_callers_skip_failing_webhooks_until_the_retry_interval() {
        let mut test = Test::new();
        test.call(Caller::Ordinary, Outcome::Timeout);
        for caller in [Caller::Heartbeat, Caller::Exempt] {
            assert!(!test.call(caller, FAST));
        }
        test.1 += RETRY_INTERVAL;
        assert!(test.call(Caller::Exempt, Outcome::Timeout));
        assert!(!test.call(Caller::Exempt, FAST));
        assert!(test.call(Caller::Heartbeat, FAST));
        assert!(test.call(Caller::Heartbeat, FAST));
        assert_eq!(test.0.timeouts, 0);
    }

    #[test]
    fn short_timeout_callers_keep_separate_state_and_retry_later() {
        for (caller, slow) in [(Caller::Heartbeat, 500), (Caller::Exempt, 2500)] {
            let mut test = Test::new();
            assert!(test.call(caller, Outcome::Timeout));
            assert!(!test.call(caller, FAST));
            assert_eq!(test.0.timeouts, 0, "others may have more time");
            assert!(test.call(Caller::Ordinary, Outcome::Responded(Duration::from_millis(slow))));
            assert!(!test.call(caller, FAST));
            test.1 += RETRY_INTERVAL;
            assert!(test.call(caller, FAST));
            assert!(test.call(caller, Outcome::Timeout));
            assert!(test.call(Caller::Ordinary, FAST));
            assert!(test.call(caller, FAST));
        }
    }
}
