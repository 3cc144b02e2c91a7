//! Appends values to the value files, and frees the space of values that are no longer used. All of it blocks.

use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use prometheus::IntGauge;

use crate::disk::Disk;
use crate::object::{Object, ValueFile};
use crate::state::Root;

/// Size of the values that are written together, in bytes.
pub(super) const BATCH_BYTES: usize = 512 << 10;
/// Size at which a file is closed, in bytes: this share of all files, within these limits.
const FILE_DIVISOR: u64 = 64;
const MIN_FILE_BYTES: u64 = 8 << 20;
const MAX_FILE_BYTES: u64 = 1 << 30;
/// Bytes of long-lived values that are written between two syncs. These keep the kernel from writing so much at once that the log
/// has to wait. The history of a small store does not count: at a high rate its files are gone before the kernel writes them.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;
/// Free disk space, in bytes, that is always left to the log.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// Values fit into memory, if they have to, up to this multiple of [`ValueLimits::objects_in_memory`].
const FITTING_FACTOR: u64 = 3;
/// Limits of one step of the compaction or the eviction: objects that it examines, and bytes that it copies.
pub(super) const STEP_OBJECTS: usize = 4096;
pub(super) const STEP_BYTES: usize = 4 << 20;

/// Sizes in bytes beyond which new values move to files: see [`crate::Limits`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct ValueLimits {
    pub objects_in_memory: u64,
    pub unused_in_memory: u64,
}

/// Value files of one member.
pub(crate) struct ValueFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    pub(super) limits: ValueLimits,
    /// Size of all files in bytes.
    pub(super) size: IntGauge,
    files: Mutex<Files>,
}

#[derive(Default)]
struct Files {
    /// Files that are full.
    closed: Vec<Arc<ValueFile>>,
    /// File that is appended to.
    current: Option<Arc<ValueFile>>,
    unsynced_bytes: u64,
    /// Key of the last object that the compaction examined.
    cursor: Option<Arc<str>>,
    /// The last write failed, which was logged.
    has_failed: bool,
    /// Current values have stayed in memory after a failure. The next pass of the compaction moves them.
    has_leftovers: bool,
}

impl Files {
    /// Returns the size of all files, and that of their values that are in use.
    fn sizes(&self) -> (u64, u64) {
        let all = || self.closed.iter().chain(&self.current);
        (all().map(|file| len(file)).sum(), all().map(|file| file.live_bytes()).sum())
    }
}

fn len(file: &ValueFile) -> u64 {
    file.len.load(Ordering::Relaxed)
}

/// Values to write, with their bytes one after the other.
#[derive(Default)]
struct Batch<'a> {
    objects: Vec<&'a Object>,
    bytes: Vec<u8>,
    /// The values are not those of the history, or the store is large.
    is_long_lived: bool,
}

impl ValueFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, limits: ValueLimits, size: IntGauge) -> Arc<Self> {
        Arc::new(ValueFiles { disk, dir, limits, size, files: Mutex::default() })
    }

    /// Returns whether a state is so large that its current values move to files, too.
    pub(super) fn is_large(&self, root: &Root) -> bool {
        root.bytes > self.limits.objects_in_memory
    }

    /// Moves the values of these objects of `root` out of memory. If the disk is too full or fails, they stay for now.
    pub(super) fn write(&self, root: &Root, objects: &[Arc<Object>]) {
        self.write_batches(root, objects, self.is_large(root));
    }

    /// The same for current values that nobody uses.
    pub(super) fn write_unused(&self, root: &Root, objects: &[Arc<Object>]) {
        self.write_batches(root, objects, true);
    }

    fn write_batches(&self, root: &Root, objects: &[Arc<Object>], is_long_lived: bool) {
        let mut files = self.files.lock();
        let mut objects = objects.iter().peekable();
        while objects.peek().is_some() {
            let mut batch =
                Batch { objects: Vec::new(), bytes: Vec::with_capacity(2 * BATCH_BYTES), is_long_lived };
            while batch.bytes.len() < BATCH_BYTES
                && let Some(object) = objects.next()
            {
                if object.value.append_from_memory(&mut batch.bytes) {
                    batch.objects.push(object);
                }
            }
            self.append_or_log(&mut files, root, &batch);
        }
    }

    /// Removes files without live values. If a third of the others is garbage, also does one step of a compaction.
    pub(super) fn collect_garbage(&self, root: &Root) {
        let mut files = self.files.lock();
        // Here, because closing a large file takes long.
        files.closed.retain(|file| Arc::strong_count(file) > 1);
        files.current.take_if(|file| Arc::strong_count(file) == 1);
        let (total, live) = files.sizes();
        let has_much_garbage = total.saturating_sub(live) > live / 2 + 2 * MIN_FILE_BYTES;
        if has_much_garbage || (files.has_leftovers && !files.has_failed) {
            self.compact(&mut files, root);
        }
        self.size.set(files.sizes().0 as i64);
    }

    /// Copies the values of the next objects out of files of which a quarter is garbage. Values of the history stay: they
    /// soon become garbage.
    fn compact(&self, files: &mut Files, root: &Root) {
        let current = files.current.as_ref().map(Arc::as_ptr);
        let is_sparse = |file: &ValueFile| {
            Some(std::ptr::from_ref(file)) != current && file.live_bytes() < len(file) / 4 * 3
        };
        let with_leftovers = files.has_leftovers && !files.has_failed;
        let cursor = files.cursor.take();
        let start = cursor.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut batch = Batch { is_long_lived: true, ..Batch::default() };
        for (number, (key, object)) in root.objects.range::<_, str>((start, Bound::Unbounded)).enumerate() {
            if object.value.is_in_file(is_sparse) {
                batch.bytes.extend_from_slice(&object.value.peek());
                batch.objects.push(object);
            } else if with_leftovers && object.value.append_from_memory(&mut batch.bytes) {
                batch.objects.push(object);
            }
            if number >= STEP_OBJECTS || batch.bytes.len() >= STEP_BYTES {
                files.cursor = Some(key.clone());
                break;
            }
        }
        if with_leftovers {
            files.has_leftovers = files.cursor.is_some();
            self.append_or_log(files, root, &batch);
        } else if !batch.objects.is_empty() {
            // Also when space is short, as it frees more than it takes.
            let copied = self.check_free(MIN_FREE_BYTES / 4).and_then(|()| self.append(files, &batch));
            copied.unwrap_or_else(|error| tracing::debug!(%error, "cannot compact the value files"));
        }
    }

    fn append_or_log(&self, files: &mut Files, root: &Root, batch: &Batch<'_>) {
        if batch.objects.is_empty() {
            return;
        }
        let appended = self.check_space(root).and_then(|()| self.append(files, batch));
        match (&appended, files.has_failed) {
            (Err(error), false) => {
                tracing::warn!(dir = %self.dir.display(), %error, "cannot move objects to the disk: they stay in memory");
            }
            (Ok(()), true) => {
                tracing::info!("moving objects to the disk again");
                files.cursor = None;
            }
            _ => {}
        }
        files.has_failed = appended.is_err();
        files.has_leftovers |= files.has_failed && self.is_large(root);
        self.size.set(files.sizes().0 as i64);
    }

    /// A store that fits into memory also leaves the space for its next snapshot, and for the log until then.
    fn check_space(&self, root: &Root) -> io::Result<()> {
        let needed = match root.bytes > self.limits.objects_in_memory.saturating_mul(FITTING_FACTOR) {
            true => MIN_FREE_BYTES,
            false => 4 * MIN_FREE_BYTES + 2 * (root.bytes + root.history_bytes),
        };
        self.check_free(needed)
    }

    fn check_free(&self, needed: u64) -> io::Result<()> {
        match self.disk.space(&self.dir)? {
            Some(space) if space.free < needed => {
                Err(io::Error::other(format!("less than {} MiB are free", needed >> 20)))
            }
            _ => Ok(()),
        }
    }

    fn append(&self, files: &mut Files, batch: &Batch<'_>) -> io::Result<()> {
        // Put back only after a successful write.
        let file = match files.current.take() {
            Some(file) => file,
            None => ValueFile::new(self.disk.temporary(&self.dir)?),
        };
        let mut at = len(&file);
        let end = at + batch.bytes.len() as u64;
        let written = file.file.write_at(&batch.bytes, at).and_then(|()| {
            if batch.is_long_lived {
                files.unsynced_bytes += end - at;
            }
            if files.unsynced_bytes < SYNC_INTERVAL_BYTES {
                return Ok(());
            }
            files.unsynced_bytes = 0;
            file.file.sync()
        });
        if written.is_ok() {
            file.len.store(end, Ordering::Relaxed);
            let mut rest = batch.bytes.as_slice();
            for object in &batch.objects {
                let (bytes, after) = rest.split_at(object.value.len());
                object.value.move_to(&file, at as u32, crc32fast::hash(bytes));
                (rest, at) = (after, at + bytes.len() as u64);
            }
        }
        let max_bytes = (files.sizes().0 / FILE_DIVISOR).clamp(MIN_FILE_BYTES, MAX_FILE_BYTES);
        match written.is_ok() && end < max_bytes {
            true => files.current = Some(file),
            // After a failed first write, it has no values.
            false if len(&file) == 0 => {}
            false => files.closed.push(file),
        }
        written
    }
}
