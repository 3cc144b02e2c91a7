//! Methods of objects. Those that can change an object end its sharing, unless they have nothing to do.

use super::tree::{Map, Value};
use crate::json::sorted_map::{IntoIter, Iter, IterMut};

/// A member of an object that may be absent.
pub struct Entry<'m> {
    map: &'m mut Map,
    key: String,
}

impl<'m> Entry<'m> {
    pub fn or_insert(self, value: Value) -> &'m mut Value {
        self.or_insert_with(|| value)
    }

    pub fn or_insert_with(self, create: impl FnOnce() -> Value) -> &'m mut Value {
        self.map.members_mut().get_or_insert_with(self.key, create)
    }
}

impl Map {
    pub fn len(&self) -> usize {
        self.members().len()
    }

    pub fn is_empty(&self) -> bool {
        match self.text() {
            Some(text) => text[1..].trim_ascii_start().starts_with('}'),
            None => self.members().is_empty(),
        }
    }

    #[inline]
    pub fn get(&self, key: &(impl AsRef<str> + ?Sized)) -> Option<&Value> {
        self.members().get(key.as_ref())
    }

    pub fn contains_key(&self, key: &(impl AsRef<str> + ?Sized)) -> bool {
        self.get(key).is_some()
    }

    pub fn get_mut(&mut self, key: &(impl AsRef<str> + ?Sized)) -> Option<&mut Value> {
        self.get(key)?;
        self.members_mut().get_mut(key.as_ref())
    }

    pub fn insert(&mut self, key: String, value: Value) -> Option<Value> {
        self.members_mut().insert(key, value)
    }

    pub fn entry(&mut self, key: impl Into<String>) -> Entry<'_> {
        Entry { map: self, key: key.into() }
    }

    pub fn remove(&mut self, key: &(impl AsRef<str> + ?Sized)) -> Option<Value> {
        self.get(key)?;
        self.members_mut().remove(key.as_ref())
    }

    pub fn retain(&mut self, keep: impl FnMut(&String, &mut Value) -> bool) {
        if !self.is_empty() {
            self.members_mut().retain(keep);
        }
    }

    pub fn iter(&self) -> Iter<'_, String, Value> {
        self.members().iter()
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, String, Value> {
        if self.is_empty() { IterMut::Few([].iter_mut()) } else { self.members_mut().iter_mut() }
    }

    pub fn keys(&self) -> impl ExactSizeIterator<Item = &String> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl ExactSizeIterator<Item = &Value> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }
}

impl std::ops::Index<&str> for Map {
    type Output = Value;

    /// Panics if the member is absent.
    fn index(&self, key: &str) -> &Value {
        self.get(key).unwrap_or_else(|| panic!("the object has no member {key:?}"))
    }
}

impl Extend<(String, Value)> for Map {
    fn extend<I: IntoIterator<Item = (String, Value)>>(&mut self, members: I) {
        for (key, value) in members {
            self.insert(key, value);
        }
    }
}

impl FromIterator<(String, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(members: I) -> Self {
        let mut map = Map::new();
        map.extend(members);
        map
    }
}

impl IntoIterator for Map {
    type Item = (String, Value);
    type IntoIter = IntoIter<String, Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.into_members().into_iter()
    }
}

impl<'m> IntoIterator for &'m Map {
    type Item = (&'m String, &'m Value);
    type IntoIter = Iter<'m, String, Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'m> IntoIterator for &'m mut Map {
    type Item = (&'m String, &'m mut Value);
    type IntoIter = IterMut<'m, String, Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
