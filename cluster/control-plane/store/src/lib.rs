//! Replicated object store: every API server replica embeds one member.
//!
//! # Responsibilities
//! Objects (opaque bytes with indexed labels and fields) at keys, their history, and consensus on them through
//! Raft: log, snapshots, membership, and the connections between members. The store is independent of Kubernetes
//! and imports none of our other crates.
//!
//! # Contract
//! - **Revision**: one counter for the whole store, +1 for each committed [`Txn`] (and for each object that
//!   expires). Replicas apply the same writes in the same order: the same revision is the same state on every
//!   replica. At apply the revision is spliced into the object's bytes, which never change afterwards: reads and
//!   watches return them ready to be sent.
//! - **Write** ([`Store::propose`]): preconditions and operations, all or nothing. `Ok`: synced to the disks of a quorum
//!   and applied on this replica (which therefore reads its own writes, even with [`Consistency::Local`]).
//!   [`WriteError::Rejected`]: certainly not applied, now or later. [`WriteError::Unknown`]: possibly applied. A
//!   write is applied at most once, however often it was sent: a ticket (member, start, number) goes through the
//!   log with it. The store therefore retries internally, across leader changes, until the outcome is certain or
//!   the timeout has passed.
//! - **Read** ([`Store::view`]): `Linearizable` includes every write acknowledged by any member before the call
//!   (ReadIndex; waiting reads share one round). `Local` answers at once and never goes backwards while the
//!   process lives. A [`View`] is immutable and blocks neither reads nor writes.
//! - **History** ([`Store::view_at`]): every revision of the last minutes, also after a restart, a leader change
//!   or the installation of a snapshot: snapshots include the history. Only time during which the cluster ran counts,
//!   and the newest changes are retained whatever their age.
//! - **Watch** ([`Store::watch`]): every event after a revision, exactly once, in the order of revisions, without
//!   gaps, from any replica. Events of one transaction have one revision and become available together; a client must
//!   have received all of them before it resumes from that revision ([`WatchStream::is_within_revision`]), or have
//!   the others repeated ([`WatchStream::repeat_start_revision`]). [`WatchItem::Progress`] (a bookmark) gives the
//!   revision up to which everything was delivered: at once after catching up, and then at an interval. A slow
//!   watcher continues from the history; it ends with [`WatchEnd::Compacted`] when that no longer has its next event.
//!   Watchers never slow down writes, and the memory of events that wait for them is limited. A watch never stays
//!   open without being served: on a member that was removed, or has had no contact with a quorum or received nothing from the
//!   leader for a few seconds more than two of the longest elections, watches end with [`WatchEnd::NoQuorum`], and new ones are refused until
//!   contact is restored. [`Store::follow`] is for the server's own caches, which stay open.
//! - **Time** is part of the log entries. It advances evenly across leader changes and restarts, regardless of the
//!   clocks of the members; it stands still while none runs. An object with a TTL is deleted by a proposal of the
//!   leader, as an ordinary delete event, soon after it expires (not exactly then), as long as there is a quorum.
//! - **Membership** ([`Store::add_member`], [`Store::promote_member`], [`Store::remove_member`]): the leader
//!   changes it in steps, each of which is safe on its own; repeating the call resumes an interrupted change.
//!   Changes that could lose the quorum are refused: a majority of the new voters must respond first. A new member
//!   at the address of a dead one replaces it, in one change. A removed member that still runs learns of its
//!   removal from the others: it logs what to do, and refuses reads and writes.
//! - **Broadcast** ([`Store::broadcasts`]): a message for all running members, without order, log or disk. The sender learns
//!   whether all have received it.
//! - **Peers** use one version of the wire protocol, which the first frame in each direction contains: a member
//!   with another version is refused, and both sides log the two versions.
//! - **Releases**: the cluster version ([`Version`]) is at most the lowest release of all members. New formats are used only when it
//!   has reached their release. [`Store::lower_cluster_version`] lets members go back to the previous one. A write that the leader cannot decode is
//!   rejected, and never enters the log. A member refuses peers that are older than the previous release, and stops if the
//!   others are no quorum.
//! - **Leadership**: a leader that cannot exchange messages with a quorum in both directions is replaced after the
//!   minimum election timeout, and stops acting as leader after the maximum. If responses arrive late, or an
//!   unresponsive leader was just replaced, the leader gets more time, up to ten heartbeats; time in which a
//!   member itself was not scheduled does not count. Reads never rely on a leader lease. In a
//!   [quiescent](Store::quiescent) cluster these times start with the next request or heartbeat. Where the others cannot
//!   confirm the failure at once, an election follows after up to four times [`Timings::round_trip`].
//! - **Snapshots** ([`Store::snapshot`], [`offline`]): the whole state at one revision, as a stream that blocks
//!   neither reads nor writes. A cluster restored from one continues at a revision higher than any that clients
//!   can have seen.
//! - **Slow members** cost themselves, not the cluster: the log is kept for them up to a limit, then they get a snapshot.
//! - **Passive members** vote and store. One that wins an election transfers its leadership when an active voter has its log.
//! - **Limits** ([`Limits`]): exceeding one gives an error that names it. At the size limit, writes that grow the
//!   store are refused, deletes work, and objects with a TTL are removed early.
//! - **Disk space**: a member whose disk is nearly full compacts its log, and transfers its leadership if a quorum has
//!   space. Only if none has, every member refuses writes that grow the store, with an error that names the disks; small
//!   writes of a high [`Priority`] continue. If a disk becomes full nevertheless, a reserved file (the ballast) is
//!   deleted, so that deletes and restarts still work.
//! - **Faults**: a member whose disk fails, or whose acknowledged data is damaged, leaves the consensus and
//!   reports why ([`Store::stopped`], [`OpenError`]); it never guesses. A torn tail of the log that was never
//!   acknowledged is truncated at start. A member whose data directory was restored to an older state is refused
//!   by every peer that has connected to a later start of that directory, and stops permanently if the leader has acknowledgements of log
//!   entries that it lacks. A leader whose disk hangs transfers its leadership. A value file that cannot be read aborts
//!   the process ([`Value::bytes`]).
//!
//! Not guaranteed: the order of proposals that wait at the same time; that a `Local` view after a power failure is
//! as new as before it.
//!
//! # Path of a write
//! ```text
//! propose -> proposer.rs: a ticket -> (peers: to the leader) -> batcher.rs: one entry for all waiting
//! proposals -> openraft -> wal/: one write, one fsync; the same bytes to the peers -> quorum
//! -> state_machine/: apply on every member, publish the new state -> the caller -> watch/: the watchers
//! ```
//!
//! # Map
//! | path | content |
//! |---|---|
//! | `store/`, `open/`, `config/` | the public interface; the start, with the background tasks; configuration and limits |
//! | `writes/`, `reads/`, `watch/` | proposals and their batches; linearizable reads; watches |
//! | `state_machine/`, `state/`, `raft.rs` | openraft's state machine and handle; the state and its changes; log entries |
//! | `leadership/`, `membership/` | the leader, its health and quiescence; changes of the members |
//! | `peer/`, `peer_server/` | connections to the other members; their requests |
//! | `files/`, `compaction.rs`, `disk/` | the log, snapshots and value files; their compaction; the disk behind a trait |
//! | `object/`, `error.rs`, `clock/`, `common/` | objects and transactions; errors; time; small shared parts |
//! | `sabotage.rs` | fault injection for the simulator |

mod clock;
mod common;
mod compaction;
mod config;
mod disk;
mod error;
pub mod files;
mod leadership;
mod membership;
mod object;
mod open;
mod peer;
mod peer_server;
mod raft;
mod reads;
mod sabotage;
mod state;
mod state_machine;
mod store;
mod watch;
mod writes;

pub use clock::Clock;
pub use clock::aligned_timer::AlignedTimer;
pub use common::member::{Member, MemberId};
pub use common::version::Version;
pub use config::{DEFAULT_HISTORY, Limits, StoreConfig, Timings};
pub use disk::blocking::{BlockingExecutor, SimulatedDelay, block_in_place, on_thread_idle};
pub use disk::{Disk, DiskFile, DiskSpace, HostDisk, disable_fsync};
pub use error::{
    Compacted, MembershipError, OpenError, ReadError, Rejection, UnknownReason, WatchError, WriteError,
};
pub use files::snapshot::SnapshotStream;
pub use leadership::Leadership;
pub use object::{
    Applied, EventKind, Head, Object, Op, PREFETCH_DISTANCE, Pairs, Precondition, Put, Revision, SpliceRange,
    Txn, Value,
};
pub use open::Environment;
pub use peer::broadcast::Broadcasts;
pub use peer::{CertificateCheck, Incoming, Listener, Network, Socket};
pub use sabotage::{SABOTAGES, Sabotage, choose as choose_sabotage};
pub use state::view::{Consistency, View};
pub use store::Store;
pub use store::cluster_version::VersionError;
pub use store::inspect::LogRecord;
pub use store::status::Status;
pub use watch::{Event, WatchEnd, WatchItem, WatchRequest, WatchStream};
pub use writes::validation::Priority;
