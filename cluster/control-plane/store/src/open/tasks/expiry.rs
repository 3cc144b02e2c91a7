//! Deletes expired objects.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};

use crate::clock::Clock;
use crate::common::codec;
use crate::leadership::Leadership;
use crate::raft::Body;
use crate::state::Published;
use crate::writes::proposer::Proposer;

/// Maximum number of expired objects deleted by one proposal.
const MAX_DELETES: u32 = 256;
/// Delay after a failed proposal to delete expired objects.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// While this member leads: proposes the deletion of expired objects.
pub(crate) struct Expiry {
    pub leadership: watch::Receiver<Leadership>,
    pub published: Arc<Published>,
    pub clock: Clock,
    pub proposer: Proposer,
    /// Notified when writes are refused for lack of space.
    pub space_needed: Arc<Notify>,
}

impl Expiry {
    pub(crate) async fn run(self) {
        let Expiry { mut leadership, published, clock, proposer, space_needed } = self;
        let mut expiry = published.expiry();
        loop {
            if leadership.wait_for(|now| now.is_self).await.is_err() {
                return;
            }
            let next = *expiry.borrow_and_update();
            let due = async {
                match next {
                    Some(at_ms) => {
                        let wait_ms = at_ms.saturating_sub(clock());
                        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                    }
                    None => std::future::pending().await,
                }
            };
            let before_ms = tokio::select! {
                () = due => clock(),
                // No space is left: delete objects with a TTL first, expired or not.
                () = space_needed.notified() => u64::MAX,
                changed = expiry.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    continue;
                }
                _ = leadership.changed() => continue,
            };
            let body = codec::encode(&Body::Expire { before_ms, limit: MAX_DELETES });
            if let Err(error) = proposer.propose(body).await {
                tracing::debug!(%error, "cannot delete expired objects");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
