//! Chooses the values of which a new one may be kept as a delta. That changes only the memory of this member: the bytes that
//! readers, snapshots and checksums get, and the sizes that count against limits, are the same for every choice.

use std::iter::once_with;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::root::Objects;
use crate::object::Object;

/// Tries the previous version, and then the neighbours by key: the names of a workload's objects have a common prefix.
pub(super) fn share_value(objects: &Objects, object: &Object, previous: Option<&Arc<Object>>) {
    let key: &str = &object.key;
    let before = once_with(|| objects.range::<_, str>((Unbounded, Excluded(key))).next_back());
    let after = once_with(|| objects.range::<_, str>((Excluded(key), Unbounded)).next());
    let neighbours = before.chain(after).flatten().map(|(_, other)| other);
    // The time of a write must not depend on the content of other resources and namespaces.
    let siblings = neighbours.filter(|other| parent(key).is_some_and(|own| parent(&other.key) == Some(own)));
    object.value.share_with(previous.into_iter().chain(siblings).map(|other| &other.value));
}

fn parent(key: &str) -> Option<&str> {
    key.rsplit_once('/').map(|(parent, _)| parent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Head, Pairs};

    #[test]
    fn values_share_memory_with_versions_and_neighbours_in_their_namespace() {
        let mut objects = Objects::new();
        let writes = [("/a/m", false), ("/a/z", true), ("/a/b", true), ("/b/a", false), ("/b/a", true)];
        for (number, (key, is_delta)) in writes.into_iter().enumerate() {
            let text = format!("{number}{}", "x".repeat(1000));
            let object = Arc::new(Object {
                head: Head { key: key.into(), revision: 1, create_revision: 1, expires_ms: None },
                value: text.as_bytes().into(),
                labels: Pairs::default(),
                fields: Pairs::default(),
                splice: None,
            });
            let previous = objects.insert(object.key.clone(), object.clone());
            share_value(&objects, &object, previous.as_ref());
            assert_eq!(object.value.compact_bytes().whole().is_none(), is_delta, "{number}");
            assert_eq!(object.value.is_evictable(), !is_delta);
            assert_eq!(object.value.bytes(), text);
            object.value.with_bytes(|bytes| assert_eq!(bytes, text.as_bytes()));
            let mut appended = Vec::new();
            assert!(object.value.append_from_memory(&mut appended));
            assert_eq!(appended, text.as_bytes());
        }
    }
}
