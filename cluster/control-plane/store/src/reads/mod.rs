//! Linearizable reads: all waiting reads share one ReadIndex round.

pub(crate) mod read_index;
mod shared_request;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::common::member::MemberId;
use crate::error::ReadError;
use crate::files::wal::Wal;
use crate::leadership::Leadership;
use crate::peer::{CallError, Kind, Peers, ReadIndexError};
use crate::sabotage::{self, Sabotage};
use crate::state::{Published, Root};
use read_index::LeaderReadIndex;
use shared_request::SharedRequest;

/// Delay before another request to the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Linearizable reads of this member's callers.
#[derive(Clone)]
pub(crate) struct LinearizableReads {
    request: SharedRequest<Result<Arc<Root>, ReadError>>,
}

/// Dependencies of a round.
pub(crate) struct ReadRound {
    pub leader: LeaderReadIndex,
    pub peers: Arc<Peers>,
    pub wal: Wal,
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

    /// Requests the read index from another member. The vote of this one counts towards the quorum that confirms it.
    async fn request_index(&self, leader: MemberId) -> Result<Result<u64, ReadIndexError>, CallError> {
        self.peers.call(leader, Kind::ReadIndex, &self.wal.vote(), self.timeout).await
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
                    response = self.request_index(leader) => match response {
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
