//! A passive member hands over the leadership that it has won.
//!
//! It must take part in elections: after the leader's failure, it may be the only member with the last committed entries.
//!
//! Invariant: being passive changes no rule of voting or replication, so every quorum can elect a leader and commit. A passive
//! leader serves like any other until an active voter has stored its log, because a transfer that fails stops all writes until
//! the next election.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use super::MembershipManager;
use crate::common::member::MemberId;
use crate::leadership::member_progress::{Metrics, has_stored};

/// Interval of warnings while no active voter can take over.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

impl MembershipManager {
    /// Transfers leadership whenever this member has it. Returns when the store stops.
    pub(crate) async fn keep_handing_over(&self) {
        let mut leadership = self.leadership.clone();
        while leadership.wait_for(|now| now.is_self).await.is_ok() {
            let mut pause = self.timings.heartbeat;
            let successors = self.wait_for_successors().await;
            if !successors.is_empty()
                && let Err(error) = self.transfer_leadership_among(&successors).await
            {
                tracing::warn!(%error, "this passive member cannot transfer leadership, retrying");
                pause = self.timings.response();
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the active voters that have caught up; none after a timeout, or if this member has lost the leadership.
    async fn wait_for_successors(&self) -> Vec<MemberId> {
        let start = self.metrics();
        let successors = |now: &Metrics| -> Vec<MemberId> {
            // Under load, no follower ever has the last entry.
            let applied = now.last_applied.map(|log_id| log_id.index);
            let index = start.last_log_index.max(applied).unwrap_or(0);
            let active = now.membership_config.voter_ids().filter(|id| !self.peers.is_passive(*id));
            active.filter(|id| has_stored(now, *id, index)).collect()
        };
        let mut metrics = self.raft.metrics();
        let found = metrics.wait_until(|now| {
            !now.state.is_leader() || now.current_term != start.current_term || !successors(now).is_empty()
        });
        if tokio::time::timeout(WARNING_INTERVAL, found).await.is_err() {
            tracing::warn!(
                "this passive member leads, and no active one has caught up: start another server, or restart this one \
                 without --passive"
            );
        }
        successors(&self.metrics())
    }
}
