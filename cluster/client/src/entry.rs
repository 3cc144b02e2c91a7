//! Entries of a cache: one version of an object, decoded or packed.
//!
//! A decoded pod takes about ten times the memory of its JSON text. So a cache can limit its decoded objects: the others
//! are packed, which means kept as text, and decoded again when they are read.

use crate::codec::ToJson;
use crate::object::{AnyObject, Cacheable, ObjectKey, revision_of, typed, typed_ref};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    fmt,
    marker::PhantomData,
    sync::{Arc, Weak},
};

/// Position of an index among those of its cache, and a value in it.
pub(crate) type IndexValue = (usize, Box<str>);

pub(crate) struct Entry {
    pub key: ObjectKey,
    pub revision: u64,
    pub index_values: Box<[IndexValue]>,
    forms: Mutex<Forms>,
    packer: Option<Arc<Packer>>,
}

/// At least one of them is set.
struct Forms {
    decoded: Option<Arc<dyn AnyObject>>,
    text: Option<Box<str>>,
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
        let forms = Mutex::new(Forms { decoded: Some(object), text: text.map(String::into_boxed_str) });
        let entry = Arc::new(Self { key, revision, index_values, forms, packer });
        entry.count_as_decoded();
        entry
    }

    /// Returns the object, which is decoded if necessary.
    pub fn object(self: &Arc<Self>) -> Arc<dyn AnyObject> {
        let mut forms = self.forms.lock();
        if let Some(object) = &forms.decoded {
            return object.clone();
        }
        let (packer, text) = self.packer.as_ref().zip(forms.text.as_ref()).expect("a packed entry has text");
        let object = (packer.decode)(text).expect("an object decodes from its own encoding");
        forms.decoded = Some(object.clone());
        drop(forms);
        self.count_as_decoded();
        object
    }

    /// Packs the entry that has been decoded for the longest time, if this one exceeds the limit.
    fn count_as_decoded(self: &Arc<Self>) {
        let Some(packer) = &self.packer else { return };
        let mut decoded = packer.decoded.lock();
        decoded.push_back(Arc::downgrade(self));
        let oldest = (decoded.len() > packer.limit).then(|| decoded.pop_front()).flatten();
        drop(decoded);
        if let Some(oldest) = oldest.and_then(|entry| entry.upgrade()) {
            oldest.pack(packer);
        }
    }

    /// An object that cannot be encoded stays decoded.
    fn pack(&self, packer: &Packer) {
        let Forms { decoded, text } = &mut *self.forms.lock();
        if text.is_none() {
            *text = decoded.as_deref().and_then(packer.encode).map(|text| text.as_str().into());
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
    encode: fn(&dyn AnyObject) -> Option<String>,
    decode: fn(&str) -> serde_json::Result<Arc<dyn AnyObject>>,
}

impl Packer {
    pub fn new<K: Cacheable + ToJson>(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            decoded: Mutex::default(),
            encode: |object| typed_ref::<K>(object).to_json().ok(),
            decode: |text| Ok(Arc::new(K::from_json(text)?)),
        })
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
