//! Updates after which every field has the same owners, such as heartbeats and most changes of a status.
//!
//! They are recognized by looking up the changed fields in the FieldsV1 documents, which then need not be parsed into sets
//! and written again.

use super::entries::{Identity, MAX_UPDATE_MANAGERS};
use super::set::{Element, Set};
use crate::json::Value;

/// Returns whether the update leaves the fields of all entries of `list` as they are. `taken` are the fields that it
/// gives to `writer` alone, and `released` those that it takes from all managers.
pub(super) fn keeps_owners(list: &[Value], writer: &Identity, taken: &Set, released: &Set) -> bool {
    let mut has_taken = taken.is_empty();
    for (position, entry) in list.iter().enumerate() {
        let Ok(id) = Identity::read(entry, position) else { return false };
        let fields = &entry["fieldsV1"];
        if id == *writer && !has_taken && contains(fields, taken) {
            has_taken = true;
        } else if overlaps(fields, taken) {
            return false;
        }
        if is_leaf(fields) || overlaps(fields, released) {
            return false;
        }
    }
    has_taken && (1..=MAX_UPDATE_MANAGERS).contains(&list.len())
}

/// Returns whether such an update leaves an entry as it is, because another manager owns other fields with it.
pub(super) fn is_unaffected(entry: &Value, writer: &Identity, taken: &Set, released: &Set) -> bool {
    let fields = &entry["fieldsV1"];
    Identity::read(entry, 0).is_ok_and(|id| id != *writer)
        && !(is_leaf(fields) || overlaps(fields, taken) || overlaps(fields, released))
}

fn is_leaf(fields: &Value) -> bool {
    fields.as_object().is_none_or(|children| children.is_empty())
}

/// Returns the part of a FieldsV1 document below an element. Admission can store another spelling of the JSON in it.
fn child<'v>(fields: &'v Value, element: &Element) -> Option<&'v Value> {
    let found = fields.get(element.encode());
    if found.is_some() || matches!(element, Element::Field(_)) {
        return found;
    }
    let is_element = |key: &str| Element::decode(key).is_ok_and(|other| other.as_ref() == Some(element));
    fields.as_object()?.iter().find(|(key, _)| is_element(key)).map(|(_, below)| below)
}

/// Returns whether a FieldsV1 document has all paths of `set`.
fn contains(fields: &Value, set: &Set) -> bool {
    set.0.iter().all(|(element, node)| {
        child(fields, element).is_some_and(|below| {
            (!node.member || is_leaf(below) || below.get(".").is_some()) && contains(below, &node.children)
        })
    })
}

/// Returns whether a FieldsV1 document has a path of `set`, or a descendant of one.
fn overlaps(fields: &Value, set: &Set) -> bool {
    set.0.iter().any(|(element, node)| {
        child(fields, element).is_some_and(|below| node.member || overlaps(below, &node.children))
    })
}
