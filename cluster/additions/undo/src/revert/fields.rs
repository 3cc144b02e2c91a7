//! Takes a recorded change back.

use api::json::{Map, Value};

/// Changes the members that differ between `before` and `after` to those of `before`. Others keep their current values.
pub(super) fn revert(object: &mut Value, before: &Value, after: &Value) {
    let none = Map::new();
    let [before, after] = [before, after].map(|part| part.as_object().unwrap_or(&none));
    let members = api::json::ensure(object, "");
    for (key, added) in after.iter().filter(|(key, _)| !before.contains_key(*key)) {
        // Keeps what others have put into an added object since then.
        if let Some(current) = members.get_mut(key).filter(|current| current.is_object() && added.is_object())
        {
            revert(current, &Value::Null, added);
            if current.as_object().is_some_and(|rest| !rest.is_empty()) {
                continue;
            }
        }
        members.remove(key);
    }
    for (key, old) in before {
        match after.get(key).filter(|new| new.is_object() && old.is_object()) {
            Some(new) => revert(members.entry(key).or_insert(Value::Null), old, new),
            None => drop(members.insert(key.clone(), old.clone())),
        }
    }
}

/// Returns the parts of `current` that differ in `next`.
pub(super) fn overwritten(current: &Value, next: &Value) -> Value {
    let (Some(members), true) = (current.as_object(), next.is_object()) else { return current.clone() };
    let differing = members.iter().filter(|(key, value)| next.get(*key) != Some(value));
    differing.map(|(key, value)| (key.clone(), overwritten(value, &next[key.as_str()]))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn only_the_changed_members_go_back() {
        // Current object, before, after, result.
        let table = [
            [
                json!({"spec": {"image": "b", "replicas": 7}}),
                json!({"spec": {"image": "a"}}),
                json!({"spec": {"image": "b"}}),
                json!({"spec": {"image": "a", "replicas": 7}}),
            ],
            [json!({"a": {"x": 1}}), json!({}), json!({"a": {"x": 1}}), json!({})],
            [json!({"a": {"x": 1, "y": 2}}), json!({}), json!({"a": {"x": 1}}), json!({"a": {"y": 2}})],
            [json!({}), json!({"a": {"x": null}}), json!({}), json!({"a": {"x": null}})],
            [json!({"a": [1, 2]}), json!({"a": {"x": 1}}), json!({"a": [1, 2]}), json!({"a": {"x": 1}})],
        ];
        for [mut object, before, after, expected] in table {
            revert(&mut object, &before, &after);
            assert_eq!(object, expected);
        }
    }
}
