//! Creates the tree of a snapshot, in batches of limited size.
//!
//! Each file is created by a single name in an open directory, and then accessed through its handle, so no symbolic link is
//! followed. The tree is named after its snapshot, so the remains of an earlier attempt contain no other names.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, vec};

use rustic_core::repofile::Node;

use super::download::{self, Piece};
use super::node;
use super::stored::Stored;
use crate::tree::{Attributes, Control, Inode, Kind, Meter, check_depth, invalid, named, remove};

/// Limits of a batch. Each of its files holds a descriptor.
const BATCH_FILES: usize = if cfg!(test) { 4 } else { 256 };
const BATCH_BYTES: u64 = 32 << 20;
/// Directory of the stage with a hard link to each file that has several names.
const LINKS: &str = "links";

pub(super) fn run(
    stored: &Stored,
    snapshot: &str,
    stage: &Path,
    control: Control<'_>,
) -> io::Result<PathBuf> {
    let (root, attributes) = stored.snapshot(snapshot)?;
    fs::create_dir_all(stage)?;
    remove(&stage.join(LINKS))?;
    let mut restore = Restore {
        stored,
        meter: Meter::new(control),
        links: Inode::create(&stage.join(LINKS), &Kind::Directory)?,
        open: Vec::new(),
        pieces: Vec::new(),
        batch_bytes: 0,
        complete: Vec::new(),
    };
    let tree = stage.join(snapshot);
    let top = Placed { name: ".".into(), inode: ensure(&tree, &Kind::Directory)?, attributes };
    restore.open.push((top, stored.directory(root)?.into_iter()));
    restore.walk()?;
    remove(&stage.join(LINKS))?;
    Ok(tree)
}

struct Restore<'a> {
    stored: &'a Stored,
    meter: Meter<'a>,
    links: Inode,
    /// Directories from the root down, with their remaining nodes.
    open: Vec<(Placed, vec::IntoIter<Node>)>,
    pieces: Vec<Piece>,
    batch_bytes: u64,
    /// Files and directories that lack only their attributes when `pieces` are written.
    complete: Vec<Placed>,
}

struct Placed {
    name: OsString,
    inode: Arc<Inode>,
    attributes: Attributes,
}

impl Restore<'_> {
    fn walk(&mut self) -> io::Result<()> {
        while let Some((directory, nodes)) = self.open.last_mut() {
            if let Some(node) = nodes.next() {
                let path = directory.inode.join(&node.name())?;
                self.place(&path, &node).map_err(|error| named(&node.name(), error))?;
                self.meter.advance(1, 0)?;
            } else {
                self.complete.extend(self.open.pop().map(|(directory, _)| directory));
            }
            if self.complete.len() >= BATCH_FILES {
                self.flush()?;
            }
        }
        self.flush()
    }

    fn place(&mut self, path: &Path, node: &Node) -> io::Result<()> {
        self.meter.check_room(0, 1)?;
        let link = (!node.is_dir() && node.meta.links > 1).then(|| node.meta.inode.to_string());
        if let Some(link) = &link
            && let Some(first) = self.links.child(OsStr::new(link))?
        {
            remove(path)?;
            first.link(path)?;
            return self.meter.advance(0, node.meta.size);
        }
        let inode = ensure(path, &node::kind(node))?;
        if let Some(link) = &link {
            inode.link(&self.links.join(OsStr::new(link))?)?;
        }
        let placed = Placed { name: node.name().into_owned(), inode, attributes: node::attributes(node)? };
        if let Some(subtree) = node.subtree {
            check_depth(self.open.len())?;
            self.open.push((placed, self.stored.directory(subtree)?.into_iter()));
        } else {
            self.fill(&placed.inode, node)?;
            self.complete.push(placed);
        }
        Ok(())
    }

    fn fill(&mut self, file: &Arc<Inode>, node: &Node) -> io::Result<()> {
        if node.is_file() && file.metadata.len() != node.meta.size {
            file.writer()?.set_len(node.meta.size)?;
        }
        let (stored, mut offset) = (self.stored, 0);
        for chunk in stored.chunks(node) {
            let piece = Piece { file: file.clone(), offset, chunk: chunk? };
            offset += piece.chunk.bytes;
            if piece.is_present()? {
                self.meter.advance(0, piece.chunk.bytes)?;
                continue;
            }
            self.batch_bytes += piece.chunk.bytes;
            self.pieces.push(piece);
            if self.batch_bytes >= BATCH_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let bytes = std::mem::take(&mut self.batch_bytes);
        self.meter.check_room(bytes, 0)?;
        download::run(self.stored, std::mem::take(&mut self.pieces))?;
        for Placed { name, inode, attributes } in self.complete.drain(..) {
            inode.set_attributes(&attributes).map_err(|error| named(&name, error))?;
        }
        self.meter.progress.copied_bytes += bytes;
        self.meter.advance(0, bytes)
    }
}

/// Creates a file, or opens that of an earlier attempt.
fn ensure(path: &Path, kind: &Kind) -> io::Result<Arc<Inode>> {
    let inode = match Inode::create(path, kind) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Inode::open(path)?,
        other => other?,
    };
    if inode.kind()? != *kind {
        remove(path)?;
        return Err(invalid("an earlier attempt has left another type of file"));
    }
    Ok(Arc::new(inode))
}
