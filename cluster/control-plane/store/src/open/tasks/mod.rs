//! Background tasks of an open store; each runs until the store is cancelled.
//!
//! `leadership.rs` publishes leader and membership; `events.rs` dispatches events to watchers; `expiry.rs` deletes
//! expired objects; `isolation.rs` ends watches on members
//! without a quorum; `faults.rs` stops a member whose log or Raft fails; `cluster_version.rs` raises the cluster version;
//! `known_peers.rs` stores data directories and acknowledged log entries of the peers; `quiescence.rs` detects an idle cluster;
//! `slow_disk.rs` transfers leadership if the disk hangs, `low_disk.rs` if it is nearly full;
//! `state_comparison.rs` compares the objects of all members.

mod cluster_version;
mod events;
mod expiry;
mod faults;
mod isolation;
mod known_peers;
mod leadership;
mod low_disk;
mod quiescence;
mod slow_disk;
mod state_comparison;

pub(crate) use self::cluster_version::{ClusterVersionRaiser, lowest_release, set_version};
pub(crate) use self::events::EventDispatcher;
pub(crate) use self::expiry::Expiry;
pub(crate) use self::faults::FaultMonitor;
pub(crate) use self::isolation::IsolationMonitor;
pub(crate) use self::known_peers::KnownPeersWriter;
pub(crate) use self::leadership::LeadershipPublisher;
pub(crate) use self::low_disk::LowDiskMonitor;
pub(crate) use self::quiescence::QuiescenceMonitor;
pub(crate) use self::slow_disk::SlowDiskMonitor;
pub(crate) use self::state_comparison::{StateComparison, WRONG_STATE};
