//! Reads snapshots, which may be damaged or forged. `rustic_core` compares no blob with its ID.

use std::collections::HashSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::{BlobType, Node, SnapshotFile, SnapshotId, Tree};
use rustic_core::{DataId, Id, IndexedFullStatus, Repository, TreeId};

use super::node;
use super::session::{IntoIo, Session, checksum};
use crate::tree::{Attributes, check_name, invalid};

/// Limit for a chunk before and after decoding. restic's largest ones have 8 MiB.
const MAX_CHUNK_BYTES: u64 = 9 << 20;

/// A repository with its index.
pub(super) struct Stored {
    pub session: Arc<Session>,
    repository: Repository<IndexedFullStatus>,
}

/// A part of a file.
pub(super) struct Chunk {
    pub id: Id,
    pub bytes: u64,
    pub pack: Id,
    /// Position in the pack.
    pub range: Range<u64>,
}

impl Stored {
    pub fn load(session: &Arc<Session>) -> io::Result<Stored> {
        Ok(Stored { session: session.clone(), repository: session.open()?.to_indexed().into_io()? })
    }

    /// Returns the root directory of a snapshot.
    pub fn snapshot(&self, id: &str) -> io::Result<(TreeId, Attributes)> {
        let id = SnapshotId::from(id.parse::<Id>().into_io()?);
        let snapshot = self.repository.get_file::<SnapshotFile>(&id).into_io()?;
        let root =
            snapshot.description.ok_or_else(|| invalid("the snapshot is not the backup of a volume"))?;
        Ok((snapshot.tree, node::attributes(&serde_json::from_str::<Node>(&root)?)?))
    }

    /// Returns the nodes of a directory. Their names are valid and distinct, exactly the directories have a subtree, and
    /// the content of each file is in the index and has the size of the file.
    pub fn directory(&self, id: TreeId) -> io::Result<Vec<Node>> {
        let nodes = serde_json::from_slice::<Tree>(&self.blob(BlobType::Tree, *id)?)?.nodes;
        if !nodes.is_sorted_by(|first, second| first.name() < second.name()) {
            return Err(invalid("a directory of the backup has duplicate or unsorted names"));
        }
        for node in &nodes {
            check_name(&node.name())?;
            let bytes =
                self.chunks(node).map(|chunk| chunk.map(|chunk| chunk.bytes)).sum::<io::Result<u64>>()?;
            if node.is_dir() != node.subtree.is_some()
                || bytes != node.meta.size
                || (bytes > 0 && !node.is_file())
            {
                return Err(invalid(format!("the backup has the wrong content for {:?}", node.name)));
            }
        }
        Ok(nodes)
    }

    pub fn chunks(&self, node: &Node) -> impl Iterator<Item = io::Result<Chunk>> {
        node.content.iter().flatten().map(move |id| self.chunk(*id))
    }

    fn chunk(&self, id: DataId) -> io::Result<Chunk> {
        let entry = self.repository.get_index_entry(&id).into_io()?;
        let [offset, length, bytes] =
            [entry.location.offset, entry.location.length, entry.data_length()].map(u64::from);
        if length.max(bytes) > MAX_CHUNK_BYTES {
            return Err(invalid(format!("the chunk {id} of the backup is too large")));
        }
        Ok(Chunk { id: *id, bytes, pack: *entry.pack, range: offset..offset + length })
    }

    pub fn blob(&self, kind: BlobType, id: Id) -> io::Result<Bytes> {
        let damaged = |reason: &str| invalid(format!("the blob {id} of the backup is damaged: {reason}"));
        let blob = self.repository.cat_blob(kind, id.to_hex().as_str()).into_io();
        let blob = blob.map_err(|error| damaged(&error.to_string()))?;
        if checksum(&blob) == id { Ok(blob) } else { Err(damaged("wrong checksum")) }
    }

    /// Checks everything below a directory, without reading the content of files.
    pub fn verify(&self, root: TreeId) -> io::Result<()> {
        let packs = self.session.pack_sizes()?;
        let (mut pending, mut seen) = (vec![root], HashSet::new());
        while let Some(directory) = pending.pop() {
            for node in self.directory(directory)? {
                node::attributes(&node)?;
                pending.extend(node.subtree.filter(|id| seen.insert(*id)));
                for chunk in self.chunks(&node) {
                    let Chunk { pack, range, .. } = chunk?;
                    if packs.get(&pack).is_none_or(|size| u64::from(*size) < range.end) {
                        return Err(invalid(format!(
                            "the file data/{pack:?} of the repository is missing or truncated"
                        )));
                    }
                }
            }
        }
        Ok(())
    }
}
