//! Requests and items of watches.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::memory::{EventBytes, EventMemory};
use crate::object::{EventKind, Object, Revision};
use crate::state::Change;

/// Selects the events of a watch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchRequest {
    /// Key prefix.
    pub prefix: String,
    /// Revision after which the events start.
    pub from: Revision,
    /// Field and value that the object must have, now or before the change.
    pub field: Option<(String, String)>,
}

impl WatchRequest {
    /// Returns whether prefix and field match the change.
    pub(super) fn matches(&self, change: &Change) -> bool {
        let has = |object: &Object| {
            self.field.as_ref().is_none_or(|(name, value)| object.field(name) == Some(value.as_str()))
        };
        change.object.key.starts_with(&self.prefix)
            && (has(&change.object) || change.previous.as_deref().is_some_and(has))
    }
}

/// Number of encodings that an event keeps.
const ENCODINGS: usize = 5;

/// One change of one object.
#[derive(Debug)]
pub struct Event {
    /// Revision of the change.
    pub revision: Revision,
    /// New object; for a delete the last one, with the revision of the delete.
    pub object: Arc<Object>,
    /// Object before the change.
    pub previous: Option<Arc<Object>>,
    /// Type of the change.
    pub kind: EventKind,
    /// Encodings by readers, so that each is made once for all watchers.
    encodings: [OnceLock<Bytes>; ENCODINGS],
    /// Size of both objects in bytes.
    object_bytes: u64,
    memory: EventBytes,
}

impl Event {
    pub(super) fn from_change(change: &Change, memory: &Arc<EventMemory>) -> Arc<Event> {
        let previous = change.previous.as_ref().map_or(0, |previous| previous.memory_bytes());
        let object_bytes = change.object.memory_bytes() + previous;
        Arc::new(Event {
            revision: change.revision,
            object: change.object.clone(),
            previous: change.previous.clone(),
            kind: change.kind,
            encodings: Default::default(),
            object_bytes,
            memory: EventBytes::new(memory, object_bytes),
        })
    }

    /// Returns the encoding in a slot, if it was made.
    ///
    /// # Panics
    /// There are four slots.
    #[must_use]
    pub fn encoding(&self, slot: usize) -> Option<&Bytes> {
        self.encodings[slot].get()
    }

    /// Returns the encoding in a slot, which `encode` makes for the first reader.
    ///
    /// # Panics
    /// There are four slots.
    pub fn encoding_or_init(&self, slot: usize, encode: impl FnOnce() -> Bytes) -> &Bytes {
        self.encodings[slot].get_or_init(|| {
            let encoding = encode();
            self.memory.add(encoding.len() as u64);
            encoding
        })
    }

    /// Returns the size in bytes that counts against the limit of a watcher's queue.
    pub(super) fn bytes(&self) -> u64 {
        self.object_bytes
    }
}

/// Item of a watch stream.
#[derive(Debug, Clone)]
pub enum WatchItem {
    /// Change of an object.
    Event(Arc<Event>),
    /// Every event up to this revision was delivered.
    Progress(Revision),
}

/// Reason for the end of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WatchEnd {
    /// The next events are no longer retained on this member: the watcher was too slow, or a snapshot was
    /// installed. List again.
    #[error("the next events are no longer in the history")]
    Compacted,
    /// This member lost contact with the quorum, or was removed from the cluster; watch on another one, from the
    /// last revision received.
    #[error("this member has no quorum")]
    NoQuorum,
    /// The store stopped.
    #[error("the store stopped")]
    Shutdown,
}
