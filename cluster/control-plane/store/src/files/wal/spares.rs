//! Recycling of segment files that are no longer needed.
//!
//! Writing to a file that already has its length and its space allocated changes no metadata on the disk. But
//! recovery uses zeros to distinguish data that was never written from damaged data. A file is therefore filled
//! with zeros, which are synced, before it becomes a segment again; this happens outside the writer thread.
//!
//! The file is renamed first, and the new name synced: if a power failure restored the name of an old segment
//! after its data was overwritten, the log would be damaged. Spare files of an earlier process are removed at
//! start.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::WalConfig;
use crate::disk::DiskFile;
use crate::sabotage::{self, Sabotage};

/// Maximum number of spare files, ready or not: as many as one snapshot frees.
const MAX_SPARES: usize = 4;
/// Bytes of zeros written between two syncs, so that the log's own syncs do not wait long for them.
const SYNC_INTERVAL_BYTES: u64 = 1 << 20;
const PREFIX: &str = "spare-";

/// Returns whether a file in the log directory is a spare.
pub(super) fn is_spare(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Spare files of one log; owned by its writer.
pub(super) struct Spares {
    config: WalConfig,
    ready: Arc<Mutex<Vec<PathBuf>>>,
    /// Cloned once for each file that is being filled.
    filling: Arc<()>,
    last_number: u64,
    /// Runtime for the tasks that fill files; `None` if the writer was started outside one.
    runtime: Option<tokio::runtime::Handle>,
}

impl Spares {
    pub(super) fn new(config: WalConfig) -> Spares {
        let (ready, filling) = Default::default();
        Spares { config, ready, filling, last_number: 0, runtime: tokio::runtime::Handle::try_current().ok() }
    }

    /// Recycles the file of a segment that is neither needed nor read; returns false if it should be removed
    /// instead.
    pub(super) fn recycle(&mut self, segment: u64) -> io::Result<bool> {
        let Some(runtime) = &self.runtime else { return Ok(false) };
        if !self.config.disk_space.has_spare_space() {
            self.remove_ready()?;
            return Ok(false);
        }
        if self.count() >= MAX_SPARES {
            return Ok(false);
        }
        self.last_number += 1;
        let spare = self.config.dir.join(format!("{PREFIX}{}", self.last_number));
        self.config.disk.rename(&self.config.segment_path(segment), &spare)?;
        let file = self.config.disk.open(&spare)?;
        let config = self.config.clone();
        let ready = self.ready.clone();
        let filling = self.filling.clone();
        runtime.spawn(async move {
            match write_zeros(&config, file).await {
                Ok(()) => ready.lock().push(spare),
                // If the disk is failing, the log's next write reports the error.
                Err(error) => tracing::debug!(%error, "cannot recycle a segment file"),
            }
            drop(filling);
        });
        Ok(true)
    }

    /// Takes a file of zeros as long as a segment, which still has the name of a spare.
    pub(super) fn take(&mut self) -> Option<PathBuf> {
        self.ready.lock().pop()
    }

    fn count(&self) -> usize {
        Arc::strong_count(&self.filling) - 1 + self.ready.lock().len()
    }

    /// Returns the disk space that the spare files use, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.count() as u64 * self.config.segment_bytes
    }

    /// Removes the files that are ready, to free disk space.
    fn remove_ready(&mut self) -> io::Result<()> {
        while let Some(spare) = self.take() {
            self.config.disk.remove(&spare)?;
        }
        Ok(())
    }
}

/// Fills a spare file with zeros.
async fn write_zeros(config: &WalConfig, file: Arc<dyn DiskFile>) -> io::Result<()> {
    let disk = config.disk.clone();
    let dir = config.dir.clone();
    if !sabotage::is(Sabotage::SpareNameNotSynced) {
        config.blocking.run(move || disk.sync_dir(&dir)).await??;
    }
    let file_len = config.segment_bytes;
    let mut at = 0;
    while at < file_len && !sabotage::is(Sabotage::SpareNotZeroed) {
        let file = file.clone();
        let len = SYNC_INTERVAL_BYTES.min(file_len - at);
        let write = move || {
            file.write_zeros(at, len)?;
            file.sync()
        };
        config.blocking.run(write).await??;
        at += len;
    }
    let truncate = move || {
        file.truncate(file_len)?;
        file.sync()
    };
    config.blocking.run(truncate).await?
}
