//! Identity and order of list items in strategic merge patches.

use std::collections::{HashMap, HashSet};

use base::deadline;

use super::PatchError;
use crate::json::{Map, Value, brief};

/// Field that contains the directive of an item or object: `delete`, `replace`, `merge`.
pub(super) const DIRECTIVE: &str = "$patch";

/// Identity of list items: their merge key, or their value.
pub(super) struct Items<'a> {
    pub merge_key: Option<&'a str>,
}

impl Items<'_> {
    /// Returns the item's identity; `None` for a map without the key.
    fn identity<'v>(&self, item: &'v Value) -> Option<&'v Value> {
        match self.merge_key {
            Some(key) => item.get(key),
            None => Some(item),
        }
    }

    /// Returns the index of the first item with each identity.
    fn places<'v>(&self, order: &'v [Value]) -> HashMap<Option<&'v Value>, usize> {
        let mut places = HashMap::with_capacity(order.len());
        for (at, item) in order.iter().enumerate() {
            deadline::check();
            places.entry(self.identity(item)).or_insert(at);
        }
        places
    }

    fn place(&self, places: &HashMap<Option<&Value>, usize>, item: &Value) -> Option<usize> {
        places.get(&self.identity(item)).copied()
    }

    pub(super) fn check_maps(&self, items: &[Value]) -> Result<(), PatchError> {
        if let Some(key) = self.merge_key {
            for item in items {
                key_of(item, key)?;
            }
        }
        Ok(())
    }

    /// Checks that the items of the patch are in the order list, in the same order; deletions are ignored.
    pub(super) fn check_order(&self, patch: &[Value], order: &[Value]) -> Result<(), PatchError> {
        if patch.is_empty() || order.is_empty() {
            return Ok(());
        }
        if self.merge_key.is_some() {
            self.check_maps(order)?;
        }
        let mut places = order.iter();
        for item in patch {
            if item.get(DIRECTIVE).is_some() {
                continue;
            }
            if let Some(key) = self.merge_key {
                key_of(item, key)?;
            }
            let wanted = self.identity(item);
            if !places.any(|place| self.identity(place) == wanted) {
                return Err(PatchError::Malformed(format!(
                    "The order in patch list:\n{}\n doesn't match $setElementOrder list:\n{}\n",
                    shown(&Value::Array(patch.to_vec())),
                    shown(&Value::Array(order.to_vec())),
                )));
            }
        }
        Ok(())
    }

    /// Sorts items by `order`; items that are not in it keep the server's order. Both sequences are merged by the
    /// server's order.
    pub(super) fn sort(
        &self,
        merged: Vec<Value>,
        order: &[Value],
        server_order: &[Value],
    ) -> Result<Vec<Value>, PatchError> {
        self.check_maps(&merged)?;
        let order = self.places(order);
        let server_order = self.places(server_order);
        let (mut ordered, mut server_only): (Vec<Value>, Vec<Value>) =
            merged.into_iter().partition(|item| self.place(&order, item).is_some());
        ordered.sort_by_cached_key(|item| self.place(&order, item).unwrap_or(usize::MAX));
        server_only.sort_by_cached_key(|item| self.place(&server_order, item).unwrap_or(usize::MAX));
        let mut sorted = Vec::with_capacity(ordered.len() + server_only.len());
        let mut left = server_only.into_iter().peekable();
        for right in ordered {
            let right_at = self.place(&server_order, &right);
            while let Some(item) = left.peek() {
                let left_at = self.place(&server_order, item);
                match (left_at, right_at) {
                    (Some(l), Some(r)) if l < r => sorted.extend(left.next()),
                    _ => break,
                }
            }
            sorted.push(right);
        }
        sorted.extend(left);
        Ok(sorted)
    }
}

pub(super) fn as_object(item: &Value) -> Result<&Map, PatchError> {
    item.as_object().ok_or_else(|| not_a_map(item))
}

pub(super) fn take_object(item: &mut Value) -> Result<Map, PatchError> {
    match item.take() {
        Value::Object(map) => Ok(map),
        other => Err(not_a_map(&other)),
    }
}

/// Formats a value for an error message, truncated if it is long.
pub(super) fn shown(value: &Value) -> String {
    brief(&value.to_string()).into_owned()
}

fn not_a_map(item: &Value) -> PatchError {
    PatchError::Malformed(format!("expected a map, but received {}", shown(item)))
}

pub(super) fn key_of<'v>(item: &'v Value, key: &str) -> Result<&'v Value, PatchError> {
    as_object(item)?.get(key).ok_or_else(|| {
        PatchError::Malformed(format!("map: {} does not contain declared merge key: {key}", shown(item)))
    })
}

/// Removes duplicate scalars; the first one remains.
pub(super) fn deduplicate(items: Vec<Value>) -> Vec<Value> {
    let mut seen = HashSet::with_capacity(items.len());
    items.into_iter().filter(|item| seen.insert(item.clone())).collect()
}
