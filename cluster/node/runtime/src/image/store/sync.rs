//! Writes layers to the disk. A sync writes all pending data of the file system, also that of pods, so pulls do not wait for it.
//!
//! Invariant: the index names each layer of its images that may not have reached the disk. After a crash of the machine, such
//! layers are removed, and their images are pulled again.

use std::fs::File;
use std::sync::Arc;
use std::time::Instant;

use super::{Index, Store, boot_id, io_error};
use crate::error::ImageError;

/// Time at which the layers of a new image are synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncTime {
    /// Before it is added. For images that no registry may have.
    Now,
    /// With the next call of [`Store::sync_in_background`].
    Later,
}

impl Store {
    /// Syncs the layers of all images. Must be called within a tokio runtime.
    pub fn sync_in_background(self: &Arc<Self>) {
        let store = self.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = store.sync_images() {
                tracing::warn!(%error, "images not synced: they are pulled again after a reboot");
            }
        });
    }

    pub(super) fn sync_images(&self) -> Result<(), ImageError> {
        while !self.index().unsynced.is_empty() {
            // The holder of the lock checks the index again afterwards.
            let Some(_syncing) = self.syncing.try_lock() else { break };
            self.sync(self.index().unsynced.keys().map(String::as_str))?;
            self.change_index(|_| ())?;
        }
        Ok(())
    }

    /// Syncs the file system if one of the layers with these names needs it.
    pub(super) fn sync<'a>(&self, mut names: impl Iterator<Item = &'a str>) -> Result<(), ImageError> {
        if !names.any(|name| self.unsynced.lock().contains_key(name)) {
            return Ok(());
        }
        let (path, began) = (self.dir.join("layers"), Instant::now());
        let dir = File::open(&path).map_err(io_error(&path))?;
        rustix::fs::syncfs(&dir).map_err(|e| io_error(&path)(e.into()))?;
        self.unsynced.lock().retain(|_, complete_since| *complete_since >= began);
        Ok(())
    }

    pub(super) fn list_unsynced(&self, index: &mut Index) {
        let (unsynced, boot) = (self.unsynced.lock(), boot_id());
        let names =
            index.images.values().flat_map(|record| record.layers()).map(|digest| Store::layer_name(digest));
        let names = names.filter(|name| unsynced.contains_key(*name));
        index.unsynced = names.map(|name| (name.to_owned(), boot.clone())).collect();
    }

    /// Removes the layers that an earlier boot has not synced.
    pub(super) fn check_unsynced_layers(&self) -> Result<(), ImageError> {
        for (name, boot) in &self.index().unsynced {
            if *boot == boot_id() {
                self.unsynced.lock().insert(name.clone(), Instant::now());
            } else if self.dir.join("layers").join(name).exists() {
                self.remove_layer(name)?;
            }
        }
        Ok(())
    }
}
