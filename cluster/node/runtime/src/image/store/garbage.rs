//! Garbage collection of blobs, layers and incomplete downloads.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use super::{INDEX_FILE, Store, entries, io_error, write_unless_full};
use crate::error::ImageError;

/// Retention of the data of an unfinished pull, so that the pull can be continued.
const RETENTION: Duration = Duration::from_secs(3600);

/// Retention of layers and downloads of unfinished pulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnfinishedPulls {
    /// Keep layers and downloads for an hour, because the pull may be continued.
    Keep,
    /// Remove layers, because an image was removed, and keep incomplete downloads for an hour.
    KeepDownloads,
    /// Remove everything, because it is unusable.
    Remove,
}

impl Store {
    /// Removes blobs and layers that no image, claim or container uses (`in_use` returns the names of the
    /// layer directories of containers), and incomplete downloads, except those that are kept according to
    /// `unfinished`.
    pub fn collect_garbage(
        &self,
        unfinished: UnfinishedPulls,
        in_use: impl FnOnce() -> std::io::Result<BTreeSet<String>>,
    ) -> Result<(), ImageError> {
        // Prevents images from being added meanwhile.
        let mut is_outdated = self.index_change.lock();
        let of_images = self.layers_of_images();
        let mut layers = entries(&self.dir.join("layers"))?;
        layers.retain(|name| !of_images.contains(name) && !self.claims.lock().contains_key(name));
        // The times of a layer's directory are those in its archive; the list next to it is written when the
        // layer is unpacked.
        let is_recent =
            |name: &str| age(&self.dir.join("implied").join(name)).is_some_and(|age| age < RETENTION);
        layers.retain(|name| unfinished != UnfinishedPulls::Keep || !is_recent(name));
        // Called after the check of the claims: a new container claims its layers until they are recorded in
        // its directory.
        let in_use =
            if layers.is_empty() { BTreeSet::new() } else { in_use().map_err(io_error(&self.dir))? };
        for name in layers.iter().filter(|name| !in_use.contains(*name)) {
            self.remove_layer(name)?;
        }
        let index = self.index();
        let blobs: BTreeSet<&str> =
            index.images.values().flat_map(|r| &r.blobs).map(String::as_str).collect();
        for name in entries(&self.dir.join("blobs/sha256"))? {
            let digest = format!("sha256:{name}");
            if !blobs.contains(digest.as_str()) {
                self.remove_file(&digest, &self.blob_path(&digest))?;
            }
        }
        let dir = self.dir.join("partial");
        for name in entries(&dir)? {
            let path = dir.join(&name);
            if unfinished == UnfinishedPulls::Remove || age(&path).is_some_and(|age| age > RETENTION) {
                self.remove_file(&format!("sha256:{name}"), &path)?;
            }
        }
        if *is_outdated && write_unless_full(&self.dir.join(INDEX_FILE), &index.to_json()?)? {
            *is_outdated = false;
        } else if *is_outdated {
            let blobs = self.dir.join("blobs/sha256");
            std::fs::File::open(&blobs).and_then(|dir| dir.sync_all()).map_err(io_error(&blobs))?;
        }
        Ok(())
    }

    /// Removes a layer, unless it is claimed. It is renamed first, so that a partly removed layer never has a
    /// valid name.
    pub(super) fn remove_layer(&self, name: &str) -> Result<(), ImageError> {
        let path = self.dir.join("layers").join(name);
        let temporary = self.temporary_path();
        {
            let claims = self.claims.lock();
            if claims.contains_key(name) {
                return Ok(());
            }
            std::fs::rename(&path, &temporary).map_err(io_error(&path))?;
            for file in ["digests", "implied"].map(|sub| self.dir.join(sub).join(name)) {
                match std::fs::remove_file(&file) {
                    Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(io_error(&file)(e)),
                    _ => {}
                }
            }
        }
        crate::tree::remove_tree(&temporary).map_err(io_error(&temporary))
    }

    fn remove_file(&self, digest: &str, path: &Path) -> Result<(), ImageError> {
        let claims = self.claims.lock();
        if claims.contains_key(digest) {
            return Ok(());
        }
        match std::fs::remove_file(path) {
            // Already removed by the task that downloaded it.
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(io_error(path)),
        }
    }
}

/// Returns the time since a file was last written; `None` if it does not exist or its time is in the future.
fn age(path: &Path) -> Option<Duration> {
    std::fs::metadata(path).and_then(|meta| meta.modified()).ok()?.elapsed().ok()
}
