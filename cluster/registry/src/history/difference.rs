//! The parts in which two versions of an object differ.

use api::json::{Map, Value};

/// Metadata that the server maintains.
const IGNORED_METADATA: [&str; 3] = ["generation", "managedFields", "resourceVersion"];

/// Returns the old and the new version with only the members that differ. Lists are compared as a whole. Returns `None`
/// if nothing differs but the status and the server's metadata.
pub(super) fn changed_parts(old: &Value, new: &Value) -> Option<[Map; 2]> {
    let parts = differing(old.as_object()?, new.as_object()?, Level::Object);
    parts.iter().any(|part| !part.is_empty()).then_some(parts)
}

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Object,
    Metadata,
    Deeper,
}

fn differing(old: &Map, new: &Map, level: Level) -> [Map; 2] {
    let [mut before, mut after] = [Map::new(), Map::new()];
    let is_ignored = |key: &str| match level {
        Level::Object => key == "status",
        Level::Metadata => IGNORED_METADATA.contains(&key),
        Level::Deeper => false,
    };
    let added = new.keys().filter(|key| !old.contains_key(*key));
    for key in old.keys().chain(added).filter(|key| !is_ignored(key)) {
        let (was, is) = match (old.get(key), new.get(key)) {
            (Some(Value::Object(was)), Some(Value::Object(is))) if was != is => {
                let is_metadata = level == Level::Object && key == "metadata";
                let [was, is] = differing(was, is, if is_metadata { Level::Metadata } else { Level::Deeper });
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
            assert_eq!(changed_parts(&old, &new).map(|parts| parts.map(Value::Object)), expected, "{new}");
        }
    }
}
