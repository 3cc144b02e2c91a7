//! The time at which a server may write the next record. It is measured on the monotonic clock, from the moment at which the
//! server saw the last one.
//!
//! A server writes a record when a client reads or watches a marked Lease with a new heartbeat, and the last record is 10 s old. Servers
//! that did not write the last one wait 11 s, so that only one proposes. The wait is 2 s after a server's start, and for a request that
//! names a Lease in `kube-system` which the last record has passed over.

use std::time::Duration;

use store::Revision;
use tokio::time::Instant;

/// Interval between records while clients read or watch. A kubelet renews its Lease as often.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time between two attempts. A server that has just started also collects heartbeats for this long.
pub(super) const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// Additional wait of the servers that did not write the last record, so that only one proposes the next.
const DEFERENCE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Schedule {
    /// Revision of the newest record; 0 without one.
    pub revision: Revision,
    /// Time at which this server saw that record first.
    pub seen: Option<Instant>,
    /// Revision of the last record that this server wrote.
    pub written: Revision,
    /// Revision of the record that existed when this server started. Its age is unknown.
    first: Option<Revision>,
}

impl Schedule {
    pub(super) fn observe(&mut self, revision: Revision, now: Instant) {
        self.first.get_or_insert(revision);
        if revision > self.revision {
            self.revision = revision;
            self.seen = Some(now);
        }
    }

    /// Returns the time until the next record is due.
    pub(super) fn remaining(&self, is_urgent: bool, now: Instant) -> Duration {
        let interval = if is_urgent || self.first == Some(self.revision) {
            MIN_INTERVAL
        } else if self.written == self.revision {
            INTERVAL
        } else {
            INTERVAL + DEFERENCE
        };
        self.seen.map_or(Duration::ZERO, |seen| (seen + interval).saturating_duration_since(now))
    }
}
