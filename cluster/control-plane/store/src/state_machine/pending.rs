//! Pending proposals of this member's callers, shared by the proposer, which adds them, and the state machine, which
//! settles them.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::{Rejection, UnknownReason, WriteError};
use crate::object::Applied;
use crate::raft::Ticket;
use crate::state::{Outcome, Session};

/// Final result of a proposal.
pub(crate) type ProposalResult = Result<Applied, WriteError>;

/// Proposal that is not settled.
pub(crate) struct PendingProposal {
    pub caller: oneshot::Sender<ProposalResult>,
    /// Encoded proposal.
    pub bytes: Bytes,
    pub deadline: Instant,
    /// Number of requests that may have put it into a log.
    pub possibly_logged: u32,
    /// The leader has reported it as committed: it only has to be applied on this member.
    pub committed: bool,
    /// It waits to be forwarded.
    pub queued: bool,
}

/// Pending proposals by sequence number.
#[derive(Default)]
pub(crate) struct PendingProposals(Mutex<BTreeMap<u64, PendingProposal>>);

impl PendingProposals {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, PendingProposal>> {
        self.0.lock()
    }

    /// Settles proposals of this member that the state machine has applied.
    pub(crate) fn complete(&self, applied: impl Iterator<Item = (Ticket, Outcome)>) {
        let mut settled = Vec::new();
        {
            let mut pending = self.lock();
            for (ticket, outcome) in applied {
                let Some(proposal) = pending.remove(&ticket.seq) else { continue };
                let result = match outcome {
                    Outcome::Done(result) => result.map_err(WriteError::Rejected),
                    Outcome::Duplicate => Err(WriteError::Unknown(UnknownReason::LeaderLost)),
                };
                settled.push((proposal.caller, result));
            }
        }
        for (caller, result) in settled {
            // The caller may have been cancelled.
            drop(caller.send(result));
        }
    }

    /// Settles proposals after a snapshot was installed in place of log entries. Those that it contains were
    /// applied, but their results are unknown.
    pub(crate) fn complete_by_snapshot(&self, session: Option<&Session>) {
        let Some(session) = session else { return };
        let mut pending = self.lock();
        let applied: Vec<u64> = pending
            .keys()
            .copied()
            .filter(|seq| session.applied.contains(seq) || *seq < session.floor)
            .collect();
        for seq in applied {
            if let Some(proposal) = pending.remove(&seq) {
                drop(proposal.caller.send(Err(WriteError::Unknown(UnknownReason::LeaderLost))));
            }
        }
    }

    /// Settles all proposals: as rejected if no leader can have received them, otherwise as unknown.
    pub(crate) fn fail_all(&self, unknown: &UnknownReason, rejection: &Rejection) {
        for (_, proposal) in std::mem::take(&mut *self.lock()) {
            let error = if proposal.possibly_logged == 0 {
                WriteError::Rejected(rejection.clone())
            } else {
                WriteError::Unknown(unknown.clone())
            };
            drop(proposal.caller.send(Err(error)));
        }
    }
}
