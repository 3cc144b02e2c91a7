//! Merging a configuration into an object without managedFields.

use super::merge::merge;
use super::schema_errors::schema_errors;
use super::typed::{Place, Shape};
use crate::json::{MOST_PROBLEMS, Value, brief};
use crate::schema::Schema;

pub(super) fn overlay(schema: &Schema, live: &Value, config: &Value) -> Result<Value, String> {
    let place = Place::root(schema);
    if let Some(problem) = schema_errors(place, config) {
        return Err(format!("failed to convert patch object to typed object: {problem}"));
    }
    let mut atomic = Vec::new();
    atomics(place, config, &mut String::new(), &mut atomic);
    if !atomic.is_empty() {
        let all = atomic.join(", ");
        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {all}"
        ));
    }
    Ok(merge(place, live, config))
}

fn add_atomic(is_leaf: bool, path: &str, found: &mut Vec<String>) {
    if is_leaf && found.len() < MOST_PROBLEMS {
        found.push(brief(path).into_owned());
    }
}

/// Finds the paths of atomic lists and maps in a value, up to [`MOST_PROBLEMS`].
fn atomics(place: Place<'_>, value: &Value, path: &mut String, found: &mut Vec<String>) {
    let end = path.len();
    let is_leaf = matches!(place.shape(value), Shape::Leaf);
    match value {
        Value::Object(map) => {
            add_atomic(is_leaf, path, found);
            for (name, value) in map {
                path.push_str(&format!(".{name}"));
                atomics(place.child(name), value, path, found);
                path.truncate(end);
            }
        }
        Value::Array(items) => {
            add_atomic(is_leaf, path, found);
            for (i, item) in items.iter().enumerate() {
                path.push_str(&format!("[{i}]"));
                atomics(place.item(), item, path, found);
                path.truncate(end);
            }
        }
        _ => {}
    }
}
