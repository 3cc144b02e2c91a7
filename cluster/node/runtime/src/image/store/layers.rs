//! Adds layers to the store.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::claims::Claim;
use super::{Store, io_error};
use crate::error::ImageError;
use crate::image::layer::{self, implied};

impl Store {
    /// Unpacks a layer, unless it is present; the digest of its content must be `diff_id`.
    pub fn unpack_layer(
        &self,
        diff_id: &str,
        source: impl FnOnce() -> io::Result<Box<dyn Read>>,
    ) -> Result<(), ImageError> {
        let layer_lock = self.unpacking.lock().entry(diff_id.to_owned()).or_default().clone();
        let guard = layer_lock.lock();
        let result = if self.has_layer(diff_id) { Ok(()) } else { self.unpack_absent(diff_id, source) };
        drop(guard);
        drop(layer_lock);
        self.unpacking.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
        result
    }

    fn unpack_absent(
        &self,
        diff_id: &str,
        source: impl FnOnce() -> io::Result<Box<dyn Read>>,
    ) -> Result<(), ImageError> {
        let layer_error =
            |e: io::Error| ImageError::Layer { digest: diff_id.to_owned(), reason: e.to_string() };
        let temporary = self.temporary_path();
        std::fs::create_dir(&temporary).map_err(io_error(&temporary))?;
        let unpacked = source().and_then(|file| layer::unpack(file, &temporary, layer::LIMITS));
        let done = unpacked.map_err(layer_error).and_then(|got| match got.digest == diff_id {
            true => self.publish_layer(&temporary, diff_id, &got.implied),
            false => Err(ImageError::BadDigest { expected: diff_id.to_owned(), got: got.digest }),
        });
        if done.is_err()
            && let Err(e) = crate::tree::remove_tree(&temporary)
        {
            tracing::warn!(path = %temporary.display(), error = %e, "cannot remove a partly unpacked layer");
        }
        done
    }

    /// Moves a complete layer to its final name, unless another layer has it. The files that describe it are
    /// written before.
    fn publish_layer(
        &self,
        temporary: &Path,
        digest: &str,
        implied: &BTreeSet<PathBuf>,
    ) -> Result<(), ImageError> {
        let name = Store::layer_name(digest);
        let path = self.layer_path(digest);
        // Held to the end, so that no two layers get the same name.
        let mut unsynced = self.unsynced.lock();
        if path.exists() {
            let reason = format!("another layer has the directory name {name}");
            return Err(ImageError::Layer { digest: digest.to_owned(), reason });
        }
        let list = implied.iter().flat_map(|path| path.as_os_str().as_bytes().iter().chain(&[0]));
        let list: Vec<u8> = list.copied().collect();
        for (file, content) in
            [(self.implied_path(digest), list.as_slice()), (self.digest_path(digest), digest.as_bytes())]
        {
            std::fs::write(&file, content).map_err(io_error(&file))?;
        }
        unsynced.insert(name.to_owned(), std::time::Instant::now());
        std::fs::rename(temporary, &path).map_err(io_error(&path))
    }

    /// Path of the list of a layer's implied directories, each terminated by a NUL byte.
    fn implied_path(&self, diff_id: &str) -> PathBuf {
        self.dir.join("implied").join(Store::layer_name(diff_id))
    }

    /// Creates the additional layer that corrects implied directories, if the image needs one; returns its
    /// digest.
    pub(super) fn create_correction(
        &self,
        diff_ids: &[String],
    ) -> Result<Option<(String, Claim)>, ImageError> {
        let limit = layer::LIMITS.paths;
        let mut remaining = limit;
        let read = |diff_id: &String| -> Result<implied::Layer, ImageError> {
            let path = self.implied_path(diff_id);
            let list = match std::fs::read(&path) {
                // Layers that were unpacked by an earlier version have no such list.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
                list => list.map_err(io_error(&path))?,
            };
            let paths = list.split_inclusive(|b| *b == 0).filter_map(|path| path.strip_suffix(&[0]));
            let implied: BTreeSet<PathBuf> =
                paths.map(|path| PathBuf::from(OsStr::from_bytes(path))).collect();
            // Each layer is within the limit, but an image may have many.
            let used = implied.iter().map(|path| layer::path_memory(path)).sum::<u64>();
            let what = "list of implied directories of an image";
            remaining = remaining.checked_sub(used).ok_or(ImageError::TooLarge { what, limit })?;
            Ok(implied::Layer { dir: self.layer_path(diff_id), implied })
        };
        let dir = self.dir.join("layers");
        let layers = diff_ids.iter().rev().map(read).collect::<Result<Vec<_>, _>>()?;
        let correction = implied::correction(&layers).map_err(io_error(&dir))?;
        if correction.is_empty() {
            return Ok(None);
        }
        let digest = correction.digest();
        let claim = self.claim([&digest]);
        if !self.has_layer(&digest) {
            let temporary = self.temporary_path();
            std::fs::create_dir(&temporary).map_err(io_error(&temporary))?;
            correction.write(&temporary).map_err(io_error(&temporary))?;
            match self.publish_layer(&temporary, &digest, &BTreeSet::new()) {
                // Another image that needs the same layer has created it in the meantime.
                Err(_) if self.has_layer(&digest) => {
                    crate::tree::remove_tree(&temporary).map_err(io_error(&temporary))?
                }
                named => named?,
            }
        }
        Ok(Some((digest, claim)))
    }
}
