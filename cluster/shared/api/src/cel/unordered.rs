//! Unordered lists (`x-kubernetes-list-type: set` and `map`). Equality ignores the order of items; `+` merges them.

use std::collections::HashMap;
use std::sync::Arc;

use kube_cel::cel::objects::Key;

use super::values::{Val, to_json};

/// Key of the items in an unordered list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemKey {
    /// The item itself, in a list of type `set`.
    Value,
    /// Fields of `x-kubernetes-list-map-keys`, in a list of type `map`.
    Fields(Arc<[String]>),
}

impl ItemKey {
    fn of(&self, item: &Val) -> String {
        let text = |value: Option<&Val>| match value.map(to_json) {
            Some(Ok(json)) => json.to_string(),
            _ => String::new(),
        };
        match (self, item) {
            (Self::Fields(names), Val::Map(map)) => {
                let values = names.iter().map(|name| text(map.get(&Key::from(name.as_str()))));
                values.collect::<Vec<_>>().join(",")
            }
            _ => text(Some(item)),
        }
    }
}

/// The unordered lists among the values of an evaluation.
#[derive(Clone, Debug, Default)]
pub struct UnorderedLists(
    /// By address. The lists are kept, so that no other value gets their address.
    HashMap<usize, (Arc<Vec<Val>>, ItemKey)>,
);

impl UnorderedLists {
    pub fn insert(&mut self, list: Arc<Vec<Val>>, key: ItemKey) {
        self.0.insert(Arc::as_ptr(&list).addr(), (list, key));
    }

    fn key(&self, list: &Arc<Vec<Val>>) -> Option<&ItemKey> {
        self.0.get(&Arc::as_ptr(list).addr()).map(|(_, key)| key)
    }

    /// Returns whether two values are equal.
    pub(super) fn are_equal(&self, a: &Val, b: &Val) -> bool {
        if self.0.is_empty() {
            return a == b;
        }
        match (a, b) {
            (Val::List(a), Val::List(b)) if a.len() != b.len() => false,
            (Val::List(a), Val::List(b)) => match self.key(a).or_else(|| self.key(b)) {
                None => a.iter().zip(b.iter()).all(|(a, b)| self.are_equal(a, b)),
                Some(key) => {
                    let items: HashMap<String, &Val> = a.iter().map(|item| (key.of(item), item)).collect();
                    b.iter()
                        .all(|item| items.get(&key.of(item)).is_some_and(|same| self.are_equal(same, item)))
                }
            },
            (Val::Map(a), Val::Map(b)) => {
                a.map.len() == b.map.len()
                    && a.map.iter().all(|(key, a)| b.map.get(key).is_some_and(|b| self.are_equal(a, b)))
            }
            _ => a == b,
        }
    }

    /// Merges two lists if the first one is unordered: its items keep their positions, and those of the second list
    /// replace or follow them.
    pub(super) fn merge(&mut self, a: &Arc<Vec<Val>>, b: &[Val]) -> Option<Val> {
        let key = self.key(a)?.clone();
        let mut merged = Vec::clone(a);
        let mut positions: HashMap<String, usize> =
            a.iter().enumerate().map(|(position, item)| (key.of(item), position)).collect();
        for item in b {
            let position = *positions.entry(key.of(item)).or_insert(merged.len());
            match merged.get_mut(position) {
                Some(same) => *same = item.clone(),
                None => merged.push(item.clone()),
            }
        }
        let merged = Arc::new(merged);
        self.insert(merged.clone(), key);
        Some(Val::List(merged))
    }
}
