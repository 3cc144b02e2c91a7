//! Access to fields of JSON objects. Paths are dotted (`spec.replicas`) and contain only object members, no
//! indexes. Reading an absent path returns an empty value, not an error.

use std::borrow::Cow;

use crate::json::{Map, Value};

static NULL: Value = Value::Null;

/// Returns the value at `path`, or null.
///
/// Nearly all validation reads objects through this function, so it also enforces the request's time limit.
pub fn get<'a>(object: &'a Value, path: &str) -> &'a Value {
    base::deadline::check();
    let mut at = object;
    let mut rest = path;
    // `split` takes longer than the lookups.
    while let Value::Object(map) = at {
        let Some(dot) = rest.bytes().position(|byte| byte == b'.') else {
            return map.get(rest).unwrap_or(&NULL);
        };
        (at, rest) = (map.get(&rest[..dot]).unwrap_or(&NULL), &rest[dot + 1..]);
    }
    &NULL
}

/// Returns the string at `path`, or "".
pub fn text<'a>(object: &'a Value, path: &str) -> &'a str {
    get(object, path).as_str().unwrap_or_default()
}

/// Returns the integer at `path`.
pub fn int(object: &Value, path: &str) -> Option<i64> {
    get(object, path).as_i64()
}

/// Returns the boolean at `path`; false if absent.
pub fn flag(object: &Value, path: &str) -> bool {
    get(object, path).as_bool().unwrap_or_default()
}

/// Returns whether the value at `path` is present and not null.
pub fn has(object: &Value, path: &str) -> bool {
    !get(object, path).is_null()
}

/// Returns the list at `path`; empty if absent.
pub fn items<'a>(object: &'a Value, path: &str) -> &'a [Value] {
    get(object, path).as_array().map_or(&[], Vec::as_slice)
}

/// Returns the members of the object at `path`.
pub fn members<'a>(object: &'a Value, path: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    get(object, path).as_object().into_iter().flatten()
}

/// Returns the strings in the list at `path`.
pub fn texts<'a>(object: &'a Value, path: &str) -> impl Iterator<Item = &'a str> {
    items(object, path).iter().filter_map(Value::as_str)
}

/// Returns a mutable reference to the value at `path`, if present.
pub fn get_mut<'a>(object: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    let mut at = object;
    for part in path.split('.') {
        at = at.get_mut(part)?;
    }
    if at.is_null() { None } else { Some(at) }
}

/// Returns mutable references to the items of the list at `path`; none if absent.
pub fn items_mut<'a>(object: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> {
    let list = get_mut(object, path).and_then(Value::as_array_mut);
    list.into_iter().flatten()
}

/// Returns the object at `path`; it and its parents are created if absent. A value of another type on the path is
/// replaced: callers check types before.
pub fn ensure<'a>(object: &'a mut Value, path: &str) -> &'a mut Map {
    let mut at = object;
    for part in path.split('.').filter(|part| !part.is_empty()) {
        at = map_of(at).entry(part).or_insert_with(|| Map::new().into());
    }
    map_of(at)
}

fn map_of(value: &mut Value) -> &mut Map {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    match value {
        Value::Object(map) => map,
        _ => unreachable!("made an object above"),
    }
}

/// Sets the value at `path`; parents are created.
pub fn set(object: &mut Value, path: &str, value: impl Into<Value>) {
    let (parent, leaf) = split(path);
    ensure(object, parent).insert(leaf.to_owned(), value.into());
}

/// Sets the value at `path` if it is absent or null; parents are created.
pub fn set_default(object: &mut Value, path: &str, value: impl Into<Value>) {
    if !has(object, path) {
        set(object, path, value);
    }
}

/// Like [`set_default`], but also replaces an empty string.
pub fn set_text(object: &mut Value, path: &str, value: impl Into<Value>) {
    let at = get(object, path);
    if at.is_null() || at.as_str() == Some("") {
        set(object, path, value);
    }
}

/// Removes the value at `path`.
pub fn remove(object: &mut Value, path: &str) -> Option<Value> {
    let (parent, leaf) = split(path);
    let parent = match parent {
        "" => Some(object),
        parent => get_mut(object, parent),
    };
    parent?.as_object_mut()?.remove(leaf)
}

/// Copies the value at `path`; if absent in `from`, it is removed from `to`.
pub fn copy(from: &Value, to: &mut Value, path: &str) {
    match get(from, path) {
        Value::Null => {
            remove(to, path);
        }
        value if get(to, path) == value => {}
        value => set(to, path, value.clone()),
    }
}

/// Formats a value like Go's `%v`: `map[a:1 b:[x y]]`.
pub fn go_text(value: &Value) -> String {
    let join = |parts: Vec<String>| parts.join(" ");
    match value {
        Value::Null => "<nil>".into(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", join(items.iter().map(go_text).collect())),
        Value::Object(map) => {
            let mut members: Vec<(&String, &Value)> = map.iter().collect();
            members.sort_unstable_by_key(|(name, _)| *name);
            let members = members.into_iter().map(|(name, value)| format!("{name}:{}", go_text(value)));
            format!("map[{}]", join(members.collect()))
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// Returns whether two values of a built-in kind are equal for Kubernetes: null, absent and an empty list are the same.
/// Both must be pruned and have their defaults.
pub fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(x), Value::Object(y))
            if x.is_shared_with(y) || x.text().is_some_and(|own| Some(own) == y.text()) =>
        {
            true
        }
        (Value::Object(x), Value::Object(y)) => {
            x.iter().all(|(k, v)| same(v, y.get(k).unwrap_or(&NULL)))
                && y.iter().all(|(k, v)| x.contains_key(k) || is_empty(v))
        }
        (Value::Array(x), Value::Array(y)) => x.len() == y.len() && x.iter().zip(y).all(|(x, y)| same(x, y)),
        _ => a == b || (is_empty(a) && is_empty(b)),
    }
}

fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

/// Removes the object at `path` if it has no members.
pub fn remove_empty(object: &mut Value, path: &str) {
    if get(object, path).as_object().is_some_and(Map::is_empty) {
        remove(object, path);
    }
}

/// Returns the Go type of a decoded JSON value, like `%T`.
pub fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(n) if n.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

fn split(path: &str) -> (&str, &str) {
    // `rsplit_once` takes longer than a lookup.
    path.bytes().rposition(|byte| byte == b'.').map_or(("", path), |dot| (&path[..dot], &path[dot + 1..]))
}

/// Maximum errors reported per object (as in Kubernetes' strict decoding).
pub(crate) const MOST_PROBLEMS: usize = 100;

/// Truncates a path in an error message: a long name would be repeated for each field below it.
pub(crate) fn brief(path: &str) -> Cow<'_, str> {
    const MOST: usize = 1000;
    match path.len() <= MOST {
        true => path.into(),
        false => format!("{}...", &path[..path.floor_char_boundary(MOST)]).into(),
    }
}

/// Removes the fields that are `null`, at any depth. Go reads such a field as absent.
pub fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, value| !value.is_null());
            map.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::json;

    #[test]
    fn reads_and_writes_by_path() {
        let mut object = json!({"a": {"b": 1, "c": ["x"]}});
        assert_eq!(int(&object, "a.b"), Some(1));
        assert_eq!(texts(&object, "a.c").collect::<Vec<_>>(), ["x"]);
        assert_eq!(text(&object, "a.z.q"), "");
        set(&mut object, "d.e", true);
        set_default(&mut object, "d.e", false);
        assert!(flag(&object, "d.e"));
        assert_eq!(remove(&mut object, "a.b"), Some(json!(1)));
        copy(&json!({"a": {"n": 5}}), &mut object, "a.n");
        copy(&json!({}), &mut object, "d");
        assert_eq!(object, json!({"a": {"c": ["x"], "n": 5}}));
    }

    #[test]
    fn long_paths_are_truncated_between_characters() {
        assert_eq!(brief("spec.a"), "spec.a");
        assert_eq!(brief(&"\u{e9}".repeat(600)), format!("{}...", "\u{e9}".repeat(500)));
    }

    #[test]
    fn only_null_and_empty_lists_equal_absent_values() {
        assert!(same(&json!({"b": null}), &json!({"c": []})));
        assert!(!same(&json!({"a": {}}), &json!({})));
        assert!(!same(&json!({"a": ""}), &json!({})));
        assert!(!same(&json!({"a": false}), &json!({})));
        assert!(!same(&json!([1]), &json!([])));
    }
}
