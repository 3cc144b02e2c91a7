//! File that is synced while it is written.
//!
//! If a snapshot of many hundred megabytes is synced only at its end, every fsync of the log on the same disk
//! waits until it is done.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::disk::DiskFile;

/// Bytes written between two syncs.
const SYNC_INTERVAL_BYTES: u64 = 4 << 20;

pub(super) struct IncrementalSync {
    file: Arc<dyn DiskFile>,
    unsynced: AtomicU64,
}

impl IncrementalSync {
    pub(super) fn new_file(file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(IncrementalSync { file, unsynced: AtomicU64::new(0) })
    }
}

impl DiskFile for IncrementalSync {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.file.read_at(buffer, position)
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.file.write_at(bytes, position)?;
        let len = bytes.len() as u64;
        if self.unsynced.fetch_add(len, Ordering::Relaxed) + len >= SYNC_INTERVAL_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.unsynced.store(0, Ordering::Relaxed);
        self.file.sync()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }
}
