//! Transfers leadership if the leader's disk is nearly full while a quorum has space: the leader would stop when the disk
//! is full, and writes would wait for an election.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::clock::aligned_timer::AlignedTimer;
use crate::common::member::MemberId;
use crate::disk::disk_space;
use crate::leadership::Leadership;
use crate::leadership::leader_health::LeaderHealth;
use crate::membership::MembershipManager;

/// Interval of the checks: that at which members check their disks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks before a transfer. Members that share a disk report it up to two intervals later.
const CHECKS: u32 = 3;

/// While this member leads: transfers leadership if its disk is nearly full.
pub(crate) struct LowDiskMonitor {
    pub member: MemberId,
    pub leadership: watch::Receiver<Leadership>,
    pub leader_health: Arc<LeaderHealth>,
    pub membership: Arc<MembershipManager>,
}

impl LowDiskMonitor {
    pub(crate) async fn run(mut self, timer: AlignedTimer) {
        let mut checks = 0;
        while self.leadership.wait_for(|now| now.is_self).await.is_ok() {
            timer.tick(CHECK_INTERVAL).await;
            let successors = disk_space::successors(self.member, &self.leader_health.voter_disks());
            checks = if successors.is_empty() || !self.leadership.borrow().is_self { 0 } else { checks + 1 };
            if checks < CHECKS {
                continue;
            }
            checks = 0;
            tracing::warn!("the disk is nearly full: transferring leadership");
            if let Err(error) = self.membership.transfer_leadership_among(&successors).await {
                tracing::warn!(%error, "cannot transfer leadership");
            }
        }
    }
}
