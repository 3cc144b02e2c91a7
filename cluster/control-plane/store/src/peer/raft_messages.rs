//! openraft's messages as they are sent to peers: structs of our own, so that a new version of openraft cannot change
//! the protocol.

use openraft::raft::{AppendError, SnapshotResponse};
use serde::{Deserialize, Serialize};

use crate::raft::{LogId, SnapshotMeta, StoredMembership, Types, Vote};

pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<Types>;
pub(crate) type StreamResult = openraft::raft::AppendResult<Types>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<Types>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<Types>;
pub(crate) type TransferRequest = openraft::raft::TransferLeaderRequest<Types>;
pub(crate) type TransferResponse = openraft::raft::TransferLeaderResponse<Types>;
type TransferError = openraft::raft::TransferLeaderError<Types>;

/// A message of openraft that is sent as `Sent`.
pub(crate) trait Message: Sized {
    type Sent: Serialize + for<'a> Deserialize<'a>;
    fn to_sent(&self) -> Self::Sent;
    fn from_sent(sent: Self::Sent) -> Self;
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SentVoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The old leader has asked for this election, so its lease does not count.
    pub leadership_transfer: bool,
}

impl SentVoteRequest {
    pub(crate) fn of(request: &VoteRequest) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        SentVoteRequest { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }

    /// Returns the request. The recipient ignores the lease of `replaced_leader`, if that is its last vote.
    pub(crate) fn to_request(&self, replaced_leader: Option<Vote>) -> VoteRequest {
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: replaced_leader,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SentVoteResponse {
    vote: Vote,
    vote_granted: bool,
    last_log_id: Option<LogId>,
}

impl Message for VoteResponse {
    type Sent = SentVoteResponse;

    fn to_sent(&self) -> SentVoteResponse {
        let VoteResponse { vote, vote_granted, last_log_id } = *self;
        SentVoteResponse { vote, vote_granted, last_log_id }
    }

    fn from_sent(sent: SentVoteResponse) -> Self {
        let SentVoteResponse { vote, vote_granted, last_log_id } = sent;
        VoteResponse { vote, vote_granted, last_log_id }
    }
}

/// Response to a single request outside of a stream.
#[derive(Serialize, Deserialize)]
pub(crate) enum SentAppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl SentAppendResponse {
    pub(crate) fn of(result: &StreamResult) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(*vote),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum SentStreamError {
    Conflict(LogId),
    HigherVote(Vote),
}

impl Message for StreamResult {
    type Sent = Result<Option<LogId>, SentStreamError>;

    fn to_sent(&self) -> Self::Sent {
        match self {
            Ok(matched) => Ok(*matched),
            Err(AppendError::Conflict { log_id, .. }) => Err(SentStreamError::Conflict(*log_id)),
            Err(AppendError::HigherVote(vote)) => Err(SentStreamError::HigherVote(*vote)),
        }
    }

    fn from_sent(sent: Self::Sent) -> Self {
        sent.map_err(|error| match error {
            SentStreamError::Conflict(log_id) => AppendError::Conflict { log_id, hint: None },
            SentStreamError::HigherVote(vote) => AppendError::HigherVote(vote),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SentTransferRequest {
    from_leader: Vote,
    to: u64,
    last_log_id: Option<LogId>,
}

impl Message for TransferRequest {
    type Sent = SentTransferRequest;

    fn to_sent(&self) -> SentTransferRequest {
        SentTransferRequest {
            from_leader: *self.from_leader(),
            to: *self.to_node_id(),
            last_log_id: self.last_log_id().copied(),
        }
    }

    fn from_sent(sent: SentTransferRequest) -> Self {
        TransferRequest::new(sent.from_leader, sent.to, sent.last_log_id)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum SentTransferError {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

impl Message for TransferResponse {
    type Sent = Result<(), SentTransferError>;

    fn to_sent(&self) -> Self::Sent {
        self.as_ref().copied().map_err(|error| match *error {
            TransferError::VoteChanged { expected, actual } => {
                SentTransferError::VoteChanged { expected, actual }
            }
            TransferError::LogNotFlushed { expected, actual } => {
                SentTransferError::LogNotFlushed { expected, actual }
            }
        })
    }

    fn from_sent(sent: Self::Sent) -> Self {
        sent.map_err(|error| match error {
            SentTransferError::VoteChanged { expected, actual } => {
                TransferError::VoteChanged { expected, actual }
            }
            SentTransferError::LogNotFlushed { expected, actual } => {
                TransferError::LogNotFlushed { expected, actual }
            }
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SentSnapshotResponse {
    vote: Vote,
}

impl Message for SnapshotResponse<Types> {
    type Sent = SentSnapshotResponse;

    fn to_sent(&self) -> SentSnapshotResponse {
        SentSnapshotResponse { vote: self.vote }
    }

    fn from_sent(sent: SentSnapshotResponse) -> Self {
        SnapshotResponse::new(sent.vote)
    }
}

/// Announces a snapshot. The response is the number of bytes, from the start, that need not be sent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SnapshotStart {
    pub vote: Vote,
    last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    /// Always empty.
    reserved: String,
    /// Size of the whole file in bytes.
    pub len: u64,
}

impl SnapshotStart {
    pub(crate) fn new(vote: Vote, meta: SnapshotMeta, len: u64) -> SnapshotStart {
        let SnapshotMeta { last_log_id, last_membership } = meta;
        SnapshotStart { vote, last_log_id, last_membership, reserved: String::new(), len }
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_log_id, last_membership: self.last_membership.clone() }
    }
}
