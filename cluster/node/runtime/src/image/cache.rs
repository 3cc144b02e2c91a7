//! Cache of pulled blobs, which the processes of several nodes share.
//!
//! Invariants:
//! - The cache only saves downloads. A pull that succeeds without it succeeds with it, whatever state it is in.
//! - Readers verify what they take from it. So nothing is synced, and any file may be removed at any time.
//! - It has no tags and grants no access: each pull begins with a request to the registry.
//!
//! Files: `HEX` is a blob, with the time of its last use; `HEX.lock` is locked during its download, and has the time of the
//! last progress; `HEX.RANDOM` is an incomplete copy.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use super::document::MAX_CONFIG;
use super::name::is_hex;
use super::store::sha256_digest;

/// Maximum size of all blobs. Above it, the least recently used ones are removed.
const MAX_BYTES: u64 = 10 << 30;
/// The cache takes at most half of the free space beyond this, so that it never puts nodes under disk pressure.
const RESERVED_BYTES: u64 = 1 << 30;
/// Time without progress of another node's download after which a node starts its own.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cache, whose directory need not exist.
#[derive(Clone, Debug)]
pub struct BlobCache {
    dir: PathBuf,
}

/// The place of one blob. If the blob is missing, other nodes wait for it until this is dropped.
pub(super) struct Slot {
    cache: BlobCache,
    path: PathBuf,
    lock: Option<File>,
}

impl BlobCache {
    /// Returns the cache in a subdirectory of `parent`.
    pub fn below(parent: &Path) -> BlobCache {
        BlobCache { dir: parent.join("pulled-blobs") }
    }

    /// Removes all blobs, and returns their size in bytes. Pulls may run meanwhile.
    pub fn clear(&self) -> io::Result<u64> {
        match self.trim(|_| 0) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            other => other,
        }
    }

    /// Returns the slot for a digest. Waits while another node downloads the blob and makes progress.
    pub(super) async fn slot(&self, digest: &str) -> Slot {
        let path = self.dir.join(digest.trim_start_matches("sha256:"));
        let lock = self.lock_if_missing(&path).await.unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "downloading without the lock of the image cache");
            None
        });
        Slot { cache: self.clone(), path, lock }
    }

    async fn lock_if_missing(&self, path: &Path) -> io::Result<Option<File>> {
        let mut progress = (SystemTime::UNIX_EPOCH, Instant::now());
        while !path.exists() {
            // Images may be private.
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            let lock = File::options().append(true).create(true).open(path.with_extension("lock"))?;
            match lock.try_lock() {
                Ok(()) => return Ok(Some(lock)),
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) => {}
            }
            let modified = lock.metadata()?.modified()?;
            if modified != progress.0 {
                progress = (modified, Instant::now());
            } else if progress.1.elapsed() > STALL_TIMEOUT {
                return Err(io::Error::other("the download of another node makes no progress"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Removes the oldest files until the rest fits the limit, which is computed from the current size. Returns the number
    /// of bytes removed.
    fn trim(&self, limit: impl FnOnce(u64) -> u64) -> io::Result<u64> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let is_own = path.file_stem().and_then(|stem| stem.to_str()).is_some_and(is_hex);
            if let Some(metadata) = path.symlink_metadata().ok().filter(|m| is_own && m.is_file()) {
                files.push((metadata.modified()?, metadata.len(), path));
            }
        }
        files.sort();
        let total: u64 = files.iter().map(|(_, size, _)| size).sum();
        let excess = total.saturating_sub(limit(total));
        let mut removed = 0;
        for (_, size, path) in files {
            if removed >= excess {
                break;
            }
            match fs::remove_file(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => removed += size,
            }
        }
        Ok(removed)
    }

    /// Makes room for a new blob. One that can never fit displaces no other.
    fn reserve(&self, size: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let mut limit = 0;
        self.trim(|used| {
            limit = MAX_BYTES.min(free.saturating_add(used).saturating_sub(RESERVED_BYTES) / 2);
            limit.checked_sub(size).unwrap_or(limit)
        })?;
        if size <= limit { Ok(()) } else { Err(ErrorKind::StorageFull.into()) }
    }
}

impl Slot {
    /// Opens the blob, whose content is not verified.
    pub fn open(&self) -> Option<File> {
        File::open(&self.path).ok().inspect(touch)
    }

    /// Returns a manifest or configuration, if it is present and has this digest.
    pub fn document(&self, digest: &str) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open()?.take(MAX_CONFIG).read_to_end(&mut bytes).ok()?;
        (sha256_digest(&bytes) == digest).then_some(bytes)
    }

    /// Keeps other nodes waiting for this download.
    pub fn report_progress(&self) {
        self.lock.iter().for_each(touch);
    }

    /// Adds or replaces the blob. `write` creates it at the given path. Failures are only logged.
    pub async fn fill(self, size: u64, write: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) {
        let work = move || {
            let slot = self;
            slot.cache.reserve(size)?;
            let copy = slot.path.with_extension(uuid::Uuid::new_v4().simple().to_string());
            let written = write(&copy).and_then(|()| fs::rename(&copy, &slot.path));
            // A copy that stays is removed like a blob.
            written.inspect_err(|_| drop(fs::remove_file(&copy)))
        };
        if let Err(error) = tokio::task::spawn_blocking(work).await.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "blob not added to the image cache");
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if self.lock.is_some() {
            // At worst, a race for the next lock costs a second download.
            let _ = fs::remove_file(self.path.with_extension("lock"));
        }
    }
}

fn touch(file: &File) {
    // This fails in a read-only cache, where the times have no use.
    let _ = file.set_modified(SystemTime::now());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_download_holds_up_other_nodes_for_a_limited_time() {
        let dir = tempfile::tempdir().expect("tempdir");
        let cache = BlobCache::below(dir.path());
        let digest = sha256_digest(b"blob");
        let stalled = cache.slot(&digest).await;
        let begun = Instant::now();
        assert!(cache.slot(&digest).await.lock.is_none());
        assert!(begun.elapsed() >= STALL_TIMEOUT);
        drop(stalled);
        assert!(cache.slot(&digest).await.lock.is_some());
    }

    #[tokio::test]
    async fn the_least_recently_used_blobs_are_removed_first() {
        let dir = tempfile::tempdir().expect("tempdir");
        let cache = BlobCache { dir: dir.path().to_owned() };
        let names = ["a", "b", "c", "x"].map(|letter| letter.repeat(64));
        for (second, name) in (1..).zip(&names) {
            let file = File::create(dir.path().join(name)).expect("create");
            file.set_len(10).expect("resize");
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second)).expect("set the time");
        }
        let present = || names.each_ref().map(|name| dir.path().join(name).exists());
        assert!(cache.slot(&names[0]).await.open().is_some());
        assert_eq!(cache.trim(|_| 25).expect("trim"), 10);
        assert_eq!(present(), [true, false, true, true]);
        assert_eq!(cache.clear().expect("clear"), 20);
        assert_eq!(present(), [false, false, false, true], "other files stay");
        assert!(cache.reserve(MAX_BYTES + 1).is_err());
    }
}
