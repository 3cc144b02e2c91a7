//! Proposals of this member's callers, from the call until they are applied on this member.
//!
//! A proposal is forwarded to the leader (which may be this member) and settled when this member's own state machine
//! applies it. Until then it is forwarded again whenever the leader changes or the connection to it breaks; its
//! ticket ensures that it is applied only once. After its deadline it is settled as rejected if no leader can have
//! received it, otherwise as unknown.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::common::batch_delay::let_batch_fill;
use crate::common::codec::{self, Raw};
use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::error::{Rejection, UnknownReason, WriteError};
use crate::leadership::Leadership;
use crate::peer::{CallError, Forward, ForwardOutcome, Kind, Peers};
use crate::raft::Ticket;
use crate::state_machine::pending::{PendingProposal, PendingProposals, ProposalResult};
use crate::writes::batcher::Batcher;

/// Maximum number of concurrent requests that forward proposals.
const MAX_REQUESTS: usize = 4;
/// Maximum number and size of the proposals in one such request.
const MAX_REQUEST_PROPOSALS: usize = 512;
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// Delay before a proposal is forwarded again to the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// Timeout for the leader's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Encoded body to propose.
struct Submission {
    body: Vec<u8>,
    caller: oneshot::Sender<ProposalResult>,
}

/// Dependencies and settings of a [`Proposer`].
pub(crate) struct ProposerConfig {
    pub me: MemberId,
    pub boot: u64,
    pub pending: Arc<PendingProposals>,
    pub batcher: Batcher,
    pub peers: Arc<Peers>,
    pub leadership: watch::Receiver<Leadership>,
    pub timeout: Duration,
    pub max_pending: usize,
    pub metrics: Arc<Metrics>,
    /// Set when the store stops or fails, with the reason.
    pub stopped: watch::Receiver<Option<UnknownReason>>,
}

/// Handle for submitting proposals.
#[derive(Clone)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<Submission>,
    max_pending: usize,
}

impl Proposer {
    pub(crate) fn start(config: ProposerConfig) -> Proposer {
        let max_pending = config.max_pending;
        let (queue, submissions) = mpsc::channel(max_pending);
        let (results, outcomes) = mpsc::unbounded_channel();
        let worker = Worker {
            config,
            results,
            ready: VecDeque::new(),
            suspects: BTreeSet::new(),
            next_seq: 1,
            round: 0,
            requests_in_flight: 0,
            retry_at: None,
        };
        tokio::spawn(worker.run(submissions, outcomes));
        Proposer { queue, max_pending }
    }

    /// Proposes an encoded body and waits until it is settled.
    pub(crate) async fn propose(&self, body: Vec<u8>) -> ProposalResult {
        let (caller, settled) = oneshot::channel();
        match self.queue.try_send(Submission { body, caller }) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                let waiting = self.max_pending as u64;
                return Err(WriteError::Rejected(Rejection::Overloaded { waiting }));
            }
            Err(mpsc::error::TrySendError::Closed(_)) => {
                return Err(WriteError::Rejected(Rejection::ShuttingDown));
            }
        }
        settled.await.unwrap_or(Err(WriteError::Unknown(UnknownReason::Stopped)))
    }
}

/// Result of a request that forwarded proposals.
struct RequestResult {
    round: u64,
    seqs: Vec<u64>,
    outcome: ForwardOutcome,
}

struct Worker {
    config: ProposerConfig,
    results: mpsc::UnboundedSender<RequestResult>,
    /// Proposals to forward.
    ready: VecDeque<u64>,
    /// Proposals of a request of which the leader cannot decode one: each is forwarded alone.
    suspects: BTreeSet<u64>,
    next_seq: u64,
    /// +1 with each change of leadership; results of earlier rounds are ignored.
    round: u64,
    requests_in_flight: usize,
    retry_at: Option<Instant>,
}

impl Worker {
    async fn run(
        mut self,
        mut submissions: mpsc::Receiver<Submission>,
        mut outcomes: mpsc::UnboundedReceiver<RequestResult>,
    ) {
        let mut leadership = self.config.leadership.clone();
        let mut stopped = self.config.stopped.clone();
        let mut submitted = Vec::new();
        loop {
            let wake_at = self.next_wake();
            tokio::select! {
                biased;
                stop = stopped.wait_for(Option::is_some) => {
                    let reason = stop.ok().and_then(|s| s.clone()).unwrap_or(UnknownReason::Stopped);
                    self.config.pending.fail_all(&reason, &Rejection::ShuttingDown);
                    return;
                }
                Ok(()) = leadership.changed() => self.leadership_changed(),
                Some(result) = outcomes.recv() => self.request_finished(&result),
                () = sleep_until(wake_at) => self.expire(),
                count = submissions.recv_many(&mut submitted, MAX_REQUEST_PROPOSALS), if self.has_capacity() => {
                    if count == 0 {
                        return;
                    }
                }
            }
            if !submitted.is_empty() {
                // Callers that wait for an earlier request show that there is load.
                let pending = self.config.pending.lock().len();
                let_batch_fill(pending + submitted.len()).await;
                while submitted.len() < MAX_REQUEST_PROPOSALS
                    && let Ok(more) = submissions.try_recv()
                {
                    submitted.push(more);
                }
                self.add(&mut submitted);
            }
            self.forward_ready();
        }
    }

    fn has_capacity(&self) -> bool {
        self.config.pending.lock().len() < self.config.max_pending
    }

    fn add(&mut self, submitted: &mut Vec<Submission>) {
        let deadline = Instant::now() + self.config.timeout;
        let mut pending = self.config.pending.lock();
        for Submission { body, caller } in submitted.drain(..) {
            let seq = self.next_seq;
            self.next_seq += 1;
            let floor = pending.first_key_value().map_or(seq, |(first, _)| *first);
            let ticket = Ticket { member: self.config.me, boot: self.config.boot, seq, floor };
            // An encoded `Proposal`: its two fields, one after the other.
            let mut bytes = Vec::with_capacity(body.len() + 24);
            codec::encode_into(&ticket, &mut bytes);
            bytes.extend_from_slice(&body);
            let bytes = Bytes::from(bytes);
            let possibly_logged = 0;
            let committed = false;
            let queued = true;
            let proposal = PendingProposal { caller, bytes, deadline, possibly_logged, committed, queued };
            pending.insert(seq, proposal);
            self.ready.push_back(seq);
        }
        self.config.metrics.proposals_pending.set(pending.len() as i64);
    }

    /// Forwards all uncommitted proposals again, to the new leader.
    fn leadership_changed(&mut self) {
        self.round += 1;
        self.requests_in_flight = 0;
        self.retry_at = None;
        self.ready.clear();
        for (seq, proposal) in self.config.pending.lock().iter_mut() {
            proposal.queued = !proposal.committed;
            if proposal.queued {
                self.ready.push_back(*seq);
            }
        }
    }

    fn request_finished(&mut self, result: &RequestResult) {
        let is_current = result.round == self.round;
        if is_current {
            self.requests_in_flight -= 1;
        }
        let mut pending = self.config.pending.lock();
        let mut retry = false;
        if result.outcome == ForwardOutcome::Undecodable {
            match &result.seqs[..] {
                [seq] => {
                    if let Some(proposal) = pending.remove(seq) {
                        let reason =
                            "the leader cannot decode this write: it runs another release".to_owned();
                        drop(proposal.caller.send(Err(WriteError::Rejected(Rejection::Invalid { reason }))));
                    }
                }
                seqs => self.suspects.extend(seqs),
            }
        }
        for seq in &result.seqs {
            let Some(proposal) = pending.get_mut(seq) else { continue };
            match result.outcome {
                ForwardOutcome::Committed => proposal.committed = true,
                ForwardOutcome::NotLogged | ForwardOutcome::Undecodable => proposal.possibly_logged -= 1,
                ForwardOutcome::Unknown => {}
            }
            if is_current && !proposal.committed && !proposal.queued {
                proposal.queued = true;
                self.ready.push_back(*seq);
                retry = true;
            }
        }
        if retry {
            // After a delay: the leader that refused is likely to refuse again.
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
        }
        self.config.metrics.proposals_pending.set(pending.len() as i64);
    }

    /// Settles proposals after their deadline; deadlines are in the order of the sequence numbers.
    fn expire(&mut self) {
        let now = Instant::now();
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
        }
        let waited_ms = self.config.timeout.as_millis() as u64;
        let mut pending = self.config.pending.lock();
        while let Some(first) = pending.first_entry()
            && first.get().deadline <= now
        {
            let proposal = first.remove();
            let error = if proposal.possibly_logged == 0 {
                let reason = format!("no leader accepted the write within {waited_ms} ms");
                WriteError::Rejected(Rejection::NoQuorum { reason })
            } else {
                WriteError::Unknown(UnknownReason::Timeout { waited_ms })
            };
            drop(proposal.caller.send(Err(error)));
        }
    }

    fn next_wake(&self) -> Option<Instant> {
        let deadline = self.config.pending.lock().first_key_value().map(|(_, proposal)| proposal.deadline);
        match (deadline, self.retry_at) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Sends the queued proposals to the leader.
    fn forward_ready(&mut self) {
        let leader = self.config.leadership.borrow().leader;
        let Some(leader) = leader else { return };
        while self.requests_in_flight < MAX_REQUESTS && self.retry_at.is_none() {
            let (seqs, proposals) = self.take_ready();
            if seqs.is_empty() {
                return;
            }
            self.requests_in_flight += 1;
            let round = self.round;
            let results = self.results.clone();
            let batcher = self.config.batcher.clone();
            let peers = self.config.peers.clone();
            tokio::spawn(async move {
                let outcome = if leader == peers.me() {
                    batcher.submit(proposals).await
                } else {
                    forward(&peers, leader, &proposals).await
                };
                // The worker has ended if the store is stopping.
                drop(results.send(RequestResult { round, seqs, outcome }));
            });
        }
    }

    fn take_ready(&mut self) -> (Vec<u64>, Vec<Bytes>) {
        let mut seqs = Vec::new();
        let mut proposals = Vec::new();
        let mut bytes = 0;
        let mut pending = self.config.pending.lock();
        while seqs.len() < MAX_REQUEST_PROPOSALS && bytes < MAX_REQUEST_BYTES {
            let Some(seq) = self.ready.pop_front() else { break };
            if self.suspects.contains(&seq) && !seqs.is_empty() {
                self.ready.push_front(seq);
                break;
            }
            let is_suspect = self.suspects.remove(&seq);
            let Some(proposal) = pending.get_mut(&seq) else { continue };
            proposal.queued = false;
            proposal.possibly_logged += 1;
            bytes += proposal.bytes.len();
            seqs.push(seq);
            proposals.push(proposal.bytes.clone());
            if is_suspect {
                break;
            }
        }
        (seqs, proposals)
    }
}

async fn forward(peers: &Peers, leader: MemberId, proposals: &[Bytes]) -> ForwardOutcome {
    let request = Forward(proposals.iter().map(|p| Raw(p)).collect());
    match peers.call(leader, Kind::Forward, &request, RESPONSE_TIMEOUT).await {
        Ok(outcome) => outcome,
        Err(CallError::NotSent { .. }) => ForwardOutcome::NotLogged,
        Err(error) => {
            tracing::debug!(%error, "forwarded proposals may be lost");
            ForwardOutcome::Unknown
        }
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
