//! Recently used ranges of packs, so that small blobs do not cost a request each.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;

/// Limits for the entries beside the newest one.
const MAX_BYTES: usize = 16 << 20;
const MAX_ENTRIES: usize = 256;

/// Pack, offset and content; the most recently used entry is first.
#[derive(Default)]
pub(super) struct PackCache(Mutex<VecDeque<(Id, u64, Bytes)>>);

impl PackCache {
    pub fn insert(&self, pack: Id, offset: u64, content: Bytes) {
        let mut entries = self.0.lock();
        entries.truncate(MAX_ENTRIES);
        let mut total = 0;
        entries.retain(|(_, _, content)| {
            total += content.len();
            total <= MAX_BYTES
        });
        entries.push_front((pack, offset, content));
    }

    pub fn get(&self, pack: &Id, range: &Range<u64>) -> Option<Bytes> {
        let mut entries = self.0.lock();
        let position = entries.iter().position(|(id, offset, content)| {
            id == pack && *offset <= range.start && range.end <= offset + content.len() as u64
        })?;
        let (id, offset, content) = entries.remove(position)?;
        let part = content.slice((range.start - offset) as usize..(range.end - offset) as usize);
        entries.push_front((id, offset, content));
        Some(part)
    }
}
