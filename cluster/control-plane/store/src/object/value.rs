//! The bytes of an object, in memory or in a value file.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use base::CompactBytes;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::disk::DiskFile;
use crate::disk::blocking::block_in_place;

/// Number of values that a scan prefetches before the one that it reads.
pub const PREFETCH_DISTANCE: usize = 64;

/// Bytes of one version of an object. They never change, but can move to a file and back while readers share the object.
pub struct Value {
    location: Mutex<Location>,
    len: u32,
    prefix: [u8; 3],
    /// Number of uses since [`Value::take_uses`], up to the maximum of its type. Concurrent ones may count as one.
    uses: AtomicU8,
}

enum Location {
    Memory(CompactBytes),
    File(FileRange),
}

/// Temporary file with values. It is only appended to.
pub(crate) struct ValueFile {
    pub file: Arc<dyn DiskFile>,
    /// Bytes that were written.
    pub len: AtomicU64,
    /// Bytes of the values that are still in use. The others are garbage.
    live_bytes: AtomicU64,
}

/// Position of one value in a file.
#[derive(Clone)]
struct FileRange {
    file: Arc<ValueFile>,
    at: u32,
    checksum: u32,
}

impl ValueFile {
    pub(crate) fn new(file: Arc<dyn DiskFile>) -> Arc<ValueFile> {
        Arc::new(ValueFile { file, len: 0.into(), live_bytes: 0.into() })
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }
}

impl Value {
    /// Returns the length in bytes, without reading the value.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns whether the value has no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the first bytes, filled up with zeros, without reading the value.
    #[must_use]
    pub fn prefix(&self) -> [u8; 3] {
        self.prefix
    }

    /// Returns the bytes; blocks if they must be read from the disk.
    ///
    /// Aborts the process if the disk fails or returns other bytes: this member no longer has all objects. The next start
    /// restores them from the snapshot and the log.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.count_use();
        self.peek()
    }

    /// Like [`Value::bytes`], but does not count as a use: for scans of all objects, such as snapshots.
    pub(crate) fn peek(&self) -> Bytes {
        self.read().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read an object from the disk of the data directory: check that disk, then start the server again");
            std::process::abort()
        })
    }

    /// Like [`Value::bytes`], for a short use such as a copy: it saves the reference count of the bytes.
    /// The value is locked while `f` runs, so `f` must not read it.
    pub fn with_bytes<T>(&self, f: impl FnOnce(&[u8]) -> T) -> T {
        self.count_use();
        if let Location::Memory(bytes) = &*self.location.lock() {
            return f(&bytes.read());
        }
        f(&self.peek())
    }

    /// Like [`Value::bytes`], for readers that keep many values for long: it does not expand a delta.
    #[must_use]
    pub fn compact_bytes(&self) -> CompactBytes {
        self.count_use();
        self.resident().unwrap_or_else(|| CompactBytes::new(&self.peek()))
    }

    /// Keeps the bytes as a delta, if one of the candidates is similar and in memory. It never reads the disk.
    pub(crate) fn share_with<'a>(&self, candidates: impl Iterator<Item = &'a Value>) {
        if let Some(delta) =
            self.resident().and_then(|own| own.as_delta(candidates.filter_map(Value::resident)))
        {
            self.set_location(Location::Memory(delta));
        }
    }

    fn resident(&self) -> Option<CompactBytes> {
        match &*self.location.lock() {
            Location::Memory(bytes) => Some(bytes.clone()),
            Location::File(_) => None,
        }
    }

    fn count_use(&self) {
        self.uses.store(self.uses.load(Ordering::Relaxed).saturating_add(1), Ordering::Relaxed);
    }

    /// Returns how often the value was used since the last call. Its creation is one use.
    pub(crate) fn take_uses(&self) -> u8 {
        self.uses.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn read(&self) -> io::Result<Bytes> {
        let range = match &*self.location.lock() {
            Location::Memory(bytes) => {
                return Ok(bytes
                    .whole()
                    .map_or_else(|| Bytes::from(bytes.read().into_owned()), Bytes::from_owner));
            }
            Location::File(range) => range.clone(),
        };
        let mut bytes = vec![0; self.len()];
        let file = &range.file.file;
        let at = range.at.into();
        if !file.read_cached_at(&mut bytes, at) {
            // The other tasks of this thread, such as those of Raft, must not wait for the disk.
            block_in_place(|| file.read_at(&mut bytes, at))?;
        }
        if crc32fast::hash(&bytes) != range.checksum {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch in a value file"));
        }
        Ok(bytes.into())
    }

    /// Starts reading the bytes if they are on the disk, so that it can work on several values at once.
    pub fn prefetch(&self) {
        let range = match &*self.location.lock() {
            Location::Memory(_) => return,
            Location::File(range) => range.clone(),
        };
        range.file.file.prefetch(range.at.into(), self.len.into());
    }

    /// Appends the bytes to a buffer, if they are in memory. Returns whether they are.
    pub(crate) fn append_from_memory(&self, buffer: &mut Vec<u8>) -> bool {
        let Location::Memory(bytes) = &*self.location.lock() else { return false };
        buffer.extend_from_slice(&bytes.read());
        true
    }

    /// Returns whether the value is in memory, and no reader or other value holds its bytes: only then does a move free them.
    pub(crate) fn is_evictable(&self) -> bool {
        matches!(&*self.location.lock(), Location::Memory(bytes) if bytes.is_unique())
    }

    /// Returns whether the value is in a file for which `condition` holds.
    pub(crate) fn is_in_file(&self, condition: impl FnOnce(&ValueFile) -> bool) -> bool {
        matches!(&*self.location.lock(), Location::File(range) if condition(&range.file))
    }

    /// Frees the present location. The bytes, which have this CRC-32, must have been written to the new one.
    pub(crate) fn move_to(&self, file: &Arc<ValueFile>, at: u32, checksum: u32) {
        file.live_bytes.fetch_add(self.len.into(), Ordering::Relaxed);
        self.set_location(Location::File(FileRange { file: file.clone(), at, checksum }));
    }

    /// Reads the bytes from their file, and keeps them in memory.
    pub(crate) fn move_to_memory(&self) {
        self.set_location(Location::in_memory(&self.peek()));
    }

    fn set_location(&self, location: Location) {
        let old = std::mem::replace(&mut *self.location.lock(), location);
        old.release(self.len);
    }
}

impl Location {
    fn in_memory(bytes: &[u8]) -> Location {
        Location::Memory(CompactBytes::new(bytes))
    }

    /// Counts a value of this length as garbage in its file.
    fn release(&self, len: u32) {
        if let Location::File(range) = self {
            range.file.live_bytes.fetch_sub(len.into(), Ordering::Relaxed);
        }
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        self.location.get_mut().release(self.len);
    }
}

impl From<&[u8]> for Value {
    fn from(bytes: &[u8]) -> Value {
        let len = u32::try_from(bytes.len()).expect("values are limited to megabytes");
        let prefix = std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
        Value { location: Mutex::new(Location::in_memory(bytes)), len, prefix, uses: 1.into() }
    }
}

impl Clone for Value {
    fn clone(&self) -> Value {
        self.with_bytes(|bytes| bytes.into())
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.peek() == other.peek()
    }
}

impl Eq for Value {}

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.read().fmt(f)
    }
}
