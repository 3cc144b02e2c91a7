//! Watch events with decrypted objects.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use store::{EventKind, Revision};

use super::object::Object;
use crate::encryption::Vault;

/// A change of one object.
pub struct Event {
    pub revision: Revision,
    pub kind: EventKind,
    /// The new object. For a delete, the last one with the revision of the delete.
    pub object: Object,
    /// The previous object.
    pub previous: Option<Object>,
    encodings: Encodings,
}

enum Encodings {
    Shared(Arc<store::Event>),
    /// The event belongs to one watch, which uses one slot.
    Own(OnceLock<Bytes>),
}

impl Event {
    pub(super) fn from_raw(raw: Arc<store::Event>, vault: &Arc<Vault>) -> Self {
        Event {
            revision: raw.revision,
            kind: raw.kind,
            object: Object::new(raw.object.clone(), vault),
            previous: raw.previous.clone().map(|o| Object::new(o, vault)),
            encodings: Encodings::Shared(raw),
        }
    }

    /// Returns an event that the store does not have in this form.
    pub(super) fn unshared(kind: EventKind, object: Object, previous: Object) -> Self {
        let encodings = Encodings::Own(OnceLock::new());
        Self { revision: object.revision, kind, object, previous: Some(previous), encodings }
    }

    /// See [`store::Event::encoding`].
    pub fn encoding(&self, slot: usize) -> Option<&Bytes> {
        match &self.encodings {
            Encodings::Shared(raw) => raw.encoding(slot),
            Encodings::Own(own) => own.get(),
        }
    }

    /// See [`store::Event::encoding_or_init`].
    pub fn encoding_or_init(&self, slot: usize, encode: impl FnOnce() -> Bytes) -> &Bytes {
        match &self.encodings {
            Encodings::Shared(raw) => raw.encoding_or_init(slot, encode),
            Encodings::Own(own) => own.get_or_init(encode),
        }
    }
}

/// Item of a watch.
pub enum WatchItem {
    Event(Event),
    /// Every event up to this revision was delivered.
    Progress(Revision),
}

impl WatchItem {
    pub(super) fn new(item: store::WatchItem, vault: &Arc<Vault>) -> Self {
        match item {
            store::WatchItem::Progress(revision) => WatchItem::Progress(revision),
            store::WatchItem::Event(raw) => WatchItem::Event(Event::from_raw(raw, vault)),
        }
    }
}
