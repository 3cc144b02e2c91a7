//! Watch events with decrypted objects.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use store::{EventKind, Revision, WatchEnd};

use super::Object;
use crate::encryption::Vault;

/// A change of one object.
pub struct Event {
    pub revision: Revision,
    pub kind: EventKind,
    /// The new object. For a delete, the last one with the revision of the delete.
    pub object: Object,
    /// The previous object.
    pub previous: Option<Object>,
    raw: Arc<store::Event>,
}

impl Event {
    /// See [`store::Event::encoding`].
    pub fn encoding(&self, slot: usize) -> Option<&Bytes> {
        self.raw.encoding(slot)
    }

    /// See [`store::Event::encoding_or_init`].
    pub fn encoding_or_init(&self, slot: usize, encode: impl FnOnce() -> Bytes) -> &Bytes {
        self.raw.encoding_or_init(slot, encode)
    }
}

/// Item of a watch.
pub enum WatchItem {
    Event(Event),
    /// Every event up to this revision was delivered.
    Progress(Revision),
}

/// Stream of every event after a revision, once and in order.
pub struct WatchStream {
    raw: store::WatchStream,
    vault: Arc<Vault>,
}

impl WatchStream {
    pub(super) fn new(raw: store::WatchStream, vault: Arc<Vault>) -> Self {
        Self { raw, vault }
    }

    /// See [`store::WatchStream::set_progress_interval`].
    pub fn set_progress_interval(&mut self, interval: Option<Duration>) {
        self.raw.set_progress_interval(interval);
    }

    /// See [`store::WatchStream::is_within_revision`].
    pub fn is_within_revision(&self) -> bool {
        self.raw.is_within_revision()
    }

    /// See [`store::WatchStream::start_queueing`].
    pub fn start_queueing(&mut self) {
        self.raw.start_queueing();
    }

    /// See [`store::WatchStream::repeat_start_revision`].
    pub fn repeat_start_revision(&mut self) {
        self.raw.repeat_start_revision();
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchItem, WatchEnd>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = std::task::ready!(self.raw.poll_next_unpin(cx));
        let vault = &self.vault;
        Poll::Ready(item.map(|item| {
            item.map(|item| match item {
                store::WatchItem::Progress(revision) => WatchItem::Progress(revision),
                store::WatchItem::Event(raw) => WatchItem::Event(Event {
                    revision: raw.revision,
                    kind: raw.kind,
                    object: Object::new(raw.object.clone(), vault),
                    previous: raw.previous.clone().map(|o| Object::new(o, vault)),
                    raw,
                }),
            })
        }))
    }
}
