//! Measures the directories of local volumes.
//!
//! The kernel counts a directory with a quota. Others are walked on one thread, in constant memory, and only on request. A
//! result is reused for a multiple of the time that its walk took, so that slow walks together take about 2 % of a core.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use runtime::{FsUsage, tree_usage};
use rustix::fs::FileType;

use super::quota;
use super::walk::walk;

/// Shortest time for which a result is reused.
const MIN_AGE: Duration = Duration::from_secs(20);
/// A result is reused for this many times the duration of its walk, times the number of slow volumes.
const REUSE_FACTOR: u32 = 50;
const SLOW_WALK: Duration = Duration::from_millis(100);
/// Time after which a directory without requests is forgotten.
const DROP_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Time for which requests wait for a walk, before they take the previous result.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Sizes and latest measurements, by directory.
#[derive(Debug, Default)]
pub struct Meter {
    state: Mutex<MeterState>,
    idle: Condvar,
}

#[derive(Debug, Default)]
struct MeterState {
    records: HashMap<PathBuf, Record>,
    /// Start of the thread, while it runs.
    walking_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Record {
    size_bytes: u64,
    usage: Option<FsUsage>,
    measured: Option<Instant>,
    took: Duration,
    is_queued: bool,
    requested: Option<Instant>,
}

impl Record {
    fn is_due(&self, slow_volumes: u32, now: Instant) -> bool {
        let max_age = MIN_AGE.max(self.took * REUSE_FACTOR * slow_volumes);
        self.measured.is_none_or(|at| now.duration_since(at) >= max_age)
    }
}

impl MeterState {
    fn request(&mut self, dir: &Path) -> &mut Record {
        let record = self.records.entry(dir.to_owned()).or_default();
        record.requested = Some(Instant::now());
        record
    }
}

impl Meter {
    /// Records the size of a volume.
    pub fn set_size(&self, dir: &Path, bytes: u64) {
        self.state.lock().request(dir).size_bytes = bytes;
    }

    /// Returns the size of a volume in bytes, if it is known.
    pub fn size(&self, dir: &Path) -> Option<u64> {
        self.state.lock().records.get(dir).map(|record| record.size_bytes).filter(|bytes| *bytes > 0)
    }

    /// Returns the usage of each directory; `None` if it is missing, or until its first walk has ended. Blocking.
    pub fn usage(self: &Arc<Self>, dirs: &[PathBuf]) -> Vec<Option<FsUsage>> {
        let counted: Vec<_> = dirs.iter().map(|dir| (dir, quota::usage(dir))).collect();
        let mut state = self.state.lock();
        state.records.retain(|_, record| record.requested.is_some_and(|at| at.elapsed() < DROP_AFTER));
        let slow_volumes = state.records.values().filter(|record| record.took >= SLOW_WALK).count() as u32;
        let mut must_walk = false;
        for (dir, usage) in &counted {
            let record = state.request(dir);
            record.is_queued |= usage.is_none() && record.is_due(slow_volumes, Instant::now());
            must_walk |= record.is_queued;
        }
        if must_walk && state.walking_since.is_none() {
            let meter = self.clone();
            match std::thread::Builder::new()
                .name("volume-usage".to_owned())
                .spawn(move || meter.walk_queued())
            {
                Ok(_) => state.walking_since = Some(Instant::now()),
                Err(error) => tracing::warn!(%error, "local volumes not measured"),
            }
        }
        if let Some(since) = state.walking_since.filter(|_| must_walk) {
            self.idle.wait_until(&mut state, since + MAX_WAIT);
        }
        counted.into_iter().map(|(dir, usage)| usage.or_else(|| state.records.get(dir)?.usage)).collect()
    }

    fn walk_queued(&self) {
        while let Some(dir) = self.next_or_stop() {
            let start = Instant::now();
            let usage = dir.is_dir().then(|| measure(&dir));
            let mut state = self.state.lock();
            let record = state.request(&dir);
            record.usage = usage;
            record.measured = usage.and(Some(Instant::now()));
            record.took = start.elapsed();
            record.is_queued = false;
        }
    }

    /// Returns the queued directory with the shortest walk.
    fn next_or_stop(&self) -> Option<PathBuf> {
        let mut state = self.state.lock();
        let queued = state.records.iter().filter(|(_, record)| record.is_queued);
        let next = queued.min_by_key(|(_, record)| record.took).map(|(dir, _)| dir.clone());
        if next.is_none() {
            state.walking_since = None;
            self.idle.notify_all();
        }
        next
    }
}

/// Counts allocated blocks. Each name of a file with hard links counts its share, which needs no table of inodes.
fn measure(dir: &Path) -> FsUsage {
    let mut blocks = 0.0_f64;
    let mut inodes = 1.0_f64;
    let walked = walk(dir, &mut |entry| {
        let names = if entry.kind() == FileType::Directory { 1.0 } else { entry.stat.st_nlink.max(1) as f64 };
        blocks += entry.stat.st_blocks as f64 / names;
        inodes += 1.0 / names;
        Ok(())
    });
    match walked {
        Ok(()) => FsUsage { used_bytes: blocks.round() as u64 * 512, inodes: inodes.round() as u64 },
        // This traversal reaches any depth, so that no data can be hidden. It counts hard links repeatedly.
        Err(_) => tree_usage(dir),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn links_and_holes_take_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("file"), vec![1; 100_000]).unwrap();
        fs::hard_link(path("file"), path("second name")).unwrap();
        fs::File::create(path("hole")).unwrap().set_len(1 << 30).unwrap();
        std::os::unix::fs::symlink("..", path("link")).unwrap();
        let usage = measure(dir.path());
        assert!(usage.inodes == 4 && (100_000..200_000).contains(&usage.used_bytes), "{usage:?}");
    }

    #[test]
    fn slow_walks_are_rare() {
        let start = Instant::now();
        for (took_ms, slow_volumes, due_s) in [(1, 0, 20), (1, 3, 20), (4000, 1, 200), (4000, 3, 600)] {
            let record =
                Record { measured: Some(start), took: Duration::from_millis(took_ms), ..Record::default() };
            let is_due = |seconds| record.is_due(slow_volumes, start + Duration::from_secs(seconds));
            assert!(is_due(due_s) && !is_due(due_s - 1), "{took_ms} {slow_volumes}");
        }
    }
}
