//! Memory held by events that watchers have not yet read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::IntGauge;

/// Bytes of all events that exist, each counted once however many watchers wait for it.
pub(super) struct EventMemory {
    bytes: AtomicU64,
    gauge: IntGauge,
}

impl EventMemory {
    pub(super) fn new(gauge: IntGauge) -> Arc<EventMemory> {
        Arc::new(EventMemory { bytes: AtomicU64::new(0), gauge })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Bytes of one event, counted until it is dropped.
pub(super) struct EventBytes {
    memory: Arc<EventMemory>,
    bytes: AtomicU64,
}

impl EventBytes {
    pub(super) fn new(memory: &Arc<EventMemory>, bytes: u64) -> EventBytes {
        let counted = EventBytes { memory: memory.clone(), bytes: AtomicU64::new(0) };
        counted.add(bytes);
        counted
    }

    pub(super) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.memory.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.memory.gauge.add(bytes as i64);
    }

    pub(super) fn get(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl std::fmt::Debug for EventBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.get())
    }
}

impl Drop for EventBytes {
    fn drop(&mut self) {
        let bytes = self.get();
        self.memory.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.memory.gauge.sub(bytes as i64);
    }
}
