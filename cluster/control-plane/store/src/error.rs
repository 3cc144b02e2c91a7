//! One error type per operation; each message states the problem and what to do.

use std::path::{Path, PathBuf};

use crate::common::codec::CodecError;
use crate::common::member::MemberId;
use crate::common::version::Version;
use crate::object::Revision;

/// Error of [`crate::Store::open`], with its remedy.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process uses the data directory.
    #[error(
        "{path} is locked by another process: stop that process, or give this server another data directory"
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The operating system returned an error.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// Operation that failed.
        action: &'static str,
        /// File or directory.
        path: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// A file is damaged in its acknowledged part.
    #[error(
        "{path} is damaged at byte {offset}: {problem}. This member must not vote with it. If a quorum of other servers runs, empty this server's data directory and join again with --join and a new token, which replaces this member. Otherwise keep the directory, and run `trireme admin recover` with the intact data directories or restore a snapshot"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Byte offset of the damage.
        offset: u64,
        /// Description of the damage.
        problem: String,
    },
    /// A file or directory cannot be used.
    #[error("cannot use {path}: {problem}")]
    Unusable {
        /// File or directory.
        path: PathBuf,
        /// Reason.
        problem: String,
    },
    /// The data directory belongs to another member.
    #[error(
        "{path} belongs to member {found}, but this server is recorded as member {expected} (member.json): they come from different servers. Restore the matching file, or set another data directory"
    )]
    ForeignDirectory {
        /// Data directory.
        path: PathBuf,
        /// Member that the directory belongs to.
        found: MemberId,
        /// Configured id of this member.
        expected: MemberId,
    },
    /// The data directory was restored to an older state.
    #[error(
        "{path} was restored to an older state, which lacks log entries that this member has acknowledged: it must not vote with it. Remove this member from the cluster, empty its data directory and join it again with --join and a new token"
    )]
    Outdated {
        /// Data directory.
        path: PathBuf,
    },
    /// The cluster uses formats of a newer release.
    #[error(
        "the data in {path} belongs to a cluster of version {found}, this release supports versions up to {supported}: start release {found} or a newer one"
    )]
    ClusterVersion {
        /// Data directory.
        path: PathBuf,
        /// Version of the cluster.
        found: Version,
        /// Version of this release.
        supported: Version,
    },
    /// The file has a format that this version does not support.
    #[error(
        "{path} has format version {found}, this release supports versions up to {supported}: start the release that wrote it, or a newer one"
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// Format of the file.
        found: u32,
        /// Newest supported format.
        supported: u32,
    },
    /// Listening on the peer port failed.
    #[error("cannot listen for peers on {addr}: {source}")]
    Listen {
        /// Address.
        addr: String,
        /// Cause.
        source: std::io::Error,
    },
    /// Invalid configuration.
    #[error("invalid configuration: {problem}")]
    Config {
        /// Description of the problem.
        problem: String,
    },
    /// Raft did not start.
    #[error("cannot start Raft: {problem}")]
    Raft {
        /// openraft's error message.
        problem: String,
    },
}

impl OpenError {
    /// Returns the error for a file that does not decode: a newer format, or else damage at `offset`.
    pub(crate) fn undecodable(path: &Path, offset: u64, error: &CodecError) -> OpenError {
        let path = path.to_owned();
        match *error {
            CodecError::Version { found, known } if found > known => {
                OpenError::Format { path, found: found.into(), supported: known.into() }
            }
            _ => OpenError::Damaged { path, offset, problem: error.to_string() },
        }
    }

    /// Returns a function that adds the failed operation and the path to an I/O error.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> OpenError {
        let path = path.to_owned();
        move |source| OpenError::Io { action, path, source }
    }
}

/// Error of a write.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Certainly not applied, now or later.
    #[error("rejected: {0}")]
    Rejected(#[from] Rejection),
    /// It may have been applied, or may still be: read before retrying.
    #[error("outcome unknown: {0}")]
    Unknown(UnknownReason),
}

/// Reason for the rejection of a write, which is certainly not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum Rejection {
    /// A precondition failed, or there was no object to delete.
    #[error("conflict on {key} (guard {precondition:?}, current revision {current:?})")]
    Conflict {
        /// Index of the precondition in the transaction; `None` for a delete without an object.
        precondition: Option<u32>,
        /// The key.
        key: String,
        /// Current revision of the object; `None` if there is none.
        current: Option<Revision>,
    },
    /// The lease is no longer in the writer's epoch.
    #[error("fenced: {key} is in epoch {current:?}")]
    StaleEpoch {
        /// Index of the precondition.
        precondition: u32,
        /// Key of the lease.
        key: String,
        /// Current epoch of the lease; `None` if it was deleted.
        current: Option<String>,
    },
    /// No leader is known or reachable, or no quorum is.
    #[error("no quorum: {reason}")]
    NoQuorum {
        /// Details.
        reason: String,
    },
    /// This store has not joined a cluster yet.
    #[error("this store has not joined a cluster yet")]
    NotReady,
    /// The store is at its size limit and the write would grow it.
    #[error("storage is full: {used} of {limit} bytes; deletes still work")]
    StorageFull {
        /// Bytes in use.
        used: u64,
        /// The limit.
        limit: u64,
    },
    /// So many disks are nearly full that no quorum has space, and the write would grow the store.
    #[error("no quorum of servers has disk space: {disks}; deletes still work")]
    DiskFull {
        /// Addresses of the members whose disks are nearly full, with their free space.
        disks: String,
    },
    /// An object or the whole transaction exceeds a limit.
    #[error("{what} is too large: {size}, the limit is {limit}")]
    TooLarge {
        /// Name of the value that is too large.
        what: String,
        /// Its size.
        size: u64,
        /// The limit.
        limit: u64,
    },
    /// Invalid transaction.
    #[error("invalid transaction: {reason}")]
    Invalid {
        /// Reason.
        reason: String,
    },
    /// Too many proposals are waiting.
    #[error("overloaded: {waiting} proposals are waiting")]
    Overloaded {
        /// Number of waiting proposals.
        waiting: u64,
    },
    /// The store is shutting down.
    #[error("shutting down")]
    ShuttingDown,
}

/// Reason for the unknown outcome of a write.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum UnknownReason {
    /// Not committed before the timeout.
    #[error("not committed within {waited_ms} ms")]
    Timeout {
        /// Timeout in milliseconds.
        waited_ms: u64,
    },
    /// Leadership changed, or the connection to the leader broke, while the write was in flight.
    #[error("the leader changed")]
    LeaderLost,
    /// The store stopped while the write was in flight.
    #[error("the store stopped")]
    Stopped,
    /// This member stopped because of an internal fault.
    #[error("this member failed: {problem}")]
    Fault {
        /// Description of the fault.
        problem: String,
    },
    /// This member stopped, because it has no quorum without members whose release is too old.
    #[error("{problem}")]
    SkippedRelease {
        /// The other member, and the way to upgrade.
        problem: String,
    },
}

/// Error of a read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Leadership was not confirmed in time.
    #[error("no quorum: {reason}")]
    NoQuorum {
        /// Details.
        reason: String,
    },
    /// This store has not joined a cluster yet.
    #[error("this store has not joined a cluster yet")]
    NotReady,
    /// The store is shutting down.
    #[error("shutting down")]
    ShuttingDown,
}

/// The requested revision is outside the retained history.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("revision {requested} is not available: the history covers revisions {oldest} to {newest}")]
pub struct Compacted {
    /// Requested revision.
    pub requested: Revision,
    /// Oldest available revision.
    pub oldest: Revision,
    /// Newest revision on this member.
    pub newest: Revision,
}

/// Reason for refusing a watch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The first events of the watch are no longer retained.
    #[error(transparent)]
    Compacted(#[from] Compacted),
    /// This member is isolated: watch on another one.
    #[error("no quorum: {reason}")]
    NoQuorum {
        /// Details.
        reason: String,
    },
}

/// Error of a membership change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum MembershipError {
    /// No leader is known, or it cannot be reached.
    #[error("no quorum: {reason}")]
    NoQuorum {
        /// Details.
        reason: String,
    },
    /// This store has not joined a cluster yet.
    #[error("this store has not joined a cluster yet")]
    NotReady,
    /// The store already belongs to a cluster that this call did not create.
    #[error("this store already belongs to a cluster of members {members:?}")]
    AlreadyMember {
        /// Members of that cluster.
        members: Vec<MemberId>,
    },
    /// The change could lose the quorum.
    #[error("refused: {reason}")]
    Unsafe {
        /// Reason.
        reason: String,
    },
    /// The new member did not catch up in time; call again to resume.
    // A joining server recognizes this error by the words "is not caught up yet".
    #[error("member {id} is not caught up yet ({}): retry to resume", describe_lag(.behind))]
    CatchingUp {
        /// The member.
        id: MemberId,
        /// Number of log entries it lacks; `None` if it never responded.
        behind: Option<u64>,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress: retry")]
    Busy,
    /// The change may have been made: call again, it is idempotent.
    #[error("outcome unknown: {reason}; retry, the change is idempotent")]
    Unknown {
        /// Reason.
        reason: String,
    },
    /// The store is shutting down.
    #[error("shutting down")]
    ShuttingDown,
}

fn describe_lag(behind: &Option<u64>) -> String {
    match behind {
        Some(1) => "1 log entry behind".to_owned(),
        Some(entries) => format!("{entries} log entries behind"),
        None => "no response".to_owned(),
    }
}
