//! Renewals of Leases whose holders send heartbeats instead of writes. See `docs/develop/leases.md`.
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
