//! Contents of a cache: entries by namespace and name, and by index.

use crate::{cache::entry::Entry, object::ObjectKey};
use std::{
    collections::{BTreeMap, HashMap},
    ops::Bound::{Excluded, Included, Unbounded},
    sync::Arc,
};

/// Entries of one namespace, by name.
type Namespace = BTreeMap<Arc<str>, Arc<Entry>>;
/// Entries with one value in an index.
type Matches = BTreeMap<ObjectKey, Arc<Entry>>;

pub(crate) struct Contents {
    namespaces: BTreeMap<Arc<str>, Namespace>,
    indexes: Vec<(&'static str, HashMap<Box<str>, Matches>)>,
    len: usize,
}

impl Contents {
    pub fn new(indexes: impl Iterator<Item = &'static str>) -> Self {
        let indexes = indexes.map(|name| (name, HashMap::new())).collect();
        Self { namespaces: BTreeMap::new(), indexes, len: 0 }
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Entry>> {
        self.namespaces.get(namespace)?.get(name)
    }

    /// Returns the entry of a key, and its neighbours in the namespace.
    pub fn around(&self, key: &ObjectKey) -> Vec<Arc<Entry>> {
        let Some(entries) = self.namespaces.get(&key.namespace) else { return Vec::new() };
        let before = entries.range::<str, _>((Unbounded, Included(&*key.name))).rev().take(2);
        let after = entries.range::<str, _>((Excluded(&*key.name), Unbounded)).take(1);
        before.chain(after).map(|(_, entry)| entry.clone()).collect()
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.namespaces.values().flat_map(BTreeMap::values)
    }

    pub fn iter_in(&self, namespace: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.namespaces.get(namespace).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the entries with any value in an index, once for each of their values.
    pub fn iter_index(&self, index: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.index(index).values().flat_map(BTreeMap::values)
    }

    pub fn index_values(&self, index: &str) -> Vec<String> {
        self.index(index).keys().map(|value| value.to_string()).collect()
    }

    pub fn by_index(&self, index: &str, value: &str) -> Vec<Arc<Entry>> {
        self.index(index).get(value).map(|entries| entries.values().cloned().collect()).unwrap_or_default()
    }

    /// Returns the entries of all (index, value) pairs, each once.
    pub fn by_any_index(&self, lookups: &[(&str, &str)]) -> Vec<Arc<Entry>> {
        let found = lookups.iter().filter_map(|(index, value)| self.index(index).get(*value));
        let found: BTreeMap<_, _> = found.flatten().collect();
        found.into_values().cloned().collect()
    }

    pub fn count_by_index(&self, index: &str, value: &str) -> usize {
        self.index(index).get(value).map_or(0, BTreeMap::len)
    }

    fn index(&self, index: &str) -> &HashMap<Box<str>, Matches> {
        let found = self.indexes.iter().find(|(name, _)| *name == index);
        &found.unwrap_or_else(|| panic!("the cache was built without the index {index:?}")).1
    }

    /// Inserts `entry`; returns the one that it replaces.
    pub fn insert(&mut self, entry: &Arc<Entry>) -> Option<Arc<Entry>> {
        let entries = self.namespaces.entry(entry.key.namespace.clone()).or_default();
        let old = entries.insert(entry.key.name.clone(), entry.clone());
        if let Some(old) = old.as_ref().filter(|old| old.index_values != entry.index_values) {
            self.remove_from_indexes(old);
        }
        for (index, value) in &entry.index_values {
            self.indexes[*index].1.entry(value.clone()).or_default().insert(entry.key.clone(), entry.clone());
        }
        self.len += usize::from(old.is_none());
        old
    }

    /// Removes an entry and returns it.
    pub fn remove(&mut self, key: &ObjectKey) -> Option<Arc<Entry>> {
        let entries = self.namespaces.get_mut(&key.namespace)?;
        let old = entries.remove(&key.name)?;
        if entries.is_empty() {
            self.namespaces.remove(&key.namespace);
        }
        self.remove_from_indexes(&old);
        self.len -= 1;
        Some(old)
    }

    fn remove_from_indexes(&mut self, entry: &Entry) {
        for (index, value) in &entry.index_values {
            let (_, index) = &mut self.indexes[*index];
            if let Some(entries) = index.get_mut(value) {
                entries.remove(&entry.key);
                if entries.is_empty() {
                    index.remove(value);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;

    /// Returns an entry with the revision `n`, indexed by its parity.
    fn entry(namespace: &str, name: &str, n: u64) -> Arc<Entry> {
        let mut object = ConfigMap::default();
        object.metadata.namespace = Some(namespace.to_owned());
        object.metadata.name = Some(name.to_owned());
        object.metadata.resource_version = Some(n.to_string());
        Entry::new(Arc::new(object), None, [(0, (n % 2).to_string().into())].into(), None)
    }

    fn numbers<'a>(entries: impl IntoIterator<Item = &'a Arc<Entry>>) -> Vec<u64> {
        entries.into_iter().map(|entry| entry.revision).collect()
    }

    #[test]
    fn lookups_reflect_inserts_and_removals() {
        let mut contents = Contents::new(["parity"].into_iter());
        for (namespace, name, n) in [("b", "x", 1), ("a", "y", 2), ("a", "x", 3)] {
            contents.insert(&entry(namespace, name, n));
        }
        assert_eq!(numbers(contents.iter()), [3, 2, 1]);
        assert_eq!(numbers(contents.iter_in("a")), [3, 2]);
        assert_eq!(numbers(&contents.by_index("parity", "1")), [3, 1]);
        let lookups = [("parity", "1"), ("parity", "0"), ("parity", "1"), ("parity", "2")];
        assert_eq!(numbers(&contents.by_any_index(&lookups)), [3, 2, 1]);
        assert_eq!(lookups.map(|(index, value)| contents.count_by_index(index, value)), [2, 1, 2, 0]);
        contents.insert(&entry("a", "x", 4));
        assert_eq!(numbers(&contents.by_index("parity", "1")), [1]);
        contents.insert(&entry("a", "x", 6));
        assert_eq!(numbers(&contents.by_index("parity", "0")), [6, 2]);
        contents.remove(&ObjectKey::new("b", "x"));
        assert_eq!(contents.index_values("parity"), ["0"]);
        assert_eq!(numbers(contents.iter_index("parity")), [6, 2]);
        assert_eq!((contents.len(), numbers(contents.iter())), (2, vec![6, 2]));
        assert_eq!(numbers(contents.get("a", "y")), [2]);
        assert!(contents.get("b", "x").is_none());
    }
}
