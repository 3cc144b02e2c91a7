//! Heartbeats of the leader, and openraft's election timer only while an election can become due.
//!
//! openraft's own heartbeats would be too few. A follower needs no election timer while it accepts the leader's requests,
//! because each of them restarts its election timeout. Neither heartbeats nor that timer run during quiescence.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use crate::clock::aligned_timer::AlignedTimer;
use crate::config::Timings;
use crate::leadership::quiescence::Quiescence;
use crate::state_machine::consensus::Raft;

/// Switches openraft's election timer, and sends heartbeats.
#[derive(Default)]
pub(crate) struct RaftTimer {
    /// Number of accepted requests of leaders.
    appends: AtomicU64,
}

impl RaftTimer {
    /// Records that Raft has accepted log entries or a heartbeat.
    pub(crate) fn record_append(&self) {
        self.appends.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of times that Raft has accepted log entries or a heartbeat.
    pub(crate) fn appends(&self) -> u64 {
        self.appends.load(Ordering::Relaxed)
    }

    /// Runs until Raft stops.
    pub(crate) async fn run(
        self: Arc<Self>,
        raft: Raft,
        quiescence: Arc<Quiescence>,
        timings: Timings,
        timer: AlignedTimer,
    ) {
        // The only voter need not wait for openraft's timer.
        let me = *raft.node_id();
        let is_alone = raft.with_raft_state(move |state| {
            state.server_state == ServerState::Follower
                && state.membership_state.effective().voter_ids().eq([me])
        });
        if is_alone.await.unwrap_or(false) && raft.trigger().elect(false).await.is_err() {
            return;
        }
        let metrics = raft.server_metrics();
        // The last of these checks after the leader's last request starts openraft's timer, within the minimum election timeout.
        // An election is due earlier only after a failed transfer of leadership.
        let checks = timings.heartbeats_in(timings.election_min);
        let mut checks_left = 0;
        let mut appends = 0;
        loop {
            if quiescence.is_quiescent() {
                allow_elections(&raft, false);
                quiescence.until_awake().await;
                appends = self.appends();
                // openraft's election timeout may have passed, so the whole of it starts again here.
                checks_left = timings.heartbeats_in(timings.election_max);
            }
            let leads = metrics.borrow_watched().state.is_leader();
            if self.appends() > appends {
                appends = self.appends();
                checks_left = checks;
            }
            checks_left = checks_left.saturating_sub(1);
            allow_elections(&raft, !leads && checks_left == 0);
            if leads && raft.trigger().heartbeat().await.is_err() {
                return;
            }
            timer.tick(timings.heartbeat).await;
        }
    }
}

fn allow_elections(raft: &Raft, are_allowed: bool) {
    let config = raft.runtime_config();
    // Setting it wakes the Raft task, even without a change.
    if config.is_elect_enabled() != are_allowed {
        config.elect(are_allowed);
    }
}
