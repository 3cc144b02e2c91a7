//! Immutable view of all objects at one revision.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use crate::object::{Object, Revision};

/// Required freshness of a [`View`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Includes every write acknowledged by any member before the call.
    Linearizable,
    /// State applied by this member; never goes backwards on one member.
    Local,
}

/// The whole store at one revision. Taking a view is O(1); holding one does not block writes.
#[derive(Debug, Clone)]
pub struct View {
    pub(crate) revision: Revision,
    pub(crate) objects: OrdMap<Arc<str>, Arc<Object>>,
}

impl View {
    /// Returns the revision of this view.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the object at a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Arc<Object>> {
        self.objects.get(key).cloned()
    }

    /// Returns the objects whose key starts with `prefix`, in key order; with `start_after`, only those after that
    /// key (which need not exist any more).
    pub fn range<'a>(
        &'a self,
        prefix: &'a str,
        start_after: Option<&'a str>,
    ) -> impl Iterator<Item = Arc<Object>> + 'a {
        self.objects
            .range::<_, str>((lower_bound(prefix, start_after), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(prefix))
            .map(|(_, object)| object.clone())
    }

    /// Returns the number of objects whose key starts with `prefix`.
    #[must_use]
    pub fn count(&self, prefix: &str) -> usize {
        if prefix.is_empty() { self.objects.len() } else { self.count_from(prefix, Bound::Included(prefix)) }
    }

    /// Returns the number of objects that [`View::range`] returns after `start_after`.
    #[must_use]
    pub fn count_after(&self, prefix: &str, start_after: &str) -> usize {
        self.count_from(prefix, lower_bound(prefix, Some(start_after)))
    }

    /// Counts entries of the map without reading their keys.
    fn count_from(&self, prefix: &str, from: Bound<&str>) -> usize {
        let end = end_of_prefix(prefix);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.objects.range::<_, str>((from, to)).count()
    }
}

/// Lower bound of the keys that have `prefix` and come after `start_after`.
fn lower_bound<'a>(prefix: &'a str, start_after: Option<&'a str>) -> Bound<&'a str> {
    match start_after {
        Some(key) if key >= prefix => Bound::Excluded(key),
        _ => Bound::Included(prefix),
    }
}

/// Returns the smallest string that is greater than all strings with this prefix; `None` if there is none.
fn end_of_prefix(prefix: &str) -> Option<String> {
    let mut chars: Vec<char> = prefix.chars().collect();
    while let Some(last) = chars.pop() {
        // Strings are ordered by their characters, which have a gap before U+E000 (the surrogates).
        let next = (u32::from(last) + 1..=u32::from(char::MAX)).find_map(char::from_u32);
        if let Some(next) = next {
            chars.push(next);
            return Some(chars.into_iter().collect());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::object::{Head, Pairs};

    #[test]
    fn the_end_of_a_prefix_is_the_next_string_without_it() {
        let table = [
            ("/pods/", Some("/pods0")),
            ("", None),
            ("a\u{10ffff}", Some("b")),
            ("\u{10ffff}", None),
            ("a\u{d7ff}", Some("a\u{e000}")),
        ];
        for (prefix, expected) in table {
            assert_eq!(end_of_prefix(prefix).as_deref(), expected, "{prefix:?}");
        }
    }

    #[test]
    fn count_equals_the_length_of_the_range() {
        let keys = ["/a", "/b/", "/b/1", "/b/2", "/b/2/x", "/b/3", "/b0", "/c"];
        let object = |key: &str| {
            let head = Head { key: Arc::from(key), revision: 1, create_revision: 1, expires_ms: None };
            let pairs = Pairs::default();
            Object { head, value: Bytes::new().into(), labels: pairs.clone(), fields: pairs, splice: None }
        };
        let objects = keys.iter().map(|key| (Arc::from(*key), Arc::new(object(key)))).collect();
        let view = View { revision: 1, objects };
        for prefix in ["", "/", "/b", "/b/", "/b/2", "/c", "/d"] {
            assert_eq!(view.count(prefix), view.range(prefix, None).count(), "{prefix}");
            for after in keys.iter().chain(&["", "/b/0", "/b/9", "/z"]) {
                let range = view.range(prefix, Some(after)).count();
                assert_eq!(view.count_after(prefix, after), range, "{prefix} {after}");
            }
        }
    }
}
