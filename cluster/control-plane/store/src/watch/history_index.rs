//! Index of the history by collection and field. When a server fails, thousands of watches resume on the others, and most changes
//! match none of them.
//!
//! The history is indexed in blocks of revisions, each by the first watch that reads it. Invariant: only blocks that are wholly in
//! the history are indexed, so an index never changes and omits no matching revision.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::collection::collection_of;
use super::event::WatchRequest;
use crate::object::Revision;
use crate::state::Root;

const BLOCK_REVISIONS: Revision = 128;

/// Indexes of blocks, by the revision before the block.
#[derive(Default)]
pub(super) struct HistoryIndex(Mutex<BTreeMap<Revision, Vec<BlockIndex>>>);

/// Changes of one collection in one block.
struct BlockIndex {
    collection: String,
    field: Option<String>,
    /// Hash of the field's value before or after a change, and the revision of the change. Sorted.
    changes: Vec<(u32, Revision)>,
}

impl HistoryIndex {
    /// Returns a revision up to which no change after `position` matches the request: at least `position`, and at most the end
    /// of its block. Adds the number of changes that it reads to `work`.
    pub(super) fn skip(
        &self,
        root: &Root,
        request: &WatchRequest,
        position: Revision,
        work: &mut usize,
    ) -> Revision {
        let start = position - position % BLOCK_REVISIONS;
        let end = start.saturating_add(BLOCK_REVISIONS);
        if start < root.oldest_revision || end > root.revision {
            return position;
        }
        let collection = collection_of(&request.prefix);
        let (field, value) =
            request.field.as_ref().map(|(name, value)| (name.as_str(), value.as_str())).unzip();
        let mut blocks = self.0.lock();
        while blocks.first_key_value().is_some_and(|(first, _)| *first < root.oldest_revision) {
            blocks.pop_first();
        }
        let indexes = blocks.entry(start).or_default();
        let found =
            indexes.iter().position(|own| own.collection == collection && own.field.as_deref() == field);
        let found = found.unwrap_or_else(|| {
            *work += BLOCK_REVISIONS as usize;
            indexes.push(BlockIndex::new(root, start, collection, field));
            indexes.len() - 1
        });
        let changes = &indexes[found].changes;
        let wanted = hash(value);
        match changes.get(changes.partition_point(|change| *change <= (wanted, position))) {
            Some(&(own, revision)) if own == wanted => revision - 1,
            _ => end,
        }
    }
}

impl BlockIndex {
    fn new(root: &Root, start: Revision, collection: &str, field: Option<&str>) -> Self {
        let mut changes = Vec::new();
        for index in root.position_after(start)..root.position_after(start + BLOCK_REVISIONS) {
            let change = &root.history[index];
            if change.object.key.starts_with(collection) {
                for object in change.previous.iter().chain([&change.object]) {
                    changes.push((hash(field.and_then(|name| object.field(name))), change.revision));
                }
            }
        }
        changes.sort_unstable();
        changes.dedup();
        changes.shrink_to_fit();
        Self { collection: collection.to_owned(), field: field.map(str::to_owned), changes }
    }
}

fn hash(value: Option<&str>) -> u32 {
    value.map_or(0, |value| crc32fast::hash(value.as_bytes()))
}
