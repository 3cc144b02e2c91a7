//! Makes snapshots, purges the log entries that they contain, and checks the disk space.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use crate::clock::aligned_timer::AlignedTimer;
use crate::disk::blocking::BlockingExecutor;
use crate::disk::disk_space::DiskSpaceMonitor;
use crate::files::snapshot::SnapshotFiles;
use crate::files::wal::Wal;
use crate::peer::Peers;
use crate::raft::Types;
use crate::sabotage::{self, Sabotage};
use crate::state::Published;
use crate::state_machine::consensus::Raft;

/// Interval of checks of the free disk space.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval of snapshots made because disk space is low.
const LOW_SPACE_INTERVAL: Duration = Duration::from_secs(5);
/// Time for members that are slightly behind to catch up, before a purge ends their streams of log entries.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);
/// Timeout for a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of [`Compaction::compact_up_to`], which must end before the request of the API that waits for it.
pub(crate) const COMPACT_ALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Interval at which it asks for a snapshot again. Raft ignores the request while it builds an earlier one.
const RETRIGGER_INTERVAL: Duration = Duration::from_secs(2);

/// Makes a snapshot when the log is long or disk space is low, and purges the log after every snapshot.
#[derive(Clone)]
pub(crate) struct Compaction {
    pub raft: Raft,
    pub wal: Wal,
    pub published: Arc<Published>,
    pub snapshots: Arc<SnapshotFiles>,
    pub peers: Arc<Peers>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    /// See [`crate::Limits`].
    pub snapshot_trail: u64,
    pub retained_log_bytes: u64,
}

/// Part of the log that is still needed.
#[derive(Debug, Clone, Copy)]
struct NeededLog {
    /// Last entry in the newest snapshot.
    snapshot: u64,
    /// First entry that is retained whether or not a snapshot contains it.
    retained: u64,
    /// Last entry in the oldest snapshot that is being sent: its recipient continues after it.
    sent: Option<u64>,
}

impl NeededLog {
    /// Returns the last entry that can be purged. `is_limited`: the log must not grow any more, whoever needs it.
    fn purge_index(self, is_limited: bool) -> u64 {
        let purged = self.snapshot.min(self.retained.saturating_sub(1));
        purged.min(self.sent.filter(|_| !is_limited).unwrap_or(u64::MAX))
    }
}

impl Compaction {
    pub(crate) async fn run(self) {
        loop {
            let root = self.published.root();
            self.wal.set_state_bytes(root.bytes);
            self.wal.set_history_bytes(root.history_bytes);
            drop(root);
            let (is_due, is_space_low) = tokio::select! {
                () = self.wal.snapshot_needed() => (true, false),
                () = self.disk_space.compaction_needed() => (true, true),
                () = self.snapshots.new_snapshot() => (false, false),
                // It would refuse the same file again.
                () = self.peers.snapshot_refused() => {
                    self.snapshots.record_refusal();
                    (true, false)
                }
            };
            let done = match is_due {
                true => self.make_snapshot(is_space_low).await,
                false => self.purge(false).await,
            };
            if let Err(error) = done {
                tracing::warn!(%error, "cannot compact the log");
            }
            if is_space_low {
                // Space is not freed at once, and each snapshot should free more than a few bytes.
                tokio::time::sleep(LOW_SPACE_INTERVAL).await;
            }
        }
    }

    /// Replaces the snapshot and the log up to this index by a new snapshot, so that no earlier state remains in the files that a
    /// member reads at its start or sends to others. Returns whether that was done in time.
    pub(crate) async fn compact_up_to(&self, index: u64) -> bool {
        let compact = async {
            self.published.applied().wait_for(|applied| *applied >= index).await.ok()?;
            let mut metrics = self.raft.metrics();
            loop {
                self.raft.trigger().snapshot().await.ok()?;
                let made =
                    metrics.wait_until(move |now| now.snapshot.is_some_and(|last| last.index >= index));
                if let Ok(made) = tokio::time::timeout(RETRIGGER_INTERVAL, made).await {
                    made.ok()?;
                    break;
                }
            }
            self.purge(true).await.ok()?;
            metrics
                .wait_until(move |now| now.purged.is_some_and(|last| last.index >= index))
                .await
                .ok()
                .map(drop)
        };
        matches!(tokio::time::timeout(COMPACT_ALL_TIMEOUT, compact).await, Ok(Some(())))
    }

    /// Makes a snapshot. If disk space is low, also purges the log entries that are retained for slower members.
    async fn make_snapshot(&self, is_space_low: bool) -> Result<(), openraft::errors::Fatal<Types>> {
        let applied = self.published.root().applied;
        self.raft.trigger().snapshot().await?;
        if is_space_low {
            let mut metrics = self.raft.metrics();
            let made = metrics.wait_until(move |now| now.snapshot >= applied);
            if let Ok(Ok(_)) = tokio::time::timeout(SNAPSHOT_TIMEOUT, made).await {
                self.purge(true).await?;
            }
        }
        Ok(())
    }

    /// Purges the entries in the newest snapshot that nobody needs.
    async fn purge(&self, is_space_low: bool) -> Result<(), openraft::errors::Fatal<Types>> {
        let Some((snapshot, _)) = self.snapshots.current() else { return Ok(()) };
        // Raft learns of a snapshot after its file is complete.
        let last = snapshot.last_log_id;
        let mut metrics = self.raft.metrics();
        let known = metrics.wait_until(move |now| now.snapshot >= last);
        let Ok(Ok(_)) = tokio::time::timeout(SNAPSHOT_TIMEOUT, known).await else { return Ok(()) };
        let snapshot = last.map_or(0, |id| id.index);
        let retained = match is_space_low {
            true => u64::MAX,
            false => {
                let trail = (snapshot + 1).saturating_sub(self.snapshot_trail);
                self.wal.newest(self.retained_log_bytes).min(trail)
            }
        };
        // A longer log costs more to send than a snapshot.
        let max_bytes = 2 * (self.published.root().bytes + self.retained_log_bytes);
        let is_limited = is_space_low || self.wal.bytes_on_disk() > max_bytes;
        let needed = NeededLog { snapshot, retained, sent: self.peers.oldest_sent_snapshot() };
        let index =
            if sabotage::is(Sabotage::LogNotRetained) { snapshot } else { needed.purge_index(is_limited) };
        if index == 0 {
            return Ok(());
        }
        self.raft.trigger().purge_log(index).await?;
        // Raft does not purge entries while it sends them, however long that takes.
        let purged = metrics.wait_until(move |now| now.purged.is_some_and(|purged| purged.index >= index));
        let is_limited = is_limited && !sabotage::is(Sabotage::LogKeptForSlowMembers);
        if is_limited && tokio::time::timeout(CATCH_UP_TIME, purged).await.is_err() {
            self.peers.end_streams_before(index);
        }
        Ok(())
    }
}

/// Checks the free disk space regularly, as other processes use the disk, too.
pub(crate) async fn monitor_disk_space(
    disk_space: Arc<DiskSpaceMonitor>,
    blocking: BlockingExecutor,
    timer: AlignedTimer,
) {
    loop {
        let disk_space = disk_space.clone();
        match blocking.run(move || disk_space.refresh()).await {
            Ok(true) => timer.tick(DISK_CHECK_INTERVAL).await,
            Ok(false) => return,
            Err(error) => return tracing::error!(%error, "disk space monitoring stopped"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_kept_for_members_that_need_it_until_it_is_too_long() {
        // Newest snapshot, first retained entry, oldest snapshot being sent; last purged entry, and if the log is limited.
        for (snapshot, retained, sent, expected, limited) in [
            (100, 91, None, 90, 90),
            (100, 500, None, 100, 100),
            (100, 91, Some(40), 40, 90),
            (100, 91, Some(95), 90, 90),
            (100, 0, None, 0, 0),
            (100, u64::MAX, Some(40), 40, 100),
        ] {
            let needed = NeededLog { snapshot, retained, sent };
            assert_eq!(
                (needed.purge_index(false), needed.purge_index(true)),
                (expected, limited),
                "{needed:?}"
            );
        }
    }
}
