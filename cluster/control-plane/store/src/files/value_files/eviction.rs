//! Evicts unused values from memory, and brings back those that are used again.
//!
//! It is the clock algorithm of page replacement: a scan of all objects takes the count of each value's uses since the scan before.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::writer::{STEP_BYTES, STEP_OBJECTS, ValueFiles};
use crate::state::Root;

/// Time between the starts of two scans. Not by the log's clock, which races while a member catches up and has no readers.
pub(super) const SCAN_INTERVAL: Duration = Duration::from_secs(300);
/// Uses between two scans from which a value returns to memory. With a single one it stays where it is.
const USES_TO_RETURN: u8 = 2;

/// Progress of the scans of one state.
#[derive(Default)]
pub(super) struct Eviction {
    started: Option<Instant>,
    /// Key after which the scan continues.
    cursor: Option<Arc<str>>,
}

impl Eviction {
    /// Returns whether a scan is in progress, or the next one should start.
    pub(super) fn is_due(&self, files: &ValueFiles, root: &Root) -> bool {
        let has_waited = self.started.is_none_or(|started| started.elapsed() >= SCAN_INTERVAL);
        self.cursor.is_some() || (has_waited && root.bytes > files.limits.unused_in_memory)
    }

    /// Examines the next objects, if that is due; blocking.
    pub(super) fn step(&mut self, files: &ValueFiles, root: &Root) {
        if !self.is_due(files, root) {
            return;
        }
        let cursor = self.cursor.take();
        if cursor.is_none() {
            self.started = Some(Instant::now());
        }
        let start = cursor.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut unused = Vec::new();
        let mut moved_bytes = 0;
        for (number, (key, object)) in root.objects.range::<_, str>((start, Bound::Unbounded)).enumerate() {
            let value = &object.value;
            match value.take_uses() {
                0 if value.is_evictable() => {
                    unused.push(object.clone());
                    moved_bytes += value.len();
                }
                USES_TO_RETURN.. if value.is_in_file(|_| true) && !files.is_large(root) => {
                    value.move_to_memory();
                    moved_bytes += value.len();
                }
                _ => {}
            }
            if number >= STEP_OBJECTS || moved_bytes >= STEP_BYTES {
                self.cursor = Some(key.clone());
                break;
            }
        }
        files.write_unused(root, &unused);
    }
}
