//! Format of snapshots on disk and on the wire: the state at the oldest retained revision, and every change since,
//! so that a member that loads it can serve the same history and the same watches.
//!
//! ```text
//! "TRSNAP\0" version                    8 bytes
//! length, uncompressed length, CRC-32   3 x 4 bytes, of the block that follows
//! block                                 zstd of up to about 1 MiB of items; the first item is the Head
//! ...
//! 0, 0, count of items                  the end: a file that ends without it is incomplete
//! ```
//!
//! That is version 1. Version 2 is an incremental snapshot (`objects_file.rs`): a zero byte follows the version, an object
//! replaces an earlier one with its key, an item can delete one, and the Head follows the objects.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::common::codec::{self, CodecError, Raw};
use crate::common::member::MemberId;
use crate::files::value_files::ValueMover;
use crate::object::{self, EventKind, Object, Pairs, Revision, SpliceRange};
use crate::raft::{LogId, StoredMembership};
use crate::sabotage::{self, Sabotage};
use crate::state::{Change, Objects, Root, Session, State, prefetched};

const MAGIC: &[u8; 7] = b"TRSNAP\0";
const WHOLE_VERSION: u8 = 1;
const INCREMENTAL_VERSION: u8 = 2;
/// Start of an objects file, and so of a complete incremental snapshot.
pub(super) const OBJECTS_HEADER: &[u8] = b"TRSNAP\0\x02\0";
/// Start of a snapshot file that refers to an objects file.
pub(super) const REFERENCE_HEADER: &[u8] = b"TRSNAP\0\x02\x01";
/// Uncompressed size in bytes at which a block is closed.
const BLOCK_BYTES: usize = 1 << 20;
/// Maximum size in bytes of a block that is read. Blocks that we write exceed [`BLOCK_BYTES`] by one item at most.
const BLOCK_LIMIT: usize = 64 << 20;
const ZSTD_LEVEL: i32 = 1;

/// Metadata at the start of a snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Head {
    pub last_log_id: Option<LogId>,
    pub membership: StoredMembership,
    pub revision: Revision,
    pub oldest_revision: Revision,
    pub clock_ms: u64,
    pub sessions: BTreeMap<MemberId, Session>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Item<'a> {
    Head(Box<Head>),
    /// Object at the oldest retained revision.
    #[serde(borrow)]
    Object(ObjectRef<'a>),
    /// Later change.
    #[serde(borrow)]
    Change(ChangeRef<'a>),
    /// Key of an object that no longer exists at the oldest retained revision.
    Deleted(&'a str),
}

#[derive(Debug, Serialize, Deserialize)]
struct ChangeRef<'a> {
    at_ms: u64,
    delete: bool,
    #[serde(borrow)]
    object: ObjectRef<'a>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ObjectRef<'a> {
    key: &'a str,
    revision: Revision,
    create_revision: Revision,
    #[serde(borrow)]
    value: Raw<'a>,
    labels: Vec<(&'a str, &'a str)>,
    fields: Vec<(&'a str, &'a str)>,
    splice: Option<(u32, u32)>,
    expires_ms: Option<u64>,
}

impl<'a> ObjectRef<'a> {
    fn of(object: &'a Object, value: &'a [u8]) -> Self {
        let pairs = |p: &'a Pairs| p.iter().collect();
        ObjectRef {
            key: &object.key,
            revision: object.revision,
            create_revision: object.create_revision,
            value: Raw(value),
            labels: pairs(&object.labels),
            fields: pairs(&object.fields),
            splice: object.splice.map(|range| (range.at, range.len.get())),
            expires_ms: object.expires_ms.map(u64::from),
        }
    }

    fn to_object(&self) -> Arc<Object> {
        let head = object::Head {
            key: Arc::from(self.key),
            revision: self.revision,
            create_revision: self.create_revision,
            expires_ms: self.expires_ms.map(|at_ms| object::expiry(at_ms, 0)),
        };
        Arc::new(Object {
            head,
            value: self.value.0.into(),
            labels: Pairs::new(self.labels.iter().copied()),
            fields: Pairs::with_interned_names(self.fields.iter().copied()),
            splice: self.splice.and_then(|(at, len)| Some(SpliceRange { at, len: len.try_into().ok()? })),
        })
    }
}

/// Writes a state; blocking.
pub(crate) fn write(
    root: &Root,
    sessions: &BTreeMap<MemberId, Session>,
    out: &mut dyn io::Write,
) -> io::Result<()> {
    out.write_all(MAGIC)?;
    out.write_all(&[WHOLE_VERSION])?;
    let mut writer = Writer::new(out, 0);
    writer.put_head(root, sessions)?;
    prefetched(&oldest_objects(root)?).try_for_each(|object| writer.put_object(object))?;
    writer.finish_with_history(root)
}

/// Returns the objects at the oldest retained revision.
pub(super) fn oldest_objects(root: &Root) -> io::Result<Objects> {
    root.view_at(root.oldest_revision).map(|view| view.objects).map_err(|e| io::Error::other(e.to_string()))
}

/// Writes items in blocks.
pub(super) struct Writer<'a> {
    out: &'a mut dyn io::Write,
    block: Vec<u8>,
    /// Number of items in the snapshot so far.
    pub items: u32,
    /// Size of the objects that were written, without the history.
    pub object_bytes: u64,
}

impl Writer<'_> {
    /// Continues a snapshot that has this number of items.
    pub(super) fn new(out: &mut dyn io::Write, items: u32) -> Writer<'_> {
        Writer { out, block: Vec::new(), items, object_bytes: 0 }
    }

    pub(super) fn put_head(&mut self, root: &Root, sessions: &BTreeMap<MemberId, Session>) -> io::Result<()> {
        self.put(&Item::Head(Box::new(Head {
            last_log_id: root.applied,
            membership: root.membership.clone(),
            revision: root.revision,
            oldest_revision: root.oldest_revision,
            clock_ms: root.clock_ms,
            sessions: sessions.clone(),
        })))
    }

    pub(super) fn put_object(&mut self, object: &Object) -> io::Result<()> {
        self.object_bytes += object.memory_bytes();
        self.put(&Item::Object(ObjectRef::of(object, &object.value.peek())))
    }

    pub(super) fn put_deleted(&mut self, key: &str) -> io::Result<()> {
        self.put(&Item::Deleted(key))
    }

    /// Writes the changes after the oldest retained revision, and the end.
    pub(super) fn finish_with_history(mut self, root: &Root) -> io::Result<()> {
        let omitted = usize::from(sabotage::is(Sabotage::SnapshotWithoutTail));
        for index in root.position_after(root.oldest_revision)..root.history.len().saturating_sub(omitted) {
            let change = &root.history[index];
            let delete = change.kind == EventKind::Delete;
            if delete && sabotage::is(Sabotage::SnapshotWithoutDeletes) {
                continue;
            }
            let value = change.object.value.peek();
            let object = ObjectRef::of(&change.object, &value);
            self.put(&Item::Change(ChangeRef { at_ms: change.at_ms, delete, object }))?;
        }
        self.flush()?;
        self.words([0, 0, self.items])?;
        self.out.flush()
    }

    fn put(&mut self, item: &Item<'_>) -> io::Result<()> {
        let start = self.block.len();
        self.block.extend_from_slice(&[0; 4]);
        codec::encode_into(item, &mut self.block);
        let len = (self.block.len() - start - 4) as u32;
        self.block[start..start + 4].copy_from_slice(&len.to_le_bytes());
        self.items = self.items.wrapping_add(1);
        if self.block.len() >= BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    /// Closes the block.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let compressed = zstd::bulk::compress(&self.block, ZSTD_LEVEL)?;
        self.words([compressed.len() as u32, self.block.len() as u32, crc32fast::hash(&compressed)])?;
        self.out.write_all(&compressed)?;
        self.block.clear();
        Ok(())
    }

    fn words(&mut self, words: [u32; 3]) -> io::Result<()> {
        words.iter().try_for_each(|word| self.out.write_all(&word.to_le_bytes()))
    }
}

/// Verifies all checksums to the end, without decompressing; blocking.
pub(crate) fn verify(input: &mut dyn io::Read) -> io::Result<()> {
    let mut reader = Reader::start(input)?;
    while reader.next_compressed()?.is_some() {}
    Ok(())
}

/// Like [`verify`], and also decodes all items, without keeping them.
pub(crate) fn verify_items(input: &mut dyn io::Read) -> io::Result<()> {
    let mut reader = Reader::start(input)?;
    while let Some(block) = reader.next_block()? {
        for item in items(&block) {
            item?;
            reader.items = reader.items.wrapping_add(1);
        }
    }
    reader.check_count()
}

/// Reads the whole state and verifies all checksums; blocking. Without a mover, all values stay in memory.
pub(crate) fn read(input: &mut dyn io::Read, mut mover: Option<&mut ValueMover>) -> io::Result<State> {
    let mut reader = Reader::start(input)?;
    let mut state = State::default();
    let mut head: Option<Head> = None;
    while let Some(block) = reader.next_block()? {
        for item in items(&block) {
            reader.items = reader.items.wrapping_add(1);
            match item? {
                Item::Head(found) => {
                    state.root.oldest_revision = found.oldest_revision;
                    state.root.revision = found.oldest_revision;
                    head = Some(*found);
                }
                Item::Object(object) => {
                    let object = object.to_object();
                    state.load_object(object.clone());
                    mover.iter_mut().for_each(|mover| mover.object_loaded(&state.root, &object));
                }
                Item::Deleted(key) => state.unload_object(key),
                Item::Change(ChangeRef { at_ms, delete, object }) => {
                    let object = object.to_object();
                    let kind = if delete { EventKind::Delete } else { EventKind::Put };
                    let previous = state.root.objects.get(&object.key).cloned();
                    if object.revision > state.root.revision {
                        state.checkpoint();
                        mover.iter_mut().for_each(|mover| mover.changes_loaded(&state.root));
                    }
                    state.root.revision = object.revision;
                    state.apply_change(Change { revision: object.revision, at_ms, kind, object, previous });
                }
            }
        }
    }
    reader.check_count()?;
    let head = head.ok_or_else(|| damaged("the head is missing"))?;
    state.root.applied = head.last_log_id;
    state.root.membership = head.membership;
    state.root.revision = head.revision;
    state.root.clock_ms = head.clock_ms;
    state.sessions = head.sessions;
    Ok(state)
}

struct Reader<'a> {
    input: &'a mut dyn io::Read,
    items: u32,
    expected_items: u32,
}

impl<'a> Reader<'a> {
    fn start(input: &'a mut dyn io::Read) -> io::Result<Self> {
        let mut magic = [0; 8];
        input.read_exact(&mut magic)?;
        if &magic[..7] != MAGIC {
            return Err(damaged("not a snapshot"));
        }
        if magic[7] == INCREMENTAL_VERSION {
            let mut kind = [0];
            input.read_exact(&mut kind)?;
            if REFERENCE_HEADER.ends_with(&kind) {
                let problem = "this is a part of an incremental snapshot, without its objects file: use a backup, or \
                               a file of `trireme admin snapshot save`";
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
            } else if !OBJECTS_HEADER.ends_with(&kind) {
                return Err(damaged("not a snapshot"));
            }
        } else if magic[7] != WHOLE_VERSION {
            let error = CodecError::Version { found: magic[7], known: INCREMENTAL_VERSION };
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        Ok(Reader { input, items: 0, expected_items: 0 })
    }

    /// Checks at the end that all items were read.
    fn check_count(&self) -> io::Result<()> {
        if self.expected_items == self.items { Ok(()) } else { Err(damaged("wrong number of items")) }
    }

    fn next_block(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some((compressed, uncompressed)) = self.next_compressed()? else { return Ok(None) };
        let block = zstd::bulk::decompress(&compressed, uncompressed)?;
        if block.len() != uncompressed {
            return Err(damaged("wrong length of a block"));
        }
        Ok(Some(block))
    }

    /// Returns the next compressed block and its uncompressed length.
    fn next_compressed(&mut self) -> io::Result<Option<(Vec<u8>, usize)>> {
        let len = self.word()? as usize;
        let uncompressed = self.word()? as usize;
        let last = self.word()?;
        if len == 0 && uncompressed == 0 {
            self.expected_items = last;
            return Ok(None);
        }
        if len > BLOCK_LIMIT || uncompressed > BLOCK_LIMIT {
            return Err(damaged("a block exceeds the size limit"));
        }
        let mut compressed = vec![0; len];
        self.input.read_exact(&mut compressed)?;
        if crc32fast::hash(&compressed) != last && !sabotage::is(Sabotage::SnapshotUnchecked) {
            return Err(damaged("checksum mismatch"));
        }
        Ok(Some((compressed, uncompressed)))
    }

    fn word(&mut self) -> io::Result<u32> {
        let mut word = [0; 4];
        self.input.read_exact(&mut word)?;
        Ok(u32::from_le_bytes(word))
    }
}

fn items(block: &[u8]) -> impl Iterator<Item = io::Result<Item<'_>>> {
    let mut rest = block;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Some((word, tail)) = rest.split_first_chunk::<4>() else {
            rest = &[];
            return Some(Err(damaged("truncated item")));
        };
        let len = u32::from_le_bytes(*word) as usize;
        if tail.len() < len {
            rest = &[];
            return Some(Err(damaged("truncated item")));
        }
        let (item, after) = tail.split_at(len);
        rest = after;
        Some(codec::decode(item).map_err(|error| damaged(&error.to_string())))
    })
}

pub(super) fn damaged(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot is damaged: {problem}"))
}
