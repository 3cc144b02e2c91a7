//! Protobuf encodings of recently listed objects. Informers list together: when a controller starts, and after a server or the
//! network has failed. The first one pays for the conversion, and the memory is free again two minutes after the last.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use api::protobuf::ListWriter;
use bytes::Bytes;
use parking_lot::Mutex;
use registry::storage::{Object, Revision};

use crate::reply::not_encodable;

/// A full cache takes no further objects: each pass over a longer list would replace the items that the next one needs first.
const MAX_BYTES: usize = 64 << 20;
/// Approximate memory of an entry besides its item.
const ENTRY_BYTES: usize = 128;
/// Entries that were not used during a whole interval are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Clones share their entries.
#[derive(Clone, Default)]
pub(crate) struct ProtobufCache(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    by_key: HashMap<Arc<str>, Entry>,
    bytes: usize,
    has_sweeper: bool,
}

struct Entry {
    revision: Revision,
    item: Bytes,
    is_used: bool,
}

impl Entries {
    fn get(&mut self, key: &str, revision: Revision) -> Option<Bytes> {
        let entry = self.by_key.get_mut(key).filter(|entry| entry.revision == revision)?;
        entry.is_used = true;
        Some(entry.item.clone())
    }

    fn insert(&mut self, key: &Arc<str>, revision: Revision, item: &Bytes) {
        if let Some(other) = self.by_key.remove(key) {
            self.bytes -= other.item.len() + ENTRY_BYTES;
        }
        if self.bytes + item.len() + ENTRY_BYTES <= MAX_BYTES {
            self.bytes += item.len() + ENTRY_BYTES;
            self.by_key.insert(key.clone(), Entry { revision, item: item.clone(), is_used: true });
        }
    }

    fn sweep(&mut self) {
        self.by_key.retain(|_, entry| std::mem::take(&mut entry.is_used));
        self.by_key.shrink_to_fit();
        self.bytes = self.by_key.values().map(|entry| entry.item.len() + ENTRY_BYTES).sum();
        self.has_sweeper = !self.by_key.is_empty();
    }
}

impl ProtobufCache {
    /// Returns an object as an item of a list. `writer` must be that of its stored kind. Encrypted objects are not kept.
    pub(crate) fn item(&self, writer: &mut ListWriter, object: &Object) -> Result<Bytes, Status> {
        if let Some(item) = self.0.lock().get(&object.key, object.revision) {
            return Ok(item);
        }
        let item = encode(writer, object)?;
        if !object.is_encrypted() {
            let mut entries = self.0.lock();
            entries.insert(&object.key, object.revision, &item);
            if !std::mem::replace(&mut entries.has_sweeper, true) {
                tokio::spawn(self.clone().sweep_until_empty());
            }
        }
        Ok(item)
    }

    async fn sweep_until_empty(self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let mut entries = self.0.lock();
            entries.sweep();
            if !entries.has_sweeper {
                return;
            }
        }
    }
}

/// Like [`ProtobufCache::item`], without the cache and for any writer.
pub(crate) fn encode(writer: &mut ListWriter, object: &Object) -> Result<Bytes, Status> {
    let item = Bytes::copy_from_slice(writer.item(&object.bytes()?).map_err(|error| not_encodable(&error))?);
    if let Some(why) = writer.left_out() {
        tracing::error!(key = %object.key, why, "a list in protobuf omits a stored value");
    }
    Ok(item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_one_revision_a_limit_and_an_end() {
        let (mut entries, half) = (Entries::default(), Bytes::from(vec![0; MAX_BYTES / 2]));
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        for (key, revision) in [(&a, 1), (&a, 2), (&b, 2)] {
            entries.insert(key, revision, &half);
        }
        let has = |entries: &mut Entries, key, revision| entries.get(key, revision).is_some();
        assert_eq!(
            [("a", 1), ("a", 2), ("b", 2)].map(|(key, at)| has(&mut entries, key, at)),
            [false, true, false]
        );
        entries.sweep();
        assert!(has(&mut entries, "a", 2));
        (0..2).for_each(|_| entries.sweep());
        assert_eq!((entries.bytes, entries.has_sweeper), (0, false));
    }
}
