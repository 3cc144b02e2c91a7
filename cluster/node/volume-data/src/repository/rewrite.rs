//! Corrects the files that the archiver has not read whole: it inserts their holes, and sets the sizes of those that shrank.
//! The directories of the archiver remain as unused data.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use rustic_core::repofile::BlobType;
use rustic_core::{Id, TreeId};

use super::holes::{Layout, ZEROS};
use super::stored::Stored;
use super::writer::Writer;
use file_tree::invalid;

/// Returns the new root directory.
pub(super) fn run(stored: &Stored, root: TreeId, layouts: &BTreeMap<PathBuf, Layout>) -> io::Result<TreeId> {
    let writer = Writer::new(&stored.session, stored.key());
    let mut rewrite = Rewrite { stored, layouts, writer, added: HashSet::new() };
    let root = rewrite.directory(root, Path::new(""))?;
    for (id, bytes) in *ZEROS {
        rewrite.add(BlobType::Data, id, &vec![0; bytes as usize])?;
    }
    rewrite.writer.finish()?;
    Ok(root)
}

struct Rewrite<'a> {
    stored: &'a Stored,
    layouts: &'a BTreeMap<PathBuf, Layout>,
    writer: Writer<'a>,
    added: HashSet<Id>,
}

impl Rewrite<'_> {
    fn directory(&mut self, id: TreeId, path: &Path) -> io::Result<TreeId> {
        let mut tree = self.stored.tree(id)?;
        for node in &mut tree.nodes {
            let path = path.join(node.name());
            let next = self.layouts.range(path.clone()..).next();
            let Some((_, layout)) = next.filter(|(file, _)| file.starts_with(&path)) else { continue };
            if let Some(subtree) = node.subtree {
                node.subtree = Some(self.directory(subtree, &path)?);
            } else {
                node.content = node.content.take().map(|data| layout.expand(data));
                node.meta.size = layout.size;
            }
        }
        let (content, id) = tree.serialize().map_err(invalid)?;
        self.add(BlobType::Tree, *id, &content)?;
        Ok(id)
    }

    /// Adds a blob unless it exists, because a backup must not redefine one.
    fn add(&mut self, kind: BlobType, id: Id, content: &[u8]) -> io::Result<()> {
        if self.stored.is_indexed(kind, id) || !self.added.insert(id) {
            return Ok(());
        }
        self.writer.add(kind, id, content)
    }
}
