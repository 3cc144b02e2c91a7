//! Decides on the leader whether the cluster is quiescent (`crate::leadership::quiescence`), and sends its heartbeats meanwhile.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt as _;
use tokio::sync::watch;

use crate::clock::aligned_timer::AlignedTimer;
use crate::config::Timings;
use crate::leadership::Leadership;
use crate::leadership::member_progress::{Metrics, has_stored, responded_after};
use crate::leadership::quiescence::Quiescence;
use crate::peer::Peers;
use crate::raft::Types;
use crate::state_machine::consensus::Raft;

/// While this member leads: checks the conditions of quiescence once in each of its intervals.
pub(crate) struct QuiescenceMonitor {
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub leadership: watch::Receiver<Leadership>,
    pub quiescence: Arc<Quiescence>,
    pub timings: Timings,
}

impl QuiescenceMonitor {
    pub(crate) async fn run(mut self, timer: AlignedTimer) {
        let Some(interval) = self.timings.quiescent_heartbeat else { return };
        while self.leadership.wait_for(|now| now.is_self).await.is_ok() {
            let wake_ups = self.quiescence.wake_ups();
            let first_index = self.last_index();
            timer.timeout_step(interval).await;
            match self.check(first_index, interval).await {
                Ok(()) => self.quiescence.quiesce(wake_ups),
                Err(reason) => self.quiescence.wake(reason),
            };
        }
    }

    fn last_index(&self) -> u64 {
        self.raft.metrics().borrow_watched().last_log_index.unwrap_or(0)
    }

    /// Returns why the cluster cannot be quiescent. The log ended at `first_index` when the last interval began.
    async fn check(&self, first_index: u64, interval: Duration) -> Result<(), &'static str> {
        // Beside that many log entries, heartbeats add little.
        if self.last_index().saturating_sub(first_index) >= self.timings.heartbeats_in(interval).into() {
            return Err("the cluster is busy");
        }
        let mut metrics = self.raft.metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let me = self.peers.me();
        let heartbeat = self.timings.heartbeat;
        let members = || membership.nodes().map(|(id, _)| *id);
        if !members().all(|id| id == me || self.peers.can_quiesce(id)) {
            return Err("a member is disconnected, or does not allow quiescence");
        }
        // A moment earlier, as the clock need not advance before the heartbeat is sent.
        let started = Types::now() - Duration::from_millis(1);
        self.raft.trigger().heartbeat().await.map_err(|_| "Raft stopped")?;
        let is_healthy = |now: &Metrics| {
            now.state.is_leader()
                && members().all(|id| {
                    has_stored(now, id, first_index) && (id == me || responded_after(now, id, started))
                })
        };
        match tokio::time::timeout(heartbeat, metrics.wait_until(is_healthy)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("a member does not respond, or is behind"),
        }
    }
}
