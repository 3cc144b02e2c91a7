//! State of the store, and its changes by log entries.
//!
//! `root.rs` is the immutable state that readers share; `apply.rs` applies log entries to it, deterministically;
//! `published.rs` is the newest state that readers see; `checksum.rs` compares the objects of replicas;
//! `changed_keys.rs` records what the next incremental snapshot writes; `deltas.rs` lets similar values share memory.
//! `view.rs` is the state at one revision, for callers.

mod apply;
mod changed_keys;
mod checksum;
mod deltas;
mod published;
mod root;
#[cfg(test)]
mod tests;
pub(crate) mod view;

pub(crate) use self::apply::{HistoryLimits, Outcome, Session, State};
pub(crate) use self::changed_keys::ChangedKeys;
pub(crate) use self::checksum::{ComparisonPoints, StateChecksum};
pub(crate) use self::published::{LogTime, Published};
pub(crate) use self::root::{Change, Objects, Root, prefetched};
