//! Entries of a cache: one version of an object, decoded or packed.
//!
//! A decoded pod takes about ten times the memory of its JSON text. So a cache can limit its decoded objects: the others
//! are packed, which means kept as text, and decoded again when they are read.
//!
//! Most objects are read just after a change, and then not for hours. So unused ones are packed below the limit, too. Each time
//! that an object has to be decoded again, it stays decoded for longer.

use crate::codec::ToJson;
use crate::object::{AnyObject, Cacheable, ObjectKey, revision_of, typed, typed_ref};
use base::CompactBytes;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    fmt,
    marker::PhantomData,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::Notify;

/// Time between two searches for unused objects.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Number of entries that a sweep examines before it lets other tasks run.
const SWEEP_BATCH: usize = 64;
/// Growth and maximum of [`Forms::max_idle_sweeps`].
const IDLE_FACTOR: u8 = 4;
const MAX_IDLE_SWEEPS: u8 = 64;
/// Number of objects that stay decoded although they are unused. A cache without more runs no timer.
const MIN_DECODED: usize = 64;

/// Position of an index among those of its cache, and a value in it.
pub(crate) type IndexValue = (usize, Box<str>);

pub(crate) struct Entry {
    pub key: ObjectKey,
    pub revision: u64,
    pub index_values: Box<[IndexValue]>,
    forms: Mutex<Forms>,
    packer: Option<Arc<Packer>>,
}

/// At least one of `decoded` and `text` is set.
struct Forms {
    decoded: Option<Arc<dyn AnyObject>>,
    text: Option<CompactBytes>,
    /// Number of sweeps since the last read, and the number of them that the decoded object survives.
    idle_sweeps: u8,
    max_idle_sweeps: u8,
}

impl Forms {
    /// Returns the value of `max_idle_sweeps` after a read.
    fn next_max_idle_sweeps(&self) -> u8 {
        let factor = if self.decoded.is_some() { 1 } else { IDLE_FACTOR };
        self.max_idle_sweeps.saturating_mul(factor).min(MAX_IDLE_SWEEPS)
    }
}

impl Entry {
    /// `text` saves encoding the object when it is packed.
    pub fn new(
        object: Arc<dyn AnyObject>,
        text: Option<String>,
        index_values: Box<[IndexValue]>,
        packer: Option<Arc<Packer>>,
    ) -> Arc<Self> {
        let key = ObjectKey::from_metadata(object.metadata());
        let revision = revision_of(object.metadata());
        let text = text.map(|text| CompactBytes::new(text.as_bytes()));
        let forms = Mutex::new(Forms { decoded: Some(object), text, idle_sweeps: 0, max_idle_sweeps: 1 });
        let entry = Arc::new(Self { key, revision, index_values, forms, packer });
        entry.count_as_decoded();
        entry
    }

    /// Returns the object, which is decoded if necessary.
    pub fn object(self: &Arc<Self>) -> Arc<dyn AnyObject> {
        let mut forms = self.forms.lock();
        forms.idle_sweeps = 0;
        forms.max_idle_sweeps = forms.next_max_idle_sweeps();
        if let Some(object) = &forms.decoded {
            return object.clone();
        }
        let (packer, text) = self.packer.as_ref().zip(forms.text.as_ref()).expect("a packed entry has text");
        let object = (packer.decode)(&text.read()).expect("an object decodes from its own encoding");
        forms.decoded = Some(object.clone());
        drop(forms);
        self.count_as_decoded();
        object
    }

    /// Keeps the text as a delta, if that of a candidate is similar.
    pub fn share_text<'a>(&self, candidates: impl Iterator<Item = &'a Arc<Entry>>) {
        if let Some(delta) =
            self.text().and_then(|own| own.as_delta(candidates.filter_map(|other| other.text())))
        {
            self.forms.lock().text = Some(delta);
        }
    }

    /// Takes the text of another entry of the same version, if this one has none. A recorded write gets it from the watch.
    pub fn adopt_text(&self, same: &Entry) {
        if let Some(text) = same.text() {
            self.forms.lock().text.get_or_insert(text);
        }
    }

    /// Stays decoded for as long as the version that it replaces, which subscribers are about to read.
    pub fn inherit_idle_limit(&self, old: &Entry) {
        let sweeps = old.forms.lock().next_max_idle_sweeps();
        self.forms.lock().max_idle_sweeps = sweeps;
    }

    fn text(&self) -> Option<CompactBytes> {
        self.forms.lock().text.clone()
    }

    /// Counts a sweep. Returns whether the object has been unused for too long.
    fn count_sweep(&self) -> bool {
        let mut forms = self.forms.lock();
        forms.idle_sweeps += 1;
        forms.idle_sweeps > forms.max_idle_sweeps
    }

    /// Packs the entry that has been decoded for the longest time, if this one exceeds the limit.
    fn count_as_decoded(self: &Arc<Self>) {
        let Some(packer) = &self.packer else { return };
        let mut decoded = packer.decoded.lock();
        decoded.push_back(Arc::downgrade(self));
        let oldest = (decoded.len() > packer.limit).then(|| decoded.pop_front()).flatten();
        drop(decoded);
        packer.has_decoded.notify_one();
        if let Some(oldest) = oldest.and_then(|entry| entry.upgrade()) {
            oldest.pack(packer);
        }
    }

    /// An object that cannot be encoded stays decoded.
    fn pack(&self, packer: &Packer) {
        let Forms { decoded, text, .. } = &mut *self.forms.lock();
        if text.is_none() {
            *text = decoded.as_deref().and_then(packer.encode).map(|text| CompactBytes::new(text.as_bytes()));
        }
        if text.is_some() {
            *decoded = None;
        }
    }
}

/// Limits the decoded objects of one cache.
pub(crate) struct Packer {
    limit: usize,
    /// In the order in which they were decoded. Replaced versions count until it is their turn.
    decoded: Mutex<VecDeque<Weak<Entry>>>,
    has_decoded: Notify,
    encode: fn(&dyn AnyObject) -> Option<String>,
    decode: fn(&[u8]) -> serde_json::Result<Arc<dyn AnyObject>>,
}

impl Packer {
    pub fn new<K: Cacheable + ToJson>(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            decoded: Mutex::default(),
            has_decoded: Notify::new(),
            encode: |object| typed_ref::<K>(object).to_json().ok(),
            decode: |text| Ok(Arc::new(K::from_json(str::from_utf8(text).expect("it was a string"))?)),
        })
    }

    /// Packs unused objects. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            while self.len() <= MIN_DECODED {
                self.has_decoded.notified().await;
            }
            tokio::time::sleep(SWEEP_INTERVAL).await;
            for number in 1..=self.len() {
                self.sweep_oldest();
                if number.is_multiple_of(SWEEP_BATCH) {
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    fn len(&self) -> usize {
        self.decoded.lock().len()
    }

    fn sweep_oldest(&self) {
        let mut decoded = self.decoded.lock();
        let oldest = (decoded.len() > MIN_DECODED).then(|| decoded.pop_front()).flatten();
        drop(decoded);
        match oldest.and_then(|entry| entry.upgrade()) {
            Some(entry) if entry.count_sweep() => entry.pack(self),
            Some(entry) => self.decoded.lock().push_back(Arc::downgrade(&entry)),
            None => {}
        }
    }
}

/// One version of an object of a cache. Unlike the object itself, it does not keep the cache from packing it: see
/// [`crate::CacheBuilder::pack`].
#[derive(Clone)]
pub struct Stored<K> {
    entry: Arc<Entry>,
    of: PhantomData<fn() -> K>,
}

impl<K: Cacheable> Stored<K> {
    pub(crate) fn new(entry: Arc<Entry>) -> Self {
        Self { entry, of: PhantomData }
    }

    /// Returns the object, which is decoded if necessary.
    pub fn get(&self) -> Arc<K> {
        typed(self.entry.object())
    }
}

impl<K> fmt::Debug for Stored<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at revision {}", self.entry.key, self.entry.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    #[tokio::test(start_paused = true)]
    async fn unused_objects_are_packed_and_those_that_are_needed_again_stay_longer() {
        let packer = Packer::new::<Pod>(1000);
        tokio::spawn(packer.clone().run());
        let entry = |_| Entry::new(Arc::new(Pod::default()), None, Box::default(), Some(packer.clone()));
        let entries: Vec<_> = (0..200).map(entry).collect();
        let decoded = || entries.iter().filter(|entry| entry.forms.lock().decoded.is_some()).count();
        tokio::time::sleep(SWEEP_INTERVAL * 3).await;
        assert_eq!(decoded(), MIN_DECODED);
        entries[..100].iter().for_each(|entry| drop(entry.object()));
        for _ in 0..5 {
            tokio::time::sleep(SWEEP_INTERVAL * 3).await;
            assert_eq!(decoded(), 100);
            entries[..100].iter().for_each(|entry| drop(entry.object()));
        }
        tokio::time::sleep(SWEEP_INTERVAL * 6).await;
        assert_eq!(decoded(), MIN_DECODED);
    }

    #[test]
    fn a_packed_object_is_read_from_a_delta() {
        let packer = Packer::new::<Pod>(0);
        let [first, second] = ["a", "b"].map(|name| {
            let text = json!({ "metadata": { "name": name, "uid": "x".repeat(1000) } }).to_string();
            let pod: Pod = serde_json::from_str(&text).unwrap();
            Entry::new(Arc::new(pod), Some(text), Box::default(), Some(packer.clone()))
        });
        second.share_text(std::iter::once(&first));
        drop(first);
        assert!(second.text().unwrap().whole().is_none());
        assert_eq!(second.object().metadata().name.as_deref(), Some("b"));
    }

    #[test]
    fn objects_beyond_the_limit_are_packed_and_read_unchanged() {
        let packer = Packer::new::<Pod>(2);
        let pods = ["a", "b", "c", "d"].map(|name| {
            let container = json!({ "name": name, "resources": { "limits": { "cpu": "1500m" } },
                "livenessProbe": { "tcpSocket": { "port": "80" } }, "args": [] });
            let pod = json!({ "metadata": { "name": name, "creationTimestamp": "2026-01-02T03:04:05Z" },
                "spec": { "containers": [container], "securityContext": {} } });
            serde_json::from_value::<Pod>(pod).unwrap()
        });
        let entries =
            pods.clone().map(|pod| Entry::new(Arc::new(pod), None, Box::default(), Some(packer.clone())));
        let decoded = || entries.each_ref().map(|entry| entry.forms.lock().decoded.is_some());
        assert_eq!(decoded(), [false, false, true, true]);
        assert_eq!(*Stored::<Pod>::new(entries[0].clone()).get(), pods[0]);
        assert_eq!(decoded(), [true, false, false, true]);
        assert_eq!(entries.each_ref().map(|entry| (*typed::<Pod>(entry.object())).clone()), pods);
        assert_eq!(decoded().into_iter().filter(|is| *is).count(), 2);
    }
}
