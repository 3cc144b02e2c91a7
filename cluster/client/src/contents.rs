//! Contents of a cache: objects by namespace and name, and by index.

use crate::object::{AnyObject, ObjectKey};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Returns the values under which an object is indexed.
pub(crate) type Index = Box<dyn Fn(&dyn AnyObject) -> Vec<String> + Send + Sync>;

/// Objects of one namespace, by name.
type Namespace = BTreeMap<Arc<str>, Arc<dyn AnyObject>>;

pub(crate) struct Contents {
    namespaces: BTreeMap<Arc<str>, Namespace>,
    indexes: Vec<Indexed>,
    len: usize,
}

struct Indexed {
    name: &'static str,
    values: Index,
    objects: HashMap<String, BTreeMap<ObjectKey, Arc<dyn AnyObject>>>,
}

impl Indexed {
    fn remove(&mut self, key: &ObjectKey, object: &dyn AnyObject) {
        for value in (self.values)(object) {
            if let Some(objects) = self.objects.get_mut(&value) {
                objects.remove(key);
                if objects.is_empty() {
                    self.objects.remove(&value);
                }
            }
        }
    }
}

impl Contents {
    pub fn new(indexes: Vec<(&'static str, Index)>) -> Self {
        let indexes = indexes
            .into_iter()
            .map(|(name, values)| Indexed { name, values, objects: HashMap::new() })
            .collect();
        Self { namespaces: BTreeMap::new(), indexes, len: 0 }
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<dyn AnyObject>> {
        self.namespaces.get(namespace)?.get(name)
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<dyn AnyObject>> {
        self.namespaces.values().flat_map(BTreeMap::values)
    }

    pub fn iter_in(&self, namespace: &str) -> impl Iterator<Item = &Arc<dyn AnyObject>> {
        self.namespaces.get(namespace).into_iter().flat_map(BTreeMap::values)
    }

    pub fn by_index(&self, index: &'static str, value: &str) -> Vec<Arc<dyn AnyObject>> {
        self.indexed(index, value).map(|objects| objects.values().cloned().collect()).unwrap_or_default()
    }

    /// Returns the objects of all (index, value) pairs, each once.
    pub fn by_any_index(&self, lookups: &[(&'static str, &str)]) -> Vec<Arc<dyn AnyObject>> {
        let found = lookups.iter().filter_map(|(index, value)| self.indexed(index, value));
        let found: BTreeMap<_, _> = found.flatten().collect();
        found.into_values().cloned().collect()
    }

    pub fn count_by_index(&self, index: &'static str, value: &str) -> usize {
        self.indexed(index, value).map_or(0, BTreeMap::len)
    }

    fn indexed(&self, index: &str, value: &str) -> Option<&BTreeMap<ObjectKey, Arc<dyn AnyObject>>> {
        let indexed = self.indexes.iter().find(|i| i.name == index);
        let indexed = indexed.unwrap_or_else(|| panic!("the cache was built without the index {index:?}"));
        indexed.objects.get(value)
    }

    /// Inserts `object`; returns the one that it replaces.
    pub fn insert(&mut self, key: &ObjectKey, object: Arc<dyn AnyObject>) -> Option<Arc<dyn AnyObject>> {
        let objects = self.namespaces.entry(key.namespace.clone()).or_default();
        let old = objects.insert(key.name.clone(), object.clone());
        for indexed in &mut self.indexes {
            if let Some(old) = &old {
                indexed.remove(key, &**old);
            }
            for value in (indexed.values)(&*object) {
                indexed.objects.entry(value).or_default().insert(key.clone(), object.clone());
            }
        }
        self.len += usize::from(old.is_none());
        old
    }

    /// Removes an object and returns it.
    pub fn remove(&mut self, key: &ObjectKey) -> Option<Arc<dyn AnyObject>> {
        let objects = self.namespaces.get_mut(&key.namespace)?;
        let old = objects.remove(&key.name)?;
        if objects.is_empty() {
            self.namespaces.remove(&key.namespace);
        }
        for indexed in &mut self.indexes {
            indexed.remove(key, &*old);
        }
        self.len -= 1;
        Some(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::typed_ref;
    use k8s_openapi::api::core::v1::ConfigMap;

    /// Returns an object with `n` as its only key.
    fn object(n: u32) -> Arc<dyn AnyObject> {
        let data = BTreeMap::from([(n.to_string(), String::new())]);
        Arc::new(ConfigMap { data: Some(data), ..ConfigMap::default() })
    }

    fn number(object: &dyn AnyObject) -> u32 {
        let data = typed_ref::<ConfigMap>(object).data.as_ref().expect("data");
        data.keys().next().expect("a key").parse().expect("a number")
    }

    fn numbers<'a>(objects: impl IntoIterator<Item = &'a Arc<dyn AnyObject>>) -> Vec<u32> {
        objects.into_iter().map(|object| number(&**object)).collect()
    }

    #[test]
    fn lookups_reflect_inserts_and_removals() {
        let parity: Index = Box::new(|object| vec![(number(object) % 2).to_string()]);
        let mut contents = Contents::new(vec![("parity", parity)]);
        for (namespace, name, n) in [("b", "x", 1), ("a", "y", 2), ("a", "x", 3)] {
            contents.insert(&ObjectKey::new(namespace, name), object(n));
        }
        assert_eq!(numbers(contents.iter()), [3, 2, 1]);
        assert_eq!(numbers(contents.iter_in("a")), [3, 2]);
        assert_eq!(numbers(&contents.by_index("parity", "1")), [3, 1]);
        let lookups = [("parity", "1"), ("parity", "0"), ("parity", "1"), ("parity", "2")];
        assert_eq!(numbers(&contents.by_any_index(&lookups)), [3, 2, 1]);
        assert_eq!(lookups.map(|(index, value)| contents.count_by_index(index, value)), [2, 1, 2, 0]);
        contents.insert(&ObjectKey::new("a", "x"), object(4));
        assert_eq!(numbers(&contents.by_index("parity", "1")), [1]);
        contents.remove(&ObjectKey::new("b", "x"));
        assert!(contents.by_index("parity", "1").is_empty());
        assert_eq!((contents.len(), numbers(contents.iter())), (2, vec![4, 2]));
        assert_eq!(numbers(contents.get("a", "y")), [2]);
        assert!(contents.get("b", "x").is_none());
    }
}
