//! Messages between peers; openraft's own are in `raft_messages.rs`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::common::codec::{self, CodecError, Raw};
use crate::common::member::{Member, MemberId};
use crate::disk::DiskSpace;
use crate::error::MembershipError;
use crate::peer::raft_messages::AppendRequest;
use crate::raft::{Entry, EntryRef, LogId, Vote};

/// First message of a connecting member. The number of starts of its data directory is in the id of the frame, and
/// likewise in the response: releases that do not know it could not decode an additional field.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub from: MemberId,
    pub to: MemberId,
    /// Address at which peers reach the sender.
    pub advertise: String,
    /// Random number that identifies its data directory.
    pub directory_id: u64,
    /// Log index of the sender's membership, if it is part of it.
    pub membership_index: Option<u64>,
}

/// Response to [`Hello`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// Random number that identifies the responding member's data directory.
    pub directory_id: u64,
}

/// [`AppendRequest`] without copying.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendRef<'a> {
    vote: Vote,
    prev: Option<LogId>,
    commit: Option<LogId>,
    #[serde(borrow)]
    entries: Vec<EntryRef<'a>>,
}

impl<'a> AppendRef<'a> {
    pub(crate) fn of(request: &'a AppendRequest) -> Self {
        AppendRef {
            vote: request.vote,
            prev: request.prev_log_id,
            commit: request.leader_commit,
            entries: request.entries.iter().map(EntryRef::of).collect(),
        }
    }

    /// Approximate size of the encoding in bytes.
    pub(crate) fn size(&self) -> usize {
        const OVERHEAD: usize = 64;
        self.entries.iter().map(|entry| entry.payload.size() + OVERHEAD).sum::<usize>() + OVERHEAD
    }

    /// Decodes the request in the body of a frame, sharing its bytes.
    pub(crate) fn decode(body: &Bytes) -> Result<AppendRequest, CodecError> {
        let append: AppendRef<'_> = codec::decode(body)?;
        let entries: Vec<Entry> = append.entries.iter().map(|entry| entry.to_entry(body)).collect();
        Ok(AppendRequest {
            vote: append.vote,
            prev_log_id: append.prev,
            leader_commit: append.commit,
            entries,
        })
    }
}

/// Proposals forwarded to the leader; each is an encoded [`crate::raft::Proposal`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Forward<'a>(#[serde(borrow)] pub Vec<Raw<'a>>);

/// Outcome of forwarded proposals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ForwardOutcome {
    /// In the log and committed.
    Committed,
    /// Certainly not in the log.
    NotLogged,
    /// Possibly in the log.
    Unknown,
    /// None of them is in the log, because the leader cannot decode one of them. Only senders of such proposals
    /// receive it, so that releases without this outcome do not.
    Undecodable,
}

/// Error of a read index request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReadIndexError {
    NotLeader,
    NoQuorum(String),
}

/// Membership request to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembershipRequest {
    Add {
        id: MemberId,
        addr: String,
    },
    Remove {
        id: MemberId,
    },
    AddLearner {
        id: MemberId,
        addr: String,
    },
    Promote {
        id: MemberId,
    },
    /// Transfers leadership to this member, or to the most suitable one.
    TransferLeadership {
        id: Option<MemberId>,
    },
    /// Returns the members without a change.
    List,
    /// Not a change: an [`Introduction`](crate::peer::introduction::Introduction), for which the recipient returns its
    /// own.
    Introduce {
        report: Vec<u8>,
    },
    /// Not a change: the recipient compacts its files up to this log index, and returns whether it did. Unknown to release 0.5.
    Compact {
        index: u64,
    },
}

/// The members after the change, according to the leader; `None` if the recipient does not lead.
pub(crate) type MembershipResponse = Option<Result<Vec<Member>, MembershipError>>;

/// Asks whether the recipient, too, considers this leader dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderFailureRequest {
    pub leader: MemberId,
    pub term: u64,
}

/// Response to a [`LeaderFailureRequest`], with the last log entry of the responding member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderFailureResponse {
    pub confirmed: bool,
    pub last_log_id: Option<LogId>,
}

/// Health check of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HealthCheckRequest {
    /// Log index of the sender's membership, if it is part of it.
    pub membership_index: Option<u64>,
    /// Disk space of the sender, if it is low.
    pub low_space: Option<DiskSpace>,
}

/// Response to a [`HealthCheckRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HealthCheckResponse {
    /// The recipient leads and has contact with a quorum.
    Leader {
        /// Always `None`, here and in `QuiescentLeader`. It is part of the encoding.
        low_space: Option<DiskSpace>,
    },
    /// The recipient does not lead, or could not commit anything.
    NotLeader,
    /// The sender was removed, by the membership at this log index or an earlier one.
    Removed { membership_index: u64 },
    /// Like `Leader`, and the cluster is quiescent. Only members that allow quiescence receive it.
    QuiescentLeader { low_space: Option<DiskSpace> },
    /// Like `Leader`, with all disks because of which the store must not grow.
    LeaderWithoutSpace { disks: Vec<(MemberId, DiskSpace)>, is_quiescent: bool },
}
