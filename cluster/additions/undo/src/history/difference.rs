//! The parts in which two versions of an object differ, and digests that differ in the same cases.

use api::json;
use api::json::{Map, Value, items, text};
use ring::digest::SHA256;

/// Metadata that the server maintains.
const IGNORED_METADATA: [&str; 3] = ["generation", "managedFields", "resourceVersion"];

/// Returns the old and the new version with only the members that differ. Lists are compared as a whole. Returns `None`
/// if nothing differs but the status and the server's metadata.
pub(super) fn changed_parts(old: &Value, new: &Value) -> Option<[Map; 2]> {
    let parts = differing(old.as_object()?, new.as_object()?, Level::Object);
    parts.iter().any(|part| !part.is_empty()).then_some(parts)
}

/// Returns the old field managers without those of the status, if the ownership of a field has changed.
pub(super) fn replaced_managers(old: &Value, new: &Value) -> Option<Vec<Value>> {
    let [old, new] = [old, new].map(|object| {
        let managers = items(object, "metadata.managedFields").iter();
        managers.filter(|manager| text(manager, "subresource") != "status").cloned().collect::<Vec<_>>()
    });
    let members = ["manager", "operation", "subresource", "fieldsV1"];
    let stays = |was: &Value| new.iter().any(|is| members.iter().all(|name| was[*name] == is[*name]));
    (old.len() != new.len() || !old.iter().all(stays)).then_some(old)
}

/// Returns a digest of the parts that [`changed_parts`] compares. Digests are stored, so the encoding must not change.
pub(super) fn digest(object: &Value) -> String {
    let mut bytes = Vec::new();
    write_sorted(&mut bytes, object, Level::Object);
    hex::encode(&ring::digest::digest(&SHA256, &bytes).as_ref()[..16])
}

fn write_sorted(out: &mut Vec<u8>, value: &Value, level: Level) {
    match value {
        Value::Object(members) => {
            out.push(b'{');
            for (key, member) in members.iter().filter(|(key, _)| !level.ignores(key)) {
                json::write_string(out, key);
                write_sorted(out, member, level.below(key));
            }
        }
        Value::Array(elements) => {
            out.push(b'[');
            elements.iter().for_each(|element| write_sorted(out, element, Level::Deeper));
        }
        scalar => json::write(out, scalar),
    }
    out.push(b';');
}

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Object,
    Metadata,
    Deeper,
}

impl Level {
    fn ignores(self, key: &str) -> bool {
        match self {
            Level::Object => key == "status",
            Level::Metadata => IGNORED_METADATA.contains(&key),
            Level::Deeper => false,
        }
    }

    fn below(self, key: &str) -> Self {
        if self == Level::Object && key == "metadata" { Level::Metadata } else { Level::Deeper }
    }
}

fn differing(old: &Map, new: &Map, level: Level) -> [Map; 2] {
    let [mut before, mut after] = [Map::new(), Map::new()];
    let added = new.keys().filter(|key| !old.contains_key(*key));
    for key in old.keys().chain(added).filter(|key| !level.ignores(key)) {
        let (was, is) = match (old.get(key), new.get(key)) {
            (Some(Value::Object(was)), Some(Value::Object(is))) if was != is => {
                let [was, is] = differing(was, is, level.below(key));
                if was.is_empty() && is.is_empty() {
                    continue;
                }
                (Some(Value::Object(was)), Some(Value::Object(is)))
            }
            (was, is) if was == is => continue,
            (was, is) => (was.cloned(), is.cloned()),
        };
        for (part, value) in [(&mut before, was), (&mut after, is)] {
            if let Some(value) = value {
                part.insert(key.clone(), value);
            }
        }
    }
    [before, after]
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn a_digest_is_the_same_in_every_release_and_order_of_keys() {
        let object = api::json::parse_lazily(br#"{"spec":{"b":[1],"a":"x"}}"#).unwrap();
        assert_eq!(digest(&object), "4de960ac8967b7e076179144862c7126");
    }

    #[test]
    fn only_changed_members_remain() {
        let table = [
            (json!({"a": 1, "status": {"x": 1}}), json!({"a": 1, "status": {"x": 2}}), None),
            (json!({"metadata": {"generation": 1}}), json!({"metadata": {"managedFields": [1]}}), None),
            (
                json!({"spec": {"a": 1, "b": [1, 2], "status": 1, "same": {"x": 1}}}),
                json!({"spec": {"c": null, "b": [1, 3], "status": 2, "same": {"x": 1}}}),
                Some([
                    json!({"spec": {"a": 1, "b": [1, 2], "status": 1}}),
                    json!({"spec": {"c": null, "b": [1, 3], "status": 2}}),
                ]),
            ),
            (
                json!({"metadata": {"name": "a", "generation": 1}}),
                json!({"metadata": {"name": "a", "generation": 2, "labels": {"x": "y"}}}),
                Some([json!({"metadata": {}}), json!({"metadata": {"labels": {"x": "y"}}})]),
            ),
        ];
        for (old, new, expected) in table {
            assert_eq!(digest(&old) == digest(&new), expected.is_none(), "{new}");
            assert_eq!(changed_parts(&old, &new).map(|parts| parts.map(Value::Object)), expected, "{new}");
        }
    }
}
