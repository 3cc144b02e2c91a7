//! Heartbeats of the leader, and openraft's timer only while an election can become due.
//!
//! That timer wakes the Raft task five times for each heartbeat. A leader needs one of them. A follower needs none while it
//! accepts the leader's requests, because each of them restarts its election timeout. Neither runs during
//! quiescence.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::async_runtime::watch::WatchReceiver;

use crate::aligned_timer::AlignedTimer;
use crate::config::Timings;
use crate::consensus::Raft;
use crate::quiescence::Quiescence;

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
    pub(crate) async fn run(
        self: Arc<Self>,
        raft: Raft,
        quiescence: Arc<Quiescence>,
        timings: Timings,
        timer: AlignedTimer,
    ) {
        let metrics = raft.server_metrics();
        // The last of these checks after the leader's last request starts openraft's timer, within the minimum election timeout.
        // An election is due earlier only after a failed transfer of leadership.
        let checks = timings.heartbeats_in(timings.election_min);
        let mut checks_left = 0;
        loop {
            if quiescence.is_quiescent() {
                raft.runtime_config().tick(false);
                quiescence.until_awake().await;
                self.has_leader.store(false, Ordering::Relaxed);
                // openraft's election timeout has long passed, so the whole of it starts again here.
                checks_left = timings.heartbeats_in(timings.election_max);
            }
            let leads = metrics.borrow_watched().state.is_leader();
            if self.has_leader.swap(false, Ordering::Relaxed) {
                checks_left = checks;
            }
            checks_left = checks_left.saturating_sub(1);
            raft.runtime_config().tick(!leads && checks_left == 0);
            if leads && raft.trigger().heartbeat().await.is_err() {
                return;
            }
            timer.tick(timings.heartbeat).await;
        }
    }
}
