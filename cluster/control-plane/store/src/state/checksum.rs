//! Checksum of all objects. It is equal on all replicas after the same log entry.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::state::root::{Root, prefetched};

/// Checksum of the objects after a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StateChecksum {
    /// Index of the log entry.
    pub index: u64,
    pub checksum: u32,
}

impl StateChecksum {
    /// Reads all objects; blocking.
    pub(crate) fn of(root: &Root) -> StateChecksum {
        let mut hasher = crc32fast::Hasher::new();
        for object in prefetched(&root.objects) {
            // With its length, so that two objects cannot exchange bytes.
            for bytes in [object.key.as_bytes(), &object.value.peek()] {
                hasher.update(&(bytes.len() as u64).to_le_bytes());
                hasher.update(bytes);
            }
            for number in [object.revision, object.create_revision, object.expires_ms.map_or(0, u64::from)] {
                hasher.update(&number.to_le_bytes());
            }
        }
        StateChecksum { index: root.applied_index(), checksum: hasher.finalize() }
    }
}

/// Selects the states whose checksums are compared: the first one of each interval of the log's clock. All replicas
/// select the same, without a message.
pub(crate) struct ComparisonPoints {
    pub interval_ms: u64,
    pub selected: mpsc::Sender<Arc<Root>>,
}

impl ComparisonPoints {
    /// Selects the state after a log entry if an interval ended since `before_ms`, the clock before this entry.
    pub(crate) fn offer(&self, before_ms: u64, root: &Root) {
        let interval_of = |ms: u64| ms / self.interval_ms;
        if before_ms > 0 && interval_of(before_ms) != interval_of(root.clock_ms) {
            // If the last comparison still runs, this one is skipped.
            drop(self.selected.try_send(Arc::new(root.clone())));
        }
    }
}
