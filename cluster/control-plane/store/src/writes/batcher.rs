//! Batching on the leader: all waiting proposals become one log entry, which costs one fsync per member.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::clock::Clock;
use crate::common::batch_delay::let_batch_fill;
use crate::common::codec;
use crate::common::metrics::Metrics;
use crate::leadership::quiescence::Quiescence;
use crate::peer::ForwardOutcome;
use crate::raft::{Batch, Command, Proposal};
use crate::sabotage::{self, Sabotage};
use crate::state_machine::consensus::{Raft, leads_a_quorum, renew_lease};

/// Maximum number of entries in flight; meanwhile proposals collect for the next one. One entry is being synced
/// and one is being sent; with more of them, each would be smaller and cost as much.
const MAX_ENTRIES_IN_FLIGHT: usize = 2;
/// Maximum number and size of the proposals in one entry.
const MAX_ENTRY_PROPOSALS: usize = 1024;
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// Capacity of the queue of submissions.
const QUEUE_CAPACITY: usize = 4096;

struct Submission {
    proposals: Vec<Bytes>,
    reply: oneshot::Sender<ForwardOutcome>,
}

/// Handle of the batcher. Clones refer to the same one.
#[derive(Clone)]
pub(crate) struct Batcher {
    queue: mpsc::Sender<Submission>,
}

impl Batcher {
    /// Starts the batcher. After `contact_timeout` without contact to a quorum, it refuses proposals.
    pub(crate) fn start(
        raft: Raft,
        clock: Clock,
        contact_timeout: Duration,
        quiescence: Arc<Quiescence>,
        metrics: Arc<Metrics>,
    ) -> Batcher {
        let (queue, submissions) = mpsc::channel(QUEUE_CAPACITY);
        let worker = Worker {
            raft,
            clock,
            contact_timeout,
            quiescence,
            metrics,
            in_flight: Arc::new(Semaphore::new(MAX_ENTRIES_IN_FLIGHT)),
        };
        tokio::spawn(worker.run(submissions));
        Batcher { queue }
    }

    /// Appends proposals to the log and returns their outcome. An entry that a member cannot decode would stop it at
    /// every start: proposals of a newer release, or damaged ones, never enter the log.
    pub(crate) async fn submit(&self, proposals: Vec<Bytes>) -> ForwardOutcome {
        if !proposals.iter().all(|proposal| codec::decode::<Proposal<'_>>(proposal).is_ok())
            && !sabotage::is(Sabotage::UndecodableLogged)
        {
            return ForwardOutcome::Undecodable;
        }
        let (reply, outcome) = oneshot::channel();
        if self.queue.send(Submission { proposals, reply }).await.is_err() {
            return ForwardOutcome::NotLogged;
        }
        outcome.await.unwrap_or(ForwardOutcome::Unknown)
    }
}

struct Worker {
    raft: Raft,
    clock: Clock,
    contact_timeout: Duration,
    quiescence: Arc<Quiescence>,
    metrics: Arc<Metrics>,
    in_flight: Arc<Semaphore>,
}

impl Worker {
    async fn run(self, mut submissions: mpsc::Receiver<Submission>) {
        let mut waiting: Vec<Submission> = Vec::new();
        let mut last_len = 0;
        loop {
            if waiting.is_empty() && submissions.recv_many(&mut waiting, 1).await == 0 {
                return;
            }
            let Ok(permit) = self.in_flight.clone().acquire_owned().await else { return };
            if self.quiescence.is_quiescent() {
                renew_lease(&self.raft).await;
            }
            let_batch_fill(last_len).await;
            // All proposals that arrived while earlier entries were in flight go into one entry.
            while waiting.len() < MAX_ENTRY_PROPOSALS
                && let Ok(more) = submissions.try_recv()
            {
                waiting.push(more);
            }
            let taken = take_entry(&mut waiting);
            last_len = taken.iter().map(|submission| submission.proposals.len()).sum();
            // Otherwise the writes would stay in the log with an uncertain outcome.
            if !leads_a_quorum(&self.raft, self.contact_timeout) {
                taken
                    .into_iter()
                    .for_each(|submission| send_outcome(submission.reply, ForwardOutcome::NotLogged));
                continue;
            }
            let (command, replies) = self.encode_entry(taken);
            let raft = self.raft.clone();
            tokio::spawn(async move {
                let outcome = write(&raft, command).await;
                drop(permit);
                replies.into_iter().for_each(|reply| send_outcome(reply, outcome));
            });
        }
    }

    fn encode_entry(&self, taken: Vec<Submission>) -> (Command, Vec<oneshot::Sender<ForwardOutcome>>) {
        let mut proposals = Vec::new();
        let mut replies = Vec::with_capacity(taken.len());
        for mut submission in taken {
            proposals.append(&mut submission.proposals);
            replies.push(submission.reply);
        }
        self.metrics.batch.observe(proposals.len() as f64);
        (Batch::encode((self.clock)(), &proposals), replies)
    }
}

fn send_outcome(reply: oneshot::Sender<ForwardOutcome>, outcome: ForwardOutcome) {
    if reply.send(outcome).is_err() {
        tracing::trace!("submitter dropped: outcome discarded");
    }
}

/// Takes as many submissions as fit into one entry, at least one.
fn take_entry(waiting: &mut Vec<Submission>) -> Vec<Submission> {
    let mut proposals = 0;
    let mut bytes = 0;
    let fitting = waiting
        .iter()
        .take_while(|submission| {
            proposals += submission.proposals.len();
            bytes += submission.proposals.iter().map(Bytes::len).sum::<usize>();
            proposals <= MAX_ENTRY_PROPOSALS && bytes <= MAX_ENTRY_BYTES
        })
        .count()
        .max(1);
    let rest = waiting.split_off(fitting);
    std::mem::replace(waiting, rest)
}

async fn write(raft: &Raft, command: Command) -> ForwardOutcome {
    match raft.client_write(command).await {
        Ok(_) => ForwardOutcome::Committed,
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => ForwardOutcome::NotLogged,
        Err(RaftError::APIError(error)) => {
            tracing::debug!(%error, "cannot commit a log entry");
            ForwardOutcome::Unknown
        }
        Err(RaftError::Fatal(error)) => {
            tracing::debug!(%error, "cannot commit a log entry");
            ForwardOutcome::Unknown
        }
    }
}
