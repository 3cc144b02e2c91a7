//! Renewals of Leases whose holders send heartbeats instead of writes.
//!
//! Agents, electors and servers store their Lease when they acquire it, and then send heartbeats, which every server keeps in memory.
//! Clients still see these Leases renewed: one stored object, the renewal record, states that all marked Leases were renewed at a time.
//!
//! Updates, patches and preconditions apply to the Lease as served. Their transaction is conditional on the stored Lease and on the
//! record. A renewal does not change a Lease's epoch or `managedFields`, and passes no admission.
//!
//! Clients in the server's process, and requests with the header `trireme-stored-leases: true`, read and write the stored Leases and
//! cause no record. The value `false` selects the served ones. Fencing depends on stored Leases, because only a write is a promise.
//!
//! A restore keeps the record and the revisions of all objects, and continues at a higher revision. So Leases are served as at the time
//! of the backup until their holders send heartbeats again. An imported cluster starts without a record.
//!
//! Invariants:
//! - A Lease as served depends only on the stored Lease and the renewal record of the same revision.
//! - A record renews a Lease only for a heartbeat of its holder that arrived after the previous record. Every other Lease
//!   keeps its time and revision, so a server that has missed heartbeats delays renewals and takes none back.
//! - A record is written only for a client that reads or watches a Lease with such a heartbeat.
//! - The only exception: a time that is far ahead of the clocks of a quorum is lowered, also without a heartbeat.
//!
//! Map: `marked`: the marker; `record`: the record and its successor; `schedule`: the time of the next record; `recorder`:
//! heartbeats and writes; `watch`: renewals as events; `clocks`: the time of a quorum.

mod clocks;
mod marked;
mod record;
mod recorder;
mod schedule;
#[cfg(test)]
mod tests;
mod watch;

pub(super) use marked::may_have_marked;
pub(super) use record::{RECORD_KEY, Record};
pub use recorder::Renewals;
pub(super) use watch::RenewalWatch;
