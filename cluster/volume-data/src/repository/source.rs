//! Reads a tree for the archiver of `rustic_core`. Every error fails the session.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::Node;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};

use super::node::{self, CHUNK_BYTES};
use super::session::Session;
use crate::tree::{Inode, Original, Visit, Walk, invalid, named};

/// Limit for the nodes of a directory and its parents, which the archiver holds in memory: about a million names.
const MAX_LISTING_BYTES: u64 = 512 << 20;
/// Estimated sizes of a node, and of the ID of a chunk.
const NODE_BYTES: usize = 400;
const ID_BYTES: u64 = 100;

type Entry = ReadSourceEntry<Content>;

#[derive(Clone)]
pub(super) struct TreeSource {
    session: Arc<Session>,
    cursor: Arc<Mutex<Cursor>>,
}

struct Cursor {
    walk: Walk,
    original: Option<Original>,
    /// Path of the latest visit, and the size of the listings down to each of its levels.
    path: PathBuf,
    listing_bytes: Vec<u64>,
    /// Numbers for files with several names, by device and inode. They are equal for equal copies.
    links: BTreeMap<(u64, u64), u64>,
}

impl TreeSource {
    pub fn new(session: Arc<Session>, walk: Walk, original: Option<Original>) -> TreeSource {
        let cursor = Cursor {
            walk,
            original,
            path: PathBuf::new(),
            listing_bytes: Vec::new(),
            links: BTreeMap::new(),
        };
        TreeSource { session, cursor: Arc::new(Mutex::new(cursor)) }
    }

    fn advance(&self) -> io::Result<Option<Entry>> {
        let mut cursor = self.cursor.lock();
        let Some(visit) = cursor.walk.next().transpose()? else { return Ok(None) };
        let path = cursor.path.iter().take(visit.depth).collect::<PathBuf>().join(&visit.name);
        cursor.path.clone_from(&path);
        let node = cursor.describe(&visit).map_err(|error| named(path.as_os_str(), error))?;
        self.session.progress.lock().files += 1;
        let (session, left) = (self.session.clone(), node.meta.size);
        let content = Content { session, path: path.clone(), inode: visit.inode, file: None, left };
        Ok(Some(Entry { path, node, open: Some(content) }))
    }
}

impl Cursor {
    fn describe(&mut self, visit: &Visit) -> io::Result<Node> {
        let mut node = node::describe(&visit.name, &visit.inode)?;
        let metadata = &visit.inode.metadata;
        if !metadata.is_dir() && metadata.nlink() > 1 {
            let next = self.links.len() as u64 + 1;
            node.meta.inode = *self.links.entry((metadata.dev(), metadata.ino())).or_insert(next);
            node.meta.links = metadata.nlink();
        }
        let version = self.original.as_mut().map(|original| original.version(visit)).transpose()?;
        if let Some(version) = version.filter(|_| node.meta.size > 0) {
            // The archiver skips a file whose change time is that in the previous snapshot. No restore can set this time.
            let nanoseconds = version.unwrap_or_else(rand::random) >> 1;
            node.meta.ctime = Some(Timestamp::from_nanosecond(i128::from(nanoseconds)).map_err(invalid)?);
        }
        self.account(visit, &node)?;
        Ok(node)
    }

    fn account(&mut self, visit: &Visit, node: &Node) -> io::Result<()> {
        let xattrs = node.meta.extended_attributes.iter();
        let xattrs: usize = xattrs
            .map(|xattr| size_of_val(xattr) + xattr.name.len() + xattr.value.as_ref().map_or(0, Vec::len))
            .sum();
        let content = if node.is_symlink() {
            visit.inode.metadata.len()
        } else {
            node.meta.size / CHUNK_BYTES as u64 * ID_BYTES
        };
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
        self.session.step(|| self.advance()).ok().flatten().map(Ok)
    }
}

/// Content of a file, which is opened at the first read.
pub(super) struct Content {
    session: Arc<Session>,
    path: PathBuf,
    inode: Arc<Inode>,
    file: Option<File>,
    /// Bytes that the progress does not include yet.
    left: u64,
}

impl Content {
    fn read_file(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.file.take().map_or_else(|| self.inode.reader(), Ok)?;
        let count = self.file.insert(file).read(buffer)?;
        if count as u64 > self.left || (count == 0 && self.left > 0 && !buffer.is_empty()) {
            return Err(invalid("the file has changed during the backup"));
        }
        self.left -= count as u64;
        self.session.progress.lock().done_bytes += count as u64;
        Ok(count)
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.read_file(buffer).map_err(|error| named(self.path.as_os_str(), error));
        // A cancellation may have the kind `Interrupted`, after which a reader would try again.
        self.session.conclude(count).map_err(io::Error::other)
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        self.session.progress.lock().done_bytes += self.left;
    }
}
