//! The objects file of an incremental snapshot, and the reference to it.
//!
//! It starts with all objects at one revision. Each later snapshot appends those that have changed, and the keys of
//! those that were deleted. The snapshot's own file is replaced each time; it has the head and the history:
//!
//! ```text
//! N.objects                           INDEX-TERM-MEMBER.snap
//! "TRSNAP\0" 2 0                      "TRSNAP\0" 2 1
//! blocks with all objects             Reference: 5 x 8 bytes, and their CRC-32
//! blocks with changes                 blocks with the head and the history
//! ...                                 the end, with the count of items in both files
//! ```
//!
//! The objects file up to the referenced length, followed by all after the reference, is a complete snapshot: that is
//! read at a start, and sent to other members. Bytes after that length are left from an interrupted snapshot.

use std::io;
use std::sync::Arc;

use super::format::{REFERENCE_HEADER, damaged};
use crate::disk::DiskFile;
use crate::object::Revision;

pub(super) const OBJECTS_SUFFIX: &str = ".objects";
/// Length of the header and the reference in the snapshot's own file.
const REFERENCE_BYTES: usize = REFERENCE_HEADER.len() + 5 * 8 + 4;

/// The part of an objects file that belongs to a snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Reference {
    /// Number in the name of the file.
    pub number: u64,
    pub len: u64,
    /// Number of items.
    pub items: u32,
    /// Revision at which the objects are.
    pub revision: Revision,
    /// Size of all objects in it, replaced ones included, counted as for the store's size limit.
    pub object_bytes: u64,
}

impl Reference {
    pub(super) fn file_name(&self) -> String {
        format!("{}{OBJECTS_SUFFIX}", self.number)
    }

    /// Returns whether to write all objects to a new file: a start would read a quarter more than the `live_bytes` that
    /// it keeps.
    pub(super) fn has_much_garbage(&self, live_bytes: u64) -> bool {
        self.object_bytes > live_bytes + live_bytes / 4
    }

    /// Returns the start of the snapshot's own file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let words = [self.number, self.len, self.items.into(), self.revision, self.object_bytes];
        let words = words.map(u64::to_le_bytes).concat();
        [REFERENCE_HEADER, &words, &crc32fast::hash(&words).to_le_bytes()].concat()
    }

    /// Reads the start of a snapshot file; `None` if it refers to no objects file.
    pub(super) fn read(file: &dyn DiskFile) -> io::Result<Option<Reference>> {
        let mut start = vec![0; file.len()?.min(REFERENCE_BYTES as u64) as usize];
        file.read_at(&mut start, 0)?;
        let Some(rest) = start.strip_prefix(REFERENCE_HEADER) else { return Ok(None) };
        let (&[number, len, items, revision, object_bytes], _) = rest.as_chunks() else {
            return Err(damaged("the reference to its objects file is truncated"));
        };
        let [number, len, items, revision, object_bytes] =
            [number, len, items, revision, object_bytes].map(u64::from_le_bytes);
        let reference = Reference { number, len, items: items as u32, revision, object_bytes };
        match reference.encode() == start {
            true => Ok(Some(reference)),
            false => Err(damaged("checksum mismatch in the reference to its objects file")),
        }
    }
}

/// Open objects file.
#[derive(Clone)]
pub(super) struct ObjectsFile {
    pub reference: Reference,
    pub file: Arc<dyn DiskFile>,
}

impl ObjectsFile {
    /// Returns the complete snapshot, for reading, given its own file.
    pub(super) fn joined_with(&self, own: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(JoinedFile { objects: self.clone(), own })
    }
}

struct JoinedFile {
    objects: ObjectsFile,
    own: Arc<dyn DiskFile>,
}

impl DiskFile for JoinedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.objects.reference.len + self.own.len()?.saturating_sub(REFERENCE_BYTES as u64))
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        let boundary = self.objects.reference.len;
        let before = boundary.saturating_sub(position).min(buffer.len() as u64);
        let (first, second) = buffer.split_at_mut(before as usize);
        if !first.is_empty() {
            self.objects.file.read_at(first, position)?;
        }
        if !second.is_empty() {
            self.own.read_at(second, position.saturating_sub(boundary) + REFERENCE_BYTES as u64)?;
        }
        Ok(())
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
