//! Reads a tree for the archiver of `rustic_core`. Every error fails the session.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::Node;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};

use super::content::{Content, Reading};
use super::holes::{self, Layout};
use super::node::{self, CHUNK_BYTES};
use file_tree::{Original, Visit, Walk, invalid, named};

/// Limit for the nodes of a directory and its parents, which the archiver holds in memory: about a million names.
const MAX_LISTING_BYTES: u64 = 512 << 20;
/// Estimated sizes of a node, and of the ID of a chunk.
const NODE_BYTES: usize = 400;
const ID_BYTES: u64 = 100;
/// Unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;

type Entry = ReadSourceEntry<Content>;

#[derive(Clone)]
pub(super) struct TreeSource {
    reading: Arc<Reading>,
    cursor: Arc<Mutex<Cursor>>,
}

struct Cursor {
    walk: Walk,
    original: Option<Original>,
    /// Path of the latest visit, and the size of the listings down to each of its levels.
    path: PathBuf,
    listing_bytes: Vec<u64>,
    /// Numbers for files with several names, by device, inode and change time, because a live tree reuses inodes.
    /// They are equal for equal copies.
    links: BTreeMap<(u64, u64, i64, i64), u64>,
    /// Number of chunks that further holes may have.
    hole_budget: u64,
}

impl TreeSource {
    pub fn new(reading: Arc<Reading>, walk: Walk, original: Option<Original>) -> TreeSource {
        let cursor = Cursor {
            walk,
            original,
            path: PathBuf::new(),
            listing_bytes: Vec::new(),
            links: BTreeMap::new(),
            hole_budget: holes::MAX_CHUNKS,
        };
        TreeSource { reading, cursor: Arc::new(Mutex::new(cursor)) }
    }

    fn advance(&self) -> io::Result<Option<Entry>> {
        let mut cursor = self.cursor.lock();
        let Some(visit) = cursor.walk.next().transpose()? else { return Ok(None) };
        let path = cursor.path.iter().take(visit.depth).collect::<PathBuf>().join(&visit.name);
        cursor.path.clone_from(&path);
        let (node, layout) =
            cursor.describe(&self.reading, &visit).map_err(|error| named(path.as_os_str(), error))?;
        self.reading.session.progress.lock().files += 1;
        let content = Content::new(self.reading.clone(), path.clone(), visit.inode, layout);
        Ok(Some(Entry { path, node, open: Some(content) }))
    }
}

impl Cursor {
    fn describe(&mut self, reading: &Reading, visit: &Visit) -> io::Result<(Node, Layout)> {
        let mut node = node::describe(&visit.name, &visit.inode)?;
        let metadata = &visit.inode.metadata;
        if !metadata.is_dir() && metadata.nlink() > 1 {
            let next = self.links.len() as u64 + 1;
            let identity = (metadata.dev(), metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
            node.meta.inode = *self.links.entry(identity).or_insert(next);
            node.meta.links = metadata.nlink();
        }
        let version = self.original.as_mut().map(|original| original.version(visit)).transpose()?;
        if node.meta.size > 0
            && let Some(version) = version
        {
            // The archiver skips a file whose change time is that in the previous snapshot. No restore can set this time.
            let nanoseconds = version.unwrap_or_else(rand::random) >> 1;
            node.meta.ctime = Some(Timestamp::from_nanosecond(i128::from(nanoseconds)).map_err(invalid)?);
        }
        let size = node.meta.size;
        let layout = if size.saturating_sub(metadata.blocks() * SECTOR_BYTES) >= CHUNK_BYTES as u64 {
            Layout::scan(&reading.session, &reading.open(&visit.inode)?, size, &mut self.hole_budget)?
        } else {
            Layout { size, holes: Vec::new() }
        };
        self.account(visit, &node, &layout)?;
        Ok((node, layout))
    }

    fn account(&mut self, visit: &Visit, node: &Node, layout: &Layout) -> io::Result<()> {
        let xattrs = node.meta.extended_attributes.iter();
        let xattrs: usize = xattrs
            .map(|xattr| size_of_val(xattr) + xattr.name.len() + xattr.value.as_ref().map_or(0, Vec::len))
            .sum();
        let content = if node.is_symlink() { visit.inode.metadata.len() } else { layout.chunks() * ID_BYTES };
        let above = self.listing_bytes.last().copied().unwrap_or(0);
        self.listing_bytes.resize(visit.depth + 1, above);
        self.listing_bytes[visit.depth] += (NODE_BYTES + node.name.len() + xattrs) as u64 + content;
        if self.listing_bytes[visit.depth] > MAX_LISTING_BYTES {
            return Err(invalid(
                "its directory is too large for a backup: the limit is about a million names or 5 TiB",
            ));
        }
        Ok(())
    }
}

impl ReadSource for TreeSource {
    type Open = Content;
    type Iter = TreeSource;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> TreeSource {
        self.clone()
    }
}

impl Iterator for TreeSource {
    type Item = RusticResult<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.reading.session.step(|| self.advance()).ok().flatten().map(Ok)
    }
}
