//! Transfers leadership if the leader's disk hangs or is slower than those of a quorum of followers.
//!
//! Such a quorum commits writes at full speed, and the log entries that the leader's disk has not stored would fill
//! its memory. If the commit index does not advance either, the other disks are no faster: an election cannot help.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::aligned_timer::AlignedTimer;
use crate::common::member::MemberId;
use crate::files::wal::{Wal, WriteProgress};
use crate::leadership::Leadership;
use crate::leadership::quiescence::Quiescence;
use crate::membership::MembershipManager;
use crate::sabotage::{self, Sabotage};
use crate::state_machine::consensus::Raft;

/// Interval of the checks: a multiple of the heartbeat interval, to share its wake-ups.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Time without a completed write after which the disk counts as hanging.
const MAX_STALL: Duration = Duration::from_secs(2);
/// Maximum number of bytes that wait for the disk.
const MAX_BACKLOG_BYTES: u64 = 64 << 20;
/// Minimum interval of transfers.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// While this member leads: transfers leadership if its disk hangs or is too slow.
pub(crate) struct SlowDiskMonitor {
    pub member: MemberId,
    pub raft: Raft,
    pub leadership: watch::Receiver<Leadership>,
    pub wal: Wal,
    pub quiescence: Arc<Quiescence>,
    pub membership: Arc<MembershipManager>,
}

impl SlowDiskMonitor {
    pub(crate) async fn run(mut self, timer: AlignedTimer) {
        loop {
            if self.leadership.wait_for(|now| now.is_self).await.is_err() {
                return;
            }
            // A disk that is behind ends quiescence.
            self.quiescence.until_awake().await;
            let mut disk = DiskProgress { completed: 0, since: Instant::now() };
            while self.leadership.borrow().is_self && !self.quiescence.is_quiescent() {
                timer.tick(CHECK_INTERVAL).await;
                let problem = disk.check(self.wal.progress(), Instant::now());
                let Some(problem) = problem.filter(|_| self.others_are_ahead()) else { continue };
                tracing::warn!("{problem}: transferring leadership");
                if let Err(error) = self.membership.transfer_leadership(None).await {
                    tracing::warn!(%error, "cannot transfer leadership");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Returns whether a quorum has stored log entries that this member has not.
    fn others_are_ahead(&self) -> bool {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let stored =
            metrics.replication.as_ref().and_then(|members| members.get(&self.member).copied().flatten());
        metrics.cluster_committed > stored && !sabotage::is(Sabotage::HangingLeaderStays)
    }
}

/// Progress of the disk at the last check.
struct DiskProgress {
    completed: u64,
    /// Time at which the disk last made progress, or had nothing to do.
    since: Instant,
}

impl DiskProgress {
    /// Returns why this member should not lead, if other disks are faster.
    fn check(&mut self, now: WriteProgress, at: Instant) -> Option<&'static str> {
        let backlog = now.submitted - now.completed;
        if backlog == 0 || now.completed != self.completed {
            *self = DiskProgress { completed: now.completed, since: at };
        }
        if backlog > MAX_BACKLOG_BYTES {
            Some("the disk is slower than the writes")
        } else {
            (at - self.since >= MAX_STALL).then_some("the disk hangs")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_makes_progress_may_be_slow() {
        let start = Instant::now();
        let mut disk = DiskProgress { completed: 0, since: start };
        let hangs = Some("the disk hangs");
        // Milliseconds, bytes submitted and completed.
        for (ms, submitted, completed, expected) in [
            (0, 0, 0, None),
            (5_000, 10, 0, hangs),
            (5_001, 10, 10, None),
            (9_000, 10, 10, None),
            (9_001, 20, 10, None),
            (10_900, 20, 10, None),
            (11_000, 20, 10, hangs),
            (11_001, 30, 11, None),
            (11_002, MAX_BACKLOG_BYTES + 12, 11, Some("the disk is slower than the writes")),
        ] {
            let found = disk.check(WriteProgress { submitted, completed }, start + Duration::from_millis(ms));
            assert_eq!(found, expected, "at {ms} ms");
        }
    }
}
