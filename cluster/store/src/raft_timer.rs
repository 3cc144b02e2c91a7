//! Heartbeats of the leader, and openraft's timer only while an election can become due.
//!
//! That timer wakes the Raft task five times for each heartbeat. A leader needs one of them. A follower needs none while it
//! accepts the leader's requests, because each of them restarts its election timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::async_runtime::watch::WatchReceiver;

use crate::config::Timings;
use crate::consensus::Raft;

/// Switches openraft's timer, and sends heartbeats in its place.
#[derive(Default)]
pub(crate) struct RaftTimer {
    /// A request of the leader was accepted since the last check.
    has_leader: AtomicBool,
}

impl RaftTimer {
    /// Records that Raft has accepted log entries or a heartbeat.
    pub(crate) fn record_append(&self) {
        self.has_leader.store(true, Ordering::Relaxed);
    }

    /// Runs until Raft stops.
    pub(crate) async fn run(self: Arc<Self>, raft: Raft, timings: Timings) {
        let metrics = raft.server_metrics();
        loop {
            let leads = metrics.borrow_watched().state.is_leader();
            let has_leader = self.has_leader.swap(false, Ordering::Relaxed);
            raft.runtime_config().tick(!leads && !has_leader);
            if leads && raft.trigger().heartbeat().await.is_err() {
                return;
            }
            // The second check after the leader's last request starts the timer, within the minimum election timeout. An
            // election is due earlier only after a failed transfer of leadership.
            tokio::time::sleep(if leads { timings.heartbeat } else { timings.election_min / 2 }).await;
        }
    }
}
