//! Linearizable reads: all waiting reads share one ReadIndex round.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ReadPolicy;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::batch_delay::let_batch_fill;
use crate::consensus::Raft;
use crate::error::ReadError;
use crate::leadership::Leadership;
use crate::metrics::Metrics;
use crate::peer::{Kind, Peers, ReadIndexError};
use crate::sabotage::{self, Sabotage};
use crate::state::{Published, Root};

/// Delay before another request to the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Timeout for the response of a leader that may be unavailable.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Shared execution of a request that many callers make: each round serves all callers that were waiting when it
/// began.
struct SharedRequest<T> {
    queue: mpsc::UnboundedSender<oneshot::Sender<T>>,
}

impl<T> Clone for SharedRequest<T> {
    fn clone(&self) -> Self {
        SharedRequest { queue: self.queue.clone() }
    }
}

impl<T: Clone + Send + 'static> SharedRequest<T> {
    fn start(
        cancel: CancellationToken,
        round: impl Fn() -> BoxFuture<'static, T> + Send + Sync + 'static,
    ) -> Self {
        let (queue, mut callers) = mpsc::unbounded_channel::<oneshot::Sender<T>>();
        tokio::spawn(async move {
            let work = async {
                let (mut waiting, mut last_len) = (Vec::new(), 0);
                while callers.recv_many(&mut waiting, usize::MAX).await > 0 {
                    let_batch_fill(last_len).await;
                    waiting.extend(std::iter::from_fn(|| callers.try_recv().ok()));
                    last_len = waiting.len();
                    let result = round().await;
                    // The caller may have been cancelled.
                    waiting.drain(..).for_each(|sender| drop(sender.send(result.clone())));
                }
            };
            cancel.run_until_cancelled(work).await;
        });
        SharedRequest { queue }
    }

    /// Returns the result of the next round; `None` if the store stops.
    async fn run_next(&self) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.queue.send(sender).ok()?;
        result.await.ok()
    }
}

/// Read indexes that this member provides while it leads.
#[derive(Clone)]
pub(crate) struct LeaderReadIndex {
    request: SharedRequest<Result<u64, ReadIndexError>>,
}

impl LeaderReadIndex {
    pub(crate) fn start(raft: Raft, metrics: Arc<Metrics>, cancel: CancellationToken) -> LeaderReadIndex {
        let request = SharedRequest::start(cancel, move || {
            let (raft, metrics) = (raft.clone(), metrics.clone());
            Box::pin(async move {
                let timer = metrics.read_index.start_timer();
                let index = read_index(&raft).await;
                timer.observe_duration();
                index
            })
        });
        LeaderReadIndex { request }
    }

    /// Returns the index that must be applied before a read is linearizable, confirmed by a quorum.
    pub(crate) async fn get(&self) -> Result<u64, ReadIndexError> {
        self.request.run_next().await.unwrap_or(Err(ReadIndexError::NotLeader))
    }
}

async fn read_index(raft: &Raft) -> Result<u64, ReadIndexError> {
    use openraft::errors::{LinearizableReadError, RaftError};
    if sabotage::is(Sabotage::SkipReadIndex) && raft.metrics().borrow_watched().state.is_leader() {
        return Ok(raft.data_metrics().borrow_watched().last_applied.map_or(0, |id| id.index));
    }
    match raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(ReadIndexError::NotLeader),
        Err(error) => Err(ReadIndexError::NoQuorum(error.to_string())),
    }
}

/// Linearizable reads of this member's callers.
#[derive(Clone)]
pub(crate) struct LinearizableReads {
    request: SharedRequest<Result<Arc<Root>, ReadError>>,
}

/// Dependencies of a round.
pub(crate) struct ReadRound {
    pub leader: LeaderReadIndex,
    pub peers: Arc<Peers>,
    pub published: Arc<Published>,
    pub leadership: watch::Receiver<Leadership>,
    pub timeout: Duration,
}

impl LinearizableReads {
    pub(crate) fn start(round: ReadRound, cancel: CancellationToken) -> LinearizableReads {
        let round = Arc::new(round);
        let request = SharedRequest::start(cancel, move || {
            let round = round.clone();
            Box::pin(async move { round.run().await })
        });
        LinearizableReads { request }
    }

    /// Returns a state that includes every write acknowledged before the call.
    pub(crate) async fn root(&self) -> Result<Arc<Root>, ReadError> {
        self.request.run_next().await.unwrap_or(Err(ReadError::ShuttingDown))
    }
}

impl ReadRound {
    async fn run(&self) -> Result<Arc<Root>, ReadError> {
        let deadline = Instant::now() + self.timeout;
        let mut reason = "no leader is known".to_owned();
        let confirmed = tokio::time::timeout_at(deadline, self.confirm(&mut reason)).await;
        match confirmed {
            Ok(root) => Ok(root),
            Err(_) => Err(ReadError::NoQuorum { reason }),
        }
    }

    async fn confirm(&self, reason: &mut String) -> Arc<Root> {
        let mut leadership = self.leadership.clone();
        loop {
            let now = *leadership.borrow_and_update();
            if sabotage::is(Sabotage::FollowerReadsLocal) && !now.is_self {
                return self.published.root();
            }
            let index = match now.leader {
                None => Err(ReadIndexError::NotLeader),
                Some(_) if now.is_self => self.leader.get().await,
                Some(leader) => tokio::select! {
                    response = self.peers.call(leader, Kind::ReadIndex, &(), RESPONSE_TIMEOUT) => match response {
                        Ok(index) => index,
                        Err(error) => Err(ReadIndexError::NoQuorum(error.to_string())),
                    },
                    // Send the request to the new leader instead; the old one may be unable to respond.
                    changed = leadership.changed() => if changed.is_ok() { continue } else { Err(ReadIndexError::NotLeader) },
                },
            };
            match index {
                Ok(index) => {
                    let mut applied = self.published.applied();
                    if applied.wait_for(|applied| *applied >= index).await.is_ok() {
                        return self.published.root();
                    }
                    "the state machine stopped".clone_into(reason);
                }
                Err(ReadIndexError::NotLeader) => "no leader is known".clone_into(reason),
                Err(ReadIndexError::NoQuorum(cause)) => *reason = cause,
            }
            // Retry with a new leader, or with the same one after a delay.
            if let Ok(Err(_)) = tokio::time::timeout(RETRY_DELAY, leadership.changed()).await {
                // The store is stopping, and will cancel this task.
                std::future::pending::<()>().await;
            }
        }
    }
}
