//! The renewal record: Leases as they are served with it, and its successor.
//!
//! The record is the object `/trireme/renewals/record`. It lists the exceptions, with about 100 bytes for each silent holder. A renewed
//! Lease is served with the record's time as `renewTime`, and with the record's revision as `resourceVersion`.
//!
//! | Lease | the next record |
//! |---|---|
//! | has had no heartbeat since the last record, as far as the writing server knows | keeps its time and revision |
//! | had its last heartbeat within 10 s | renews it with the record's time, which can thus be 10 s after the holder's death |
//! | had its last heartbeat earlier | renews it with the time of that heartbeat |
//! | has a time ahead of the record's | adds a second for a heartbeat, because Kubernetes' node controller counts only later times |
//! | is written while the record is on its way | does not cover it |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use store::{Precondition, Revision};

use super::marked::{LEASES, Marked, with_renew_time};
use super::schedule::INTERVAL;
use crate::storage::object::{Object, Origin};

pub(crate) const RECORD_KEY: &str = "/trireme/renewals/record";
/// Step of a time that is ahead of the clock. Kubernetes' leader election compares whole seconds, and its node controller
/// counts only later times.
const MIN_STEP: Duration = Duration::from_secs(1);
/// A time is lowered if it is further ahead of the clocks of a quorum. A smaller lead vanishes by itself.
const MAX_LEAD: Duration = Duration::from_secs(60);

/// States that every marked Lease was renewed at one time, with exceptions. The default stands for a store without a record.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(skip)]
    pub(super) revision: Revision,
    /// Revision of the view from which the record was made. Leases that were written later are served as stored.
    basis: Revision,
    time: Timestamp,
    /// By `NAMESPACE/NAME`.
    exceptions: BTreeMap<String, Renewal>,
    /// Leases whose time this record has lowered.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    lowered: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Renewal {
    /// The Lease is served as stored.
    Stored,
    /// An earlier record has renewed it.
    Kept(Timestamp, Revision),
    /// This record renews it.
    At(Timestamp),
}

impl Record {
    /// A record that cannot be parsed covers no Lease, and the next one replaces it.
    pub(super) fn parse(json: &[u8], revision: Revision) -> Self {
        let parsed = serde_json::from_slice::<Self>(json)
            .inspect_err(|error| tracing::warn!(%error, "cannot parse the renewal record of Leases"));
        Self { revision, ..parsed.unwrap_or_default() }
    }

    /// Returns the precondition that this is the newest record.
    pub(super) fn precondition(&self) -> Precondition {
        let key = RECORD_KEY.to_owned();
        match self.revision {
            0 => Precondition::Absent { key },
            revision => Precondition::AtRevision { key, revision },
        }
    }

    /// Returns a stored object as it is served.
    pub(crate) fn serve(&self, stored: Object) -> Object {
        if Marked::of(&stored).is_none() {
            return stored;
        }
        let origin = Origin { revision: stored.revision, record: self.precondition() };
        let renewed = self.renewal(&stored).and_then(|(time, revision)| renew(&stored, time, revision));
        renewed.unwrap_or(stored).with_origin(origin)
    }

    /// Returns the time and revision with which a marked Lease is served, unless they are the stored ones.
    pub(super) fn renewal(&self, stored: &Object) -> Option<(Timestamp, Revision)> {
        if stored.revision > self.basis {
            return None;
        }
        match self.exceptions.get(name_of(stored)).copied().unwrap_or(Renewal::At(self.time)) {
            Renewal::Stored => None,
            Renewal::Kept(time, revision) => Some((time, revision)),
            Renewal::At(time) => Some((time, self.revision)),
        }
    }

    /// Returns whether this record was made with the Lease in view, and has not renewed it.
    pub(super) fn has_passed_over(&self, stored: &Object) -> bool {
        stored.revision <= self.basis && self.renewal(stored).is_none_or(|(_, at)| at != self.revision)
    }

    pub(super) fn has_lowered(&self, key: &str) -> bool {
        key.strip_prefix(LEASES).is_some_and(|name| self.lowered.contains(name))
    }

    /// Returns whether the next record would lower the time of a marked Lease.
    pub(super) fn must_lower(&self, stored: &Object, marked: &Marked, quorum: Option<Timestamp>) -> bool {
        quorum.is_some_and(|quorum| is_far_ahead(self.served_time(stored, marked), quorum))
    }

    fn served_time(&self, stored: &Object, marked: &Marked) -> Timestamp {
        self.renewal(stored).map_or(marked.renewed, |(time, _)| time)
    }

    /// Returns the next record for the stored Leases at revision `basis`; `None` if it would renew none. `silence` takes a
    /// key and a holder, and returns the age of the last heartbeat if that arrived after this record. `quorum` is the time
    /// by the clocks of a quorum, if that is known.
    pub(super) fn next(
        &self,
        leases: impl Iterator<Item = Object>,
        basis: Revision,
        now: Timestamp,
        quorum: Option<Timestamp>,
        silence: impl Fn(&str, &str) -> Option<Duration>,
    ) -> Option<Self> {
        let time = now.max(step(self.time));
        let time = match quorum {
            Some(quorum) if is_far_ahead(self.time, quorum) => quorum,
            Some(quorum) if is_far_ahead(time, quorum) => quorum.max(self.time),
            _ => time,
        };
        let mut next = Self { basis, time, ..Self::default() };
        let mut renews_any = false;
        for lease in leases {
            let marked = Marked::of(&lease);
            // Another server may be able to decrypt the Lease, and find a marker.
            if marked.is_none() && lease.bytes().is_ok() {
                continue;
            }
            let last = self.renewal(&lease);
            let renewed = marked.and_then(|marked| {
                if self.must_lower(&lease, &marked, quorum) {
                    next.lowered.insert(name_of(&lease).to_owned());
                    return Some(time);
                }
                next_time(self.served_time(&lease, &marked), time, silence(&lease.key, &marked.holder)?)
            });
            renews_any |= renewed.is_some();
            let kept = last.map_or(Renewal::Stored, |(time, revision)| Renewal::Kept(time, revision));
            let renewal = renewed.map_or(kept, Renewal::At);
            if renewal != Renewal::At(time) {
                next.exceptions.insert(name_of(&lease).to_owned(), renewal);
            }
        }
        renews_any.then_some(next)
    }
}

/// Returns a marked Lease with another time and revision.
pub(super) fn renew(stored: &Object, time: Timestamp, revision: Revision) -> Option<Object> {
    Some(stored.replaced(&with_renew_time(stored, time)?, revision))
}

/// Recent heartbeats share the time of the record, which keeps it small. An older one counts with its own time.
fn next_time(served: Timestamp, shared: Timestamp, silence: Duration) -> Option<Timestamp> {
    if silence > INTERVAL {
        return shared.checked_sub(silence).ok().filter(|heard| *heard > served);
    }
    Some(if shared > served { shared } else { step(served) })
}

fn is_far_ahead(time: Timestamp, quorum: Timestamp) -> bool {
    quorum.checked_add(MAX_LEAD).is_ok_and(|limit| time > limit)
}

fn step(time: Timestamp) -> Timestamp {
    time.checked_add(MIN_STEP).unwrap_or(time)
}

fn name_of(lease: &Object) -> &str {
    &lease.key[LEASES.len()..]
}
