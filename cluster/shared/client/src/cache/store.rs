//! Contents of a running cache, shared by its readers, its reflector and its copy on disk.

use crate::{
    cache::{
        changes::Mailbox,
        contents::Contents,
        entry::{Entry, Packer},
        reflector::WatchHandler,
    },
    object::{AnyObject, ObjectKey, revision_of},
};
use parking_lot::RwLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// Time after which [`Store::catch_up`] restarts a watch again. It doubles, so that a long list can finish.
const FIRST_CATCH_UP_LIMIT: Duration = Duration::from_millis(250);

/// Decodes an object and drops its unused fields; `None` if that fails. May also return the text to pack it with.
pub(crate) type Decode = Box<dyn Fn(&str) -> Option<(Arc<dyn AnyObject>, Option<String>)> + Send + Sync>;

/// Returns the values under which an object is indexed.
pub(crate) type Index = Box<dyn Fn(&dyn AnyObject) -> Vec<String> + Send + Sync>;

/// Objects with which a stream of changes starts.
#[derive(Clone, Copy)]
pub(crate) enum Initial {
    All,
    /// Those with a value in this index.
    InIndex(&'static str),
    Nothing,
}

/// Objects of a cache, its state of synchronization, and the subscribers to its changes.
pub(crate) struct Store {
    pub contents: RwLock<Contents>,
    /// Objects of a complete list that a server is sending.
    list: parking_lot::Mutex<Option<BTreeMap<ObjectKey, Arc<Entry>>>>,
    subscribers: parking_lot::Mutex<Vec<Weak<Mailbox>>>,
    /// Revision up to which the cache is complete; 0 before the first complete list.
    pub revision: watch::Sender<u64>,
    /// Revision of the last deletion or list. Unlike `revision`, it changes under the lock of the contents.
    last_removal: AtomicU64,
    /// Set after a complete list from a server.
    current: watch::Sender<bool>,
    /// Error of the last watch that failed.
    failure: watch::Sender<Option<Arc<kube::Error>>>,
    /// Notified when a reader waits for the objects.
    pub awaited: Notify,
    /// Notified when a reader needs a bookmark.
    pub restart: Arc<Notify>,
    decode: Decode,
    indexes: Vec<Index>,
    packer: Option<Arc<Packer>>,
}

impl Drop for Store {
    fn drop(&mut self) {
        // The last reference is being dropped: no lock is held while subscribers are woken.
        for mailbox in self.subscribers.get_mut().iter().filter_map(Weak::upgrade) {
            mailbox.close();
        }
    }
}

impl Store {
    /// Returns an empty store.
    pub fn new(indexes: Vec<(&'static str, Index)>, decode: Decode, packer: Option<Arc<Packer>>) -> Self {
        Self {
            contents: RwLock::new(Contents::new(indexes.iter().map(|(name, _)| *name))),
            list: parking_lot::Mutex::default(),
            subscribers: parking_lot::Mutex::default(),
            revision: watch::Sender::new(0),
            last_removal: AtomicU64::new(0),
            current: watch::Sender::new(false),
            failure: watch::Sender::new(None),
            awaited: Notify::new(),
            restart: Arc::default(),
            decode,
            indexes: indexes.into_iter().map(|(_, values)| values).collect(),
            packer,
        }
    }

    /// Returns the changes for a new subscriber.
    pub fn subscribe(&self, initial: Initial) -> Arc<Mailbox> {
        let mailbox = Mailbox::new();
        let contents = self.contents.read();
        let push = |entry: &Arc<Entry>| mailbox.push(&entry.key, None, Some(entry));
        match initial {
            Initial::All => contents.iter().for_each(push),
            Initial::InIndex(index) => contents.iter_index(index).for_each(push),
            Initial::Nothing => {}
        }
        let mut subscribers = self.subscribers.lock();
        // Changes also remove ended subscribers, but some objects never change.
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        subscribers.push(Arc::downgrade(&mailbox));
        mailbox
    }

    pub fn list(&self) -> Vec<Arc<Entry>> {
        self.contents.read().iter().cloned().collect()
    }

    pub fn list_in(&self, namespace: &str) -> Vec<Arc<Entry>> {
        self.contents.read().iter_in(namespace).cloned().collect()
    }

    pub fn is_current(&self) -> bool {
        *self.current.borrow()
    }

    /// Returns once a server has sent a complete list.
    pub async fn current(&self) {
        self.awaited.notify_one();
        // Cannot fail: the sender lives as long as `self`.
        let _ = self.current.subscribe().wait_for(|is| *is).await;
    }

    /// Returns once the store is complete up to `revision`.
    pub async fn reached(&self, revision: u64) {
        self.awaited.notify_one();
        // Cannot fail: the sender lives as long as `self`.
        let _ = self.revision.subscribe().wait_for(|r| *r >= revision).await;
    }

    /// Like [`Store::reached`], but restarts the watch while the store is behind.
    pub async fn catch_up(&self, revision: u64) {
        self.reached(1).await;
        let mut limit = FIRST_CATCH_UP_LIMIT;
        while *self.revision.borrow() < revision {
            self.restart.notify_one();
            // The bookmark may be older than `revision`.
            if tokio::time::timeout(limit, self.reached(revision)).await.is_err() {
                limit *= 2;
            }
        }
    }

    /// Returns the error once a watch has failed.
    pub async fn failure(&self) -> Arc<kube::Error> {
        let mut failure = self.failure.subscribe();
        let error = failure.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        error.expect("the sender lives as long as the store")
    }

    /// Returns whether no server sends a list: the first watch has failed, or none arrived within `timeout`.
    pub async fn has_no_server(&self, timeout: Duration) -> bool {
        let mut current = self.current.subscribe();
        let listed = async { drop(current.wait_for(|is| *is).await) };
        tokio::select! {
            biased;
            () = listed => false,
            _ = self.failure() => true,
            () = tokio::time::sleep(timeout) => true,
        }
    }

    /// Loads the objects that an earlier process saved, unless a server's list has arrived first. They must have no
    /// revision, so that any object from a server replaces them.
    pub fn restore(&self, objects: Vec<Arc<dyn AnyObject>>) {
        let mut contents = self.contents.write();
        if self.is_current() {
            return;
        }
        for entry in objects.into_iter().map(|object| self.entry(object, None)) {
            if contents.get(&entry.key.namespace, &entry.key.name).is_none() {
                contents.insert(&entry);
                self.notify(&entry.key, None, Some(&entry));
            }
        }
        drop(contents);
        self.advance_revision(1);
    }

    fn entry(&self, object: Arc<dyn AnyObject>, text: Option<String>) -> Arc<Entry> {
        let mut values = Vec::new();
        for (position, index) in self.indexes.iter().enumerate() {
            values.extend(index(&*object).into_iter().map(|value| (position, value.into())));
        }
        Entry::new(object, text, values.into(), self.packer.clone())
    }

    /// Stores `object` and notifies the subscribers, unless the stored one is as new. Returns its revision.
    fn update(&self, object: Arc<dyn AnyObject>, text: Option<String>) -> u64 {
        self.update_if(object, text, |_| true)
    }

    /// Stores the result of a write, unless the watch has passed it: the object may have been deleted since.
    pub fn record(&self, object: Arc<dyn AnyObject>) {
        self.update_if(object, None, |revision| revision > self.last_removal.load(Ordering::Relaxed));
    }

    /// Calls `is_wanted` with the object's revision, under the lock.
    fn update_if(
        &self,
        object: Arc<dyn AnyObject>,
        text: Option<String>,
        is_wanted: impl Fn(u64) -> bool,
    ) -> u64 {
        let entry = self.entry(object, text);
        let key = &entry.key;
        if self.packer.is_some() {
            let similar = self.contents.read().around(key);
            entry.share_text(similar.iter());
            match similar.first().filter(|old| old.key == *key) {
                Some(old) if old.revision == entry.revision => old.adopt_text(&entry),
                Some(old) => entry.inherit_idle_limit(old),
                None => {}
            }
        }
        let mut contents = self.contents.write();
        let is_newer =
            contents.get(&key.namespace, &key.name).is_none_or(|old| old.revision < entry.revision);
        if is_newer && is_wanted(entry.revision) {
            let old = contents.insert(&entry);
            self.notify(key, old.as_ref(), Some(&entry));
        }
        entry.revision
    }

    /// Removes an object and notifies the subscribers, unless the stored one is newer than `revision`.
    fn remove(&self, key: &ObjectKey, revision: u64) {
        let mut contents = self.contents.write();
        self.last_removal.store(revision, Ordering::Relaxed);
        if contents.get(&key.namespace, &key.name).is_some_and(|old| old.revision <= revision) {
            let old = contents.remove(key);
            self.notify(key, old.as_ref(), None);
        }
    }

    /// Replaces the contents with a complete list at `revision`. Listed objects may be older than their copies: a
    /// restore brings back earlier versions. Only writes that were recorded after the list was read stay.
    fn replace(&self, list: BTreeMap<ObjectKey, Arc<Entry>>, revision: u64) {
        let mut contents = self.contents.write();
        self.last_removal.store(revision, Ordering::Relaxed);
        // Every list but the first is a quorum read: a lower revision means that the cluster has another history.
        let has_rewound = self.is_current() && revision < *self.revision.borrow();
        let is_covered = |old: &Arc<Entry>| has_rewound || old.revision <= revision;
        let is_removed = |old: &&Arc<Entry>| is_covered(old) && !list.contains_key(&old.key);
        for old in contents.iter().filter(is_removed).cloned().collect::<Vec<_>>() {
            contents.remove(&old.key);
            self.notify(&old.key, Some(&old), None);
        }
        for (key, entry) in &list {
            let is_outdated =
                |old: &Arc<Entry>| has_rewound || (is_covered(old) && old.revision != entry.revision);
            if contents.get(&key.namespace, &key.name).is_none_or(is_outdated) {
                let old = contents.insert(entry);
                self.notify(key, old.as_ref(), Some(entry));
            }
        }
        if has_rewound {
            self.revision.send_replace(revision.max(1));
        }
        // Under the lock: subscribers have received the whole list by now.
        self.current.send_replace(true);
    }

    /// Sends a change to all subscribers. Called under the lock of the contents, so that all receive the same order.
    fn notify(&self, key: &ObjectKey, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        self.subscribers.lock().retain(|subscriber| match subscriber.upgrade() {
            Some(mailbox) => {
                mailbox.push(key, old, new);
                true
            }
            None => false,
        });
    }
}

impl WatchHandler for Store {
    fn advance_revision(&self, revision: u64) {
        self.revision.send_if_modified(|r| {
            let newer = revision > *r;
            *r = revision.max(*r);
            newer
        });
    }

    fn begin(&self, is_list: bool) {
        *self.list.lock() = is_list.then(BTreeMap::new);
    }

    fn put(&self, object: &str) -> Option<u64> {
        let (object, text) = (self.decode)(object)?;
        if let Some(list) = &mut *self.list.lock() {
            let entry = self.entry(object, text);
            entry.share_text(list.values().next_back().into_iter());
            list.insert(entry.key.clone(), entry);
            return None;
        }
        Some(self.update(object, text))
    }

    fn delete(&self, object: &str) -> Option<u64> {
        let (object, _) = (self.decode)(object)?;
        let key = ObjectKey::from_metadata(object.metadata());
        let revision = revision_of(object.metadata());
        if let Some(list) = &mut *self.list.lock() {
            list.remove(&key);
            return None;
        }
        self.remove(&key, revision);
        Some(revision)
    }

    fn end_list(&self, revision: u64) {
        let list = self.list.lock().take();
        self.replace(list.unwrap_or_default(), revision);
    }

    fn watch_failed(&self, error: kube::Error) {
        self.failure.send_replace(Some(Arc::new(error)));
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    #[test]
    fn a_write_that_is_recorded_after_its_deletion_leaves_no_object() {
        let store = Store::new(Vec::new(), Box::new(|_| None), None);
        let written = |revision: u64| {
            let mut object = ConfigMap::default();
            (object.metadata.name, object.metadata.resource_version) =
                (Some("a".into()), Some(revision.to_string()));
            Arc::new(object)
        };
        store.remove(&ObjectKey::new("", "a"), 5);
        store.record(written(5));
        assert!(store.list().is_empty());
        store.record(written(6));
        assert_eq!(store.list().len(), 1);
    }

    #[test]
    fn ended_subscribers_are_forgotten_without_a_change() {
        let store = Store::new(Vec::new(), Box::new(|_| None), None);
        let _lasting = store.subscribe(Initial::All);
        (0..100).for_each(|_| drop(store.subscribe(Initial::All)));
        assert_eq!(store.subscribers.lock().len(), 2);
    }
}
