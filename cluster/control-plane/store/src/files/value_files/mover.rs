//! Selects the values that move to files.
//!
//! A value moves when it is written or replaced while the objects or the history exceed their limit. Those written before
//! stay in memory while they are used, so the limits hold without a count of what has moved.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::eviction::Eviction;
use super::writer::{BATCH_BYTES, ValueFiles, ValueLimits};
use crate::common::metrics::Metrics;
use crate::config::Limits;
use crate::disk::Disk;
use crate::disk::blocking::BlockingExecutor;
use crate::object::{EventKind, Object, Revision};
use crate::state::Root;

/// Size of the selected values, in bytes, at which the state machine waits for the disk.
const MAX_WAITING_BYTES: usize = 64 << 20;
/// Longest time between two collections of garbage, and between two steps of the eviction, in milliseconds of the log's clock.
const STEP_INTERVAL_MS: u64 = 1000;

/// Follows the changes of one state.
pub(crate) struct ValueMover {
    files: Arc<ValueFiles>,
    /// Revision of the last change that was examined.
    revision: Revision,
    selected: Vec<Arc<Object>>,
    selected_bytes: usize,
    /// Only the work in the background holds its lock for long.
    eviction: Arc<Mutex<Eviction>>,
    /// Work on the files that runs in the background, and its start by the log's clock.
    running: Option<JoinHandle<()>>,
    started_ms: u64,
}

impl ValueMover {
    /// Starts with an empty state.
    pub(crate) fn new(files: Arc<ValueFiles>) -> ValueMover {
        ValueMover {
            files,
            revision: 0,
            selected: Vec::new(),
            selected_bytes: 0,
            eviction: Arc::default(),
            running: None,
            started_ms: 0,
        }
    }

    /// Returns a mover for a state that is read while no member runs. Its files are on the disk of `dir`.
    pub(crate) fn offline(disk: Arc<dyn Disk>, dir: &Path) -> ValueMover {
        let objects_in_memory = Limits::of_this_machine().objects_in_memory;
        let limits = ValueLimits { objects_in_memory, unused_in_memory: u64::MAX };
        let metrics = Metrics::new(&prometheus::Registry::new()).expect("the registry is empty");
        let size = metrics.sizes.value_files_bytes.clone();
        ValueMover::new(ValueFiles::new(disk, dir.to_owned(), limits, size))
    }

    /// Selects values from the changes since the last call, which must still be in the history.
    pub(crate) fn select_from_changes(&mut self, root: &Root) {
        let is_large = self.files.is_large(root);
        let has_long_history = root.history_bytes > self.files.limits.unused_in_memory;
        let since = std::mem::replace(&mut self.revision, root.revision);
        if !is_large && !has_long_history {
            return;
        }
        for change in root.history.iter().rev().take_while(|change| change.revision > since) {
            if is_large || change.kind == EventKind::Delete {
                self.select(&change.object);
            }
            if let Some(previous) = change.previous.as_ref().filter(|_| has_long_history) {
                self.select(previous);
            }
        }
    }

    /// Moves the value of an object that was just read from a snapshot, if necessary; blocking.
    pub(crate) fn object_loaded(&mut self, root: &Root, object: &Arc<Object>) {
        if self.files.is_large(root) {
            self.select(object);
        }
        self.write_full_batch(root);
    }

    /// The same for the changes that were read since the last call.
    pub(crate) fn changes_loaded(&mut self, root: &Root) {
        self.select_from_changes(root);
        self.write_full_batch(root);
    }

    fn write_full_batch(&mut self, root: &Root) {
        if self.selected_bytes >= BATCH_BYTES {
            let objects = self.take_selected();
            self.files.write(root, &objects);
        }
    }

    fn select(&mut self, object: &Arc<Object>) {
        if !object.value.is_in_file(|_| true) {
            self.selected_bytes += object.value.len();
            self.selected.push(object.clone());
        }
    }

    fn take_selected(&mut self) -> Vec<Arc<Object>> {
        self.selected_bytes = 0;
        std::mem::take(&mut self.selected)
    }

    /// Moves the selected values in the background, if they are enough. Waits only if the disk is far behind.
    pub(crate) async fn move_selected(&mut self, root: &Root, blocking: &BlockingExecutor) {
        let is_step_due = root.clock_ms >= self.started_ms + STEP_INTERVAL_MS
            && (self.files.size.get() > 0
                || self.eviction.try_lock().is_some_and(|scan| scan.is_due(&self.files, root)));
        let is_busy = self.running.as_ref().is_some_and(|running| !running.is_finished());
        let is_due = self.selected_bytes >= BATCH_BYTES || is_step_due;
        if !is_due || is_busy && self.selected_bytes < MAX_WAITING_BYTES {
            return;
        }
        self.finish().await;
        self.started_ms = root.clock_ms;
        // One step of the compaction for each batch, so that it keeps up with the writes.
        let steps = (self.selected_bytes / BATCH_BYTES).max(1);
        let files = self.files.clone();
        let root = root.clone();
        let objects = self.take_selected();
        let eviction = self.eviction.clone();
        let work = move || {
            files.write(&root, &objects);
            drop(objects);
            eviction.lock().step(&files, &root);
            (0..steps).for_each(|_| files.collect_garbage(&root));
        };
        let blocking = blocking.clone();
        self.running = Some(tokio::spawn(async move {
            if let Err(error) = blocking.run(work).await {
                tracing::warn!(%error, "cannot move objects to the disk");
            }
        }));
    }

    /// Waits for the work in the background.
    pub(super) async fn finish(&mut self) {
        if let Some(running) = self.running.take() {
            // It has logged its errors.
            drop(running.await);
        }
    }

    /// Returns a mover for another state with the same files, which is empty so far.
    pub(crate) fn for_new_state(&self) -> ValueMover {
        ValueMover::new(self.files.clone())
    }
}
