//! Progress of a run's workload.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::recorder::Recorder;

/// Maximum length of a history. Clients stop when it is reached, after about two hours.
const MAX_RECORDS: usize = 8_000_000;

/// State shared by all clients and watchers of a run.
#[derive(Default)]
pub struct WorkloadState {
    pub recorder: Recorder,
    /// Selects the keys in use; incremented with every fault.
    pub round: AtomicU64,
    over: AtomicBool,
    /// Revision of the last write of the run; 0 until it is known.
    last: AtomicU64,
}

impl WorkloadState {
    /// Returns whether clients must stop sending requests.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed) || self.recorder.count() > MAX_RECORDS
    }

    pub fn stop(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub fn set_last_write(&self, revision: u64) {
        self.last.store(revision, Ordering::Relaxed);
    }

    /// Returns whether a watcher that received all events up to `from` is finished. `selective` watchers may not
    /// receive the last write.
    #[must_use]
    pub fn has_all(&self, from: Option<u64>, selective: bool) -> bool {
        let last = self.last.load(Ordering::Relaxed);
        last > 0 && (selective || from.is_some_and(|from| from >= last))
    }
}
