//! Other forms of recently read objects. Informers list together: when a controller starts, and after a server or the network
//! has failed. The first one pays for the conversion, and the memory is free again two minutes after the last.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use registry::storage::{Object, Revision};

/// A full cache takes no further objects: each pass over a longer list would replace the items that the next one needs first.
const MAX_BYTES: usize = 64 << 20;
/// Approximate memory of an entry besides its item.
const ENTRY_BYTES: usize = 128;
/// Entries that were not used during a whole interval are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Form of an object.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Form {
    /// Item of a list in protobuf.
    Protobuf,
    /// The same with only the metadata.
    ProtobufMetadata,
    /// Response to a get in protobuf.
    ProtobufResponse,
    /// JSON with the fields that the pod network needs.
    Network,
    /// The same as the event of this revision. It is empty if the event is not sent.
    NetworkEvent(Revision),
    /// JSON of a custom resource as it is served, with a hash of the version and of its definition's revision.
    Served(u64),
    /// An empty item, which records that a custom resource is served as it is stored under this revision of its definition.
    Settled(Revision),
    /// Selectable fields of a custom resource in its storage version. Each revision has its own entry, because watches
    /// need the previous one, too, and do not advance together.
    Fields { definition: Revision, object: Revision },
}

type Key = (Arc<str>, Form);

/// Clones share their entries.
#[derive(Clone, Default)]
pub(crate) struct EncodingCache(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    by_key: HashMap<Key, Entry>,
    bytes: usize,
    has_sweeper: bool,
}

struct Entry {
    revision: Revision,
    item: Bytes,
    is_used: bool,
}

impl Entries {
    fn get(&mut self, key: &Key, revision: Revision) -> Option<Bytes> {
        let entry = self.by_key.get_mut(key).filter(|entry| entry.revision == revision)?;
        entry.is_used = true;
        Some(entry.item.clone())
    }

    fn insert(&mut self, key: &Key, revision: Revision, item: &Bytes) {
        if let Some(other) = self.by_key.remove(key) {
            self.bytes -= other.item.len() + ENTRY_BYTES;
        }
        if self.bytes + item.len() + ENTRY_BYTES <= MAX_BYTES {
            self.bytes += item.len() + ENTRY_BYTES;
            // The buffer of an encoder can be several times as large as its content.
            self.by_key
                .insert(key.clone(), Entry { revision, item: Bytes::copy_from_slice(item), is_used: true });
        }
    }

    fn sweep(&mut self) {
        self.by_key.retain(|_, entry| std::mem::take(&mut entry.is_used));
        self.by_key.shrink_to_fit();
        self.bytes = self.by_key.values().map(|entry| entry.item.len() + ENTRY_BYTES).sum();
        self.has_sweeper = !self.by_key.is_empty();
    }
}

impl EncodingCache {
    pub(crate) fn get(&self, form: Form, object: &Object) -> Option<Bytes> {
        self.0.lock().get(&(object.key.clone(), form), object.revision)
    }

    /// Keeps a form of an object, unless that is encrypted.
    pub(crate) fn insert(&self, form: Form, object: &Object, item: &Bytes) {
        if object.is_encrypted() {
            return;
        }
        let mut entries = self.0.lock();
        entries.insert(&(object.key.clone(), form), object.revision, item);
        if !std::mem::replace(&mut entries.has_sweeper, true) {
            tokio::spawn(self.clone().sweep_until_empty());
        }
    }

    pub(crate) fn get_or_encode<E>(
        &self,
        form: Form,
        object: &Object,
        encode: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        self.get(form, object).map_or_else(|| encode().inspect(|item| self.insert(form, object, item)), Ok)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_one_revision_a_limit_and_an_end() {
        let mut entries = Entries::default();
        let half = Bytes::from(vec![0; MAX_BYTES / 2]);
        let (a, b): (Key, Key) = (("a".into(), Form::Protobuf), ("a".into(), Form::Network));
        for (key, revision) in [(&a, 1), (&a, 2), (&b, 2)] {
            entries.insert(key, revision, &half);
        }
        let has = |entries: &mut Entries, key: &Key, revision| entries.get(key, revision).is_some();
        assert_eq!(
            [(&a, 1), (&a, 2), (&b, 2)].map(|(key, at)| has(&mut entries, key, at)),
            [false, true, false]
        );
        entries.sweep();
        assert!(has(&mut entries, &a, 2));
        (0..2).for_each(|_| entries.sweep());
        assert_eq!((entries.bytes, entries.has_sweeper), (0, false));
    }
}
