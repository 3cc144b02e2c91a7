//! Stores new packs and indexes. A pack is stored before its index.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::{io, mem};

use rustic_core::FileType;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob, IndexFile, IndexPack, MasterKey, RepoFile};

use super::session::{Session, checksum};
use super::{key, pack};

/// Each thread of a backup holds a pack in memory.
pub(super) const DATA_PACK_BYTES: u32 = 8 << 20;
/// Packs of directories are read whole.
pub(super) const TREE_PACK_BYTES: u32 = 512 << 10;
/// Level of zstd.
pub(super) const COMPRESSION: i32 = 1;
/// Number of blobs that completes a pack or an index.
const MAX_BLOBS: usize = 10_000;
/// First byte of a compressed index or snapshot.
const COMPRESSED_FILE: u8 = 2;

pub(super) struct Writer<'a> {
    session: &'a Session,
    key: MasterKey,
    /// Entries and content of the incomplete pack of each type.
    open: BTreeMap<BlobType, (Vec<IndexBlob>, Vec<u8>)>,
    unindexed: Vec<IndexPack>,
    compressor: zstd::bulk::Compressor<'static>,
}

impl<'a> Writer<'a> {
    pub fn new(session: &'a Session, key: MasterKey) -> Self {
        Writer { session, key, open: BTreeMap::new(), unindexed: Vec::new(), compressor: Default::default() }
    }

    /// Adds a blob that is not empty. `id` is its checksum.
    pub fn add(&mut self, kind: BlobType, id: Id, content: &[u8]) -> io::Result<()> {
        let bytes = u32::try_from(content.len()).map_err(io::Error::other)?;
        self.compressor.set_compression_level(COMPRESSION)?;
        let sealed = key::encrypt(&self.key, self.compressor.compress(content)?)?;
        self.copy(pack::entry(kind, id, NonZeroU32::new(bytes))?, &sealed)
    }

    /// Adds a blob that is encrypted already.
    pub fn copy(&mut self, mut blob: IndexBlob, sealed: &[u8]) -> io::Result<()> {
        let (blobs, content) = self.open.entry(blob.tpe).or_default();
        (blob.location.offset, blob.location.length) = (content.len() as u32, sealed.len() as u32);
        blobs.push(blob);
        content.extend_from_slice(sealed);
        let limit = if blob.tpe == BlobType::Tree { TREE_PACK_BYTES } else { DATA_PACK_BYTES };
        if content.len() >= limit as usize || blobs.len() >= MAX_BLOBS {
            self.store_pack(blob.tpe)?;
        }
        Ok(())
    }

    fn store_pack(&mut self, kind: BlobType) -> io::Result<()> {
        let Some((blobs, mut content)) = self.open.remove(&kind) else { return Ok(()) };
        content.extend(pack::trailer(&self.key, &blobs)?);
        let id = checksum(&content);
        self.session.add(FileType::Pack, &id, content)?;
        self.index(id, blobs)
    }

    /// Adds a stored pack to the index.
    pub fn index(&mut self, pack: Id, blobs: Vec<IndexBlob>) -> io::Result<()> {
        let mut entry = IndexPack::default();
        (entry.id, entry.blobs) = (pack.into(), blobs);
        self.unindexed.push(entry);
        let blobs: usize = self.unindexed.iter().map(|pack| pack.blobs.len()).sum();
        if blobs >= MAX_BLOBS { self.store_index() } else { Ok(()) }
    }

    fn store_index(&mut self) -> io::Result<()> {
        let index = IndexFile { packs: mem::take(&mut self.unindexed), ..IndexFile::default() };
        if index.packs.is_empty() { Ok(()) } else { store_file(self.session, &self.key, &index).map(drop) }
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.store_pack(BlobType::Data)?;
        self.store_pack(BlobType::Tree)?;
        self.store_index()
    }
}

/// Stores an index or a snapshot, and returns its ID.
pub(super) fn store_file<F: RepoFile>(session: &Session, key: &MasterKey, file: &F) -> io::Result<Id> {
    let mut content = vec![COMPRESSED_FILE];
    zstd::stream::copy_encode(serde_json::to_vec(file)?.as_slice(), &mut content, COMPRESSION)?;
    let sealed = key::encrypt(key, content)?;
    let id = checksum(&sealed);
    session.add(F::TYPE, &id, sealed)?;
    Ok(id)
}
