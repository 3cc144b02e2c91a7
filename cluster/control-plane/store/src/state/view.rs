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
    pub(crate) clock_ms: u64,
    pub(crate) objects: OrdMap<Arc<str>, Arc<Object>>,
}

impl View {
    /// Returns the revision of this view.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the time of the log when the view was taken, in milliseconds. Objects expire by it.
    #[must_use]
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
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
        self.entries(prefix, lower_bound(prefix, start_after)).cloned()
    }

    /// Returns the number of objects whose key starts with `prefix`.
    #[must_use]
    pub fn count(&self, prefix: &str) -> usize {
        if prefix.is_empty() {
            self.objects.len()
        } else {
            self.entries(prefix, Bound::Included(prefix)).count()
        }
    }

    /// Returns the number of objects that [`View::range`] returns after `start_after`.
    #[must_use]
    pub fn count_after(&self, prefix: &str, start_after: &str) -> usize {
        self.entries(prefix, lower_bound(prefix, Some(start_after))).count()
    }

    /// Returns the objects from a key to the end of a prefix, without reading their keys: each would be a cache miss.
    fn entries(&self, prefix: &str, from: Bound<&str>) -> impl Iterator<Item = &Arc<Object>> + use<'_> {
        let end = end_of_prefix(prefix);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.objects.range::<_, str>((from, to)).map(|(_, object)| object)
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
    use super::*;
    use crate::object::{Head, Pairs};

    fn view_of<'a>(keys: impl IntoIterator<Item = &'a str>) -> View {
        let object = |key: &str| {
            let head = Head { key: Arc::from(key), revision: 1, create_revision: 1, expires_ms: None };
            let pairs = Pairs::default();
            Object { head, value: b"".as_slice().into(), labels: pairs.clone(), fields: pairs, splice: None }
        };
        View {
            clock_ms: 0,
            revision: 1,
            objects: keys.into_iter().map(|key| (Arc::from(key), Arc::new(object(key)))).collect(),
        }
    }

    /// Empty and short ranges begin and end at every position of the tree's nodes, also after deletions.
    #[test]
    fn ranges_of_a_deep_tree_end_with_their_prefix() {
        let mut keys: Vec<String> = (0..6000).map(|n| format!("/{:04}/{}", n / 3 * 2, n % 3)).collect();
        let mut view = view_of(keys.iter().map(String::as_str));
        for keep_one_in in [1, 2, 7] {
            let mut position = 0;
            keys.retain(|key| {
                position += 1;
                position % keep_one_in == 0 || view.objects.remove(key.as_str()).is_none()
            });
            for prefix in (0..4001).map(|n| format!("/{n:04}/")).chain((0..41).map(|n| format!("/{n:02}"))) {
                for after in ["", &format!("{prefix}0"), &format!("{prefix}9"), "/2000/1"] {
                    let first = keys.partition_point(|key| *key < prefix || key.as_str() <= after);
                    let expected = keys[first..].iter().take_while(|key| key.starts_with(&prefix)).cloned();
                    let found = view.range(&prefix, Some(after)).map(|object| object.key.to_string());
                    assert!(found.eq(expected), "{prefix} after {after:?}, {} keys", keys.len());
                }
            }
        }
    }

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
    fn ranges_and_counts_have_the_keys_with_the_prefix() {
        let keys = ["/a", "/b/", "/b/1", "/b/2", "/b/2/x", "/b/3", "/b0", "/c"];
        let view = view_of(keys);
        for prefix in ["", "/", "/b", "/b/", "/b/2", "/c", "/d"] {
            assert_eq!(view.count(prefix), view.range(prefix, None).count(), "{prefix}");
            for after in keys.iter().chain(&["", "/b/0", "/b/9", "/z"]) {
                let expected: Vec<_> =
                    keys.into_iter().filter(|key| key.starts_with(prefix) && key > after).collect();
                let range: Vec<_> =
                    view.range(prefix, Some(after)).map(|object| object.key.to_string()).collect();
                assert_eq!(range, expected, "{prefix} {after}");
                assert_eq!(view.count_after(prefix, after), expected.len(), "{prefix} {after}");
            }
        }
    }
}
