//! Disk space: detects a nearly full disk, and keeps a ballast file that is deleted when the disk is full, so that
//! a member has enough space to compact its log and to restart.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::disk::{Disk, DiskSpace};
use crate::metrics::Metrics;

/// Size of new objects, in bytes, between two checks of the disk.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;
/// If less free space than this many ballast sizes is left, the log is compacted as far as possible.
const COMPACT_BELOW_BALLASTS: u64 = 2;
/// Divisor of the disk size that gives the maximum size of the ballast.
const BALLAST_DIVISOR: u64 = 10;

/// Monitors the disk space of one data directory, and owns its ballast file.
pub(crate) struct DiskSpaceMonitor {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Size of the ballast in bytes; 0 for none.
    ballast_bytes: u64,
    has_ballast: AtomicBool,
    is_low: AtomicBool,
    /// Held while a snapshot is written.
    snapshot: Mutex<()>,
    /// Disk space at the last check, if it was low.
    low_space: Mutex<Option<DiskSpace>>,
    /// Bytes admitted since the last check.
    unchecked_bytes: AtomicU64,
    /// Size of the state in bytes, which is the maximum size of a snapshot.
    state_bytes: AtomicU64,
    metrics: Arc<Metrics>,
    /// Notified when the log should be compacted.
    compaction: Notify,
}

impl DiskSpaceMonitor {
    /// Uses the existing ballast of a directory, or creates one of at most `max_ballast_bytes` if there is space for
    /// it.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        max_ballast_bytes: u64,
        metrics: Arc<Metrics>,
    ) -> Arc<DiskSpaceMonitor> {
        let total = disk.space(&dir).ok().flatten().map(|space| space.total);
        let ballast_bytes = total.map_or(0, |total| max_ballast_bytes.min(total / BALLAST_DIVISOR));
        let path = dir.join("ballast");
        let has_ballast = ballast_bytes > 0 && disk.length(&path).is_some_and(|len| len >= ballast_bytes);
        let monitor = DiskSpaceMonitor {
            disk,
            dir,
            ballast_bytes,
            has_ballast: has_ballast.into(),
            is_low: false.into(),
            snapshot: Mutex::default(),
            low_space: Mutex::default(),
            unchecked_bytes: 0.into(),
            state_bytes: 0.into(),
            metrics,
            compaction: Notify::new(),
        };
        monitor.check();
        Arc::new(monitor)
    }

    fn ballast_path(&self) -> PathBuf {
        self.dir.join("ballast")
    }

    /// Runs a write that the member cannot continue without. If the disk is full, retries after deleting the ballast,
    /// and after a snapshot in progress has ended: that takes all free space before it fails.
    pub(crate) fn retry_if_full<T>(&self, mut action: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        match self.retry_without_ballast(&mut action) {
            Err(error) if is_full(&error) => {
                let _no_snapshot = self.snapshot.lock();
                action()
            }
            done => done,
        }
    }

    /// Runs the writing of a snapshot, which must free the space that it took if it fails.
    pub(crate) fn write_snapshot<T>(&self, action: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let _snapshot = self.snapshot.lock();
        self.retry_without_ballast(action)
    }

    /// Runs an action; if the disk is full, deletes the ballast and retries once.
    fn retry_without_ballast<T>(&self, mut action: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        match action() {
            Err(error) if is_full(&error) && self.delete_ballast() => action(),
            done => done,
        }
    }

    /// Deletes the ballast; returns false if there was none.
    fn delete_ballast(&self) -> bool {
        if !self.has_ballast.swap(false, Ordering::AcqRel) {
            return false;
        }
        tracing::error!(
            dir = %self.dir.display(),
            "the disk is full: deleting the ballast file; until there is free space, only deletes and writes that do not grow the store are accepted"
        );
        self.set_low(true);
        let removed = self.disk.remove(&self.ballast_path());
        self.compaction.notify_one();
        removed.is_ok()
    }

    /// Returns the disk space if it is so low that the store must not grow. `growth` bytes are about to be added
    /// to a state of `state_bytes`.
    pub(crate) fn check_growth(&self, growth: u64, state_bytes: u64) -> Option<DiskSpace> {
        self.state_bytes.store(state_bytes, Ordering::Relaxed);
        let unchecked = self.unchecked_bytes.fetch_add(growth, Ordering::Relaxed) + growth;
        if unchecked >= CHECK_INTERVAL_BYTES || self.is_low.load(Ordering::Relaxed) {
            self.unchecked_bytes.store(0, Ordering::Relaxed);
            return self.check();
        }
        None
    }

    /// Checks the disk, and recreates the ballast if there is space. Returns the disk space if it is low.
    fn check(&self) -> Option<DiskSpace> {
        if self.ballast_bytes == 0 {
            return None;
        }
        let space = self.disk.space(&self.dir).ok().flatten()?;
        self.metrics.sizes.disk_free.set(space.free as i64);
        if !self.has_ballast.load(Ordering::Acquire) && space.free >= self.ballast_bytes * 3 {
            match self.disk.reserve(&self.ballast_path(), self.ballast_bytes) {
                Ok(()) => {
                    tracing::info!(bytes = self.ballast_bytes, "created the ballast file");
                    self.has_ballast.store(true, Ordering::Release);
                }
                Err(error) => tracing::warn!(%error, "cannot create the ballast file"),
            }
        }
        // While there is space for another snapshot: without one the log cannot be compacted.
        let needed = self.ballast_bytes * COMPACT_BELOW_BALLASTS + self.state_bytes.load(Ordering::Relaxed);
        if space.free < needed {
            self.compaction.notify_one();
        }
        let is_low = space.free < self.ballast_bytes;
        self.set_low(is_low);
        let low_space = is_low.then_some(space);
        *self.low_space.lock() = low_space;
        low_space
    }

    /// Checks the disk; returns false if there is nothing to check: no ballast is configured, or the disk's size is
    /// unknown.
    pub(crate) fn refresh(&self) -> bool {
        self.check();
        self.ballast_bytes > 0
    }

    /// Returns the disk space at the last check, if it was low.
    pub(crate) fn low_space(&self) -> Option<DiskSpace> {
        *self.low_space.lock()
    }

    /// Returns whether there is space for files that only improve performance.
    pub(crate) fn has_spare_space(&self) -> bool {
        let has_ballast = self.ballast_bytes == 0 || self.has_ballast.load(Ordering::Acquire);
        has_ballast && !self.is_low.load(Ordering::Relaxed)
    }

    fn set_low(&self, is_low: bool) {
        self.metrics.sizes.disk_low.set(i64::from(is_low));
        self.is_low.store(is_low, Ordering::Relaxed);
    }

    /// Returns when the log should be compacted to free disk space.
    pub(crate) async fn compaction_needed(&self) {
        self.compaction.notified().await;
    }
}

/// Returns the disk space because of which the store must not grow: that of the leader, `own`, or else the lowest of
/// the others if so many are nearly full that no quorum is left.
pub(crate) fn limiting_space(own: Option<DiskSpace>, others: &[Option<DiskSpace>]) -> Option<DiskSpace> {
    let with_space = 1 + others.iter().filter(|other| other.is_none()).count();
    let quorum = with_space * 2 > others.len() + 1;
    own.or_else(|| others.iter().flatten().copied().filter(|_| !quorum).min_by_key(|space| space.free))
}

/// Returns whether an error means that the disk, or a quota on it, is exhausted.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::HostDisk;

    #[test]
    fn a_write_waits_for_the_space_that_a_failing_snapshot_has_taken() {
        let metrics = Metrics::new(&prometheus::Registry::new()).expect("metrics");
        let monitor = DiskSpaceMonitor::open(Arc::new(HostDisk), std::env::temp_dir(), 0, metrics);
        let (is_taken, step) = (AtomicBool::new(false), std::sync::Barrier::new(2));
        let full = || Err::<(), _>(io::Error::from(io::ErrorKind::StorageFull));
        let snapshot = || {
            is_taken.store(true, Ordering::SeqCst);
            step.wait();
            // Until the write has failed.
            step.wait();
            is_taken.store(false, Ordering::SeqCst);
            full()
        };
        let write = || match is_taken.load(Ordering::SeqCst) {
            true => full().inspect_err(|_| _ = step.wait()),
            false => Ok(()),
        };
        std::thread::scope(|scope| {
            scope.spawn(|| monitor.write_snapshot(snapshot).expect_err("no space"));
            step.wait();
            monitor.retry_if_full(write).expect("the snapshot has freed its space");
        });
        assert!(monitor.retry_if_full(full).is_err_and(|error| is_full(&error)));
    }

    #[test]
    fn the_leader_and_a_quorum_must_have_disk_space() {
        let space = |free| Some(DiskSpace { free, total: 100 });
        let cases = [
            (None, vec![], None),
            (space(1), vec![], space(1)),
            (None, vec![None, space(2)], None),
            (None, vec![space(3), space(2)], space(2)),
            (space(9), vec![None, None], space(9)),
            (None, vec![None, None, space(2), space(3)], None),
            (None, vec![None, space(4), space(2), space(3)], space(2)),
        ];
        for (own, others, expected) in cases {
            assert_eq!(limiting_space(own, &others), expected, "{own:?} {others:?}");
        }
    }
}
