//! Streams of changes in a cache.

use crate::{
    cache::entry::{Entry, Stored},
    object::{Cacheable, ObjectKey, typed},
};
use futures::{Stream, task::AtomicWaker};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, VecDeque},
    future::poll_fn,
    marker::PhantomData,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

/// Number of changes for which an empty mailbox keeps its memory.
const RETAINED_CAPACITY: usize = 1024;

/// Change of one object since the subscriber last polled.
#[derive(Clone, Debug)]
pub struct Change<K> {
    /// The object's namespace and name.
    pub key: ObjectKey,
    /// Object as the subscriber last received it; `None` if it is new to the subscriber. If an object was created
    /// and deleted between two polls, this is its last state and `new` is `None`.
    pub old: Option<Arc<K>>,
    /// Current object; `None` if it was deleted.
    pub new: Option<Arc<K>>,
    /// The same as `new`, for subscribers that keep many objects.
    pub stored: Option<Stored<K>>,
}

impl<K> Change<K> {
    /// Returns the current object or, if it was deleted, its last state.
    pub fn latest(&self) -> &Arc<K> {
        self.new.as_ref().or(self.old.as_ref()).expect("a change has an old or a new object")
    }

    /// Returns the old and the new object, as far as they exist.
    pub fn both(&self) -> impl Iterator<Item = &Arc<K>> {
        self.old.iter().chain(self.new.iter())
    }
}

/// Changes of a cache, in the order in which the objects first changed. Pending changes of one object are merged,
/// so that a slow subscriber has at most one entry per object. The stream ends when the cache is dropped.
///
/// Deleted objects have entries, too. So drop a stream that is not polled for a long time, or it grows without a limit.
pub struct Changes<K> {
    mailbox: Arc<Mailbox>,
    of: PhantomData<fn() -> K>,
}

/// Like [`Change`], for objects of any type.
pub(crate) struct AnyChange {
    old: Option<Arc<Entry>>,
    new: Option<Arc<Entry>>,
}

/// Pending changes of one subscriber.
pub(crate) struct Mailbox {
    state: Mutex<State>,
    waker: AtomicWaker,
}

struct State {
    order: VecDeque<ObjectKey>,
    pending: HashMap<ObjectKey, AnyChange>,
    closed: bool,
}

impl Mailbox {
    pub fn new() -> Arc<Self> {
        let state = State { order: VecDeque::new(), pending: HashMap::new(), closed: false };
        Arc::new(Self { state: Mutex::new(state), waker: AtomicWaker::new() })
    }

    pub fn push(&self, key: &ObjectKey, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        let mut state = self.state.lock();
        match state.pending.get_mut(key) {
            Some(change) => {
                if new.is_none() && change.old.is_none() {
                    change.old = old.cloned();
                }
                change.new = new.cloned();
            }
            None => {
                let change = AnyChange { old: old.cloned(), new: new.cloned() };
                state.pending.insert(key.clone(), change);
                state.order.push_back(key.clone());
            }
        }
        drop(state);
        self.waker.wake();
    }

    pub fn close(&self) {
        self.state.lock().closed = true;
        self.waker.wake();
    }

    /// Returns the next change; `None` after the cache was dropped.
    pub fn next(&self) -> impl Future<Output = Option<(ObjectKey, AnyChange)>> {
        poll_fn(|cx| self.poll_next(cx))
    }

    fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<(ObjectKey, AnyChange)>> {
        self.waker.register(cx.waker());
        let mut state = self.state.lock();
        while let Some(key) = state.order.pop_front() {
            let change = state.pending.remove(&key).expect("every key in order is pending");
            if change.old.is_some() || change.new.is_some() {
                return Poll::Ready(Some((key, change)));
            }
        }
        // The initial objects may have been many.
        state.order.shrink_to(RETAINED_CAPACITY);
        state.pending.shrink_to(RETAINED_CAPACITY);
        if state.closed { Poll::Ready(None) } else { Poll::Pending }
    }
}

impl<K> Changes<K> {
    pub(crate) fn new(mailbox: Arc<Mailbox>) -> Self {
        Self { mailbox, of: PhantomData }
    }
}

impl<K: Cacheable> Stream for Changes<K> {
    type Item = Change<K>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Change<K>>> {
        self.mailbox.poll_next(cx).map(|next| {
            let (key, AnyChange { old, new }) = next?;
            let object = |entry: &Option<Arc<Entry>>| entry.as_ref().map(|entry| typed(entry.object()));
            Some(Change { key, old: object(&old), new: object(&new), stored: new.map(Stored::new) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, StreamExt};
    use k8s_openapi::api::core::v1::ConfigMap;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new("ns", name)
    }

    /// Returns a ConfigMap, and the same one as caches store it.
    fn object(revision: &str) -> (Arc<ConfigMap>, Arc<Entry>) {
        let mut object = ConfigMap::default();
        object.metadata.resource_version = Some(revision.to_owned());
        let object = Arc::new(object);
        (object.clone(), Entry::new(object, None, Box::default(), None))
    }

    #[test]
    fn changes_of_one_object_are_merged() {
        let mailbox = Mailbox::new();
        let [(a, any_a), (_, any_b), (c, any_c)] = ["1", "2", "3"].map(object);
        mailbox.push(&key("x"), Some(&any_a), Some(&any_b));
        mailbox.push(&key("y"), None, Some(&any_a));
        mailbox.push(&key("x"), Some(&any_b), Some(&any_c));
        let mut changes = Changes::<ConfigMap>::new(mailbox);
        let first = changes.next().now_or_never().flatten().unwrap();
        assert_eq!((first.key, first.old, first.new), (key("x"), Some(a.clone()), Some(c)));
        let second = changes.next().now_or_never().flatten().unwrap();
        assert_eq!((second.key, second.old, second.new), (key("y"), None, Some(a)));
        assert!(changes.next().now_or_never().is_none());
    }

    #[test]
    fn an_object_created_and_deleted_between_polls_is_reported() {
        let mailbox = Mailbox::new();
        let (a, any_a) = object("1");
        mailbox.push(&key("x"), None, Some(&any_a));
        mailbox.push(&key("x"), Some(&any_a), None);
        mailbox.close();
        let mut changes = Changes::<ConfigMap>::new(mailbox);
        let change = changes.next().now_or_never().flatten().unwrap();
        assert_eq!((change.old, change.new), (Some(a), None));
        assert!(changes.next().now_or_never().unwrap().is_none());
    }
}
