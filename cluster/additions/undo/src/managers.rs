//! The field managers with which undo writes, and the return of fields to their earlier managers.
//!
//! The history records the field manager of a request as its `client`.

use api::json::{Value, ensure, items, json, text};

/// Changes existing objects, and deletes the pods of a swap.
pub(crate) const UNDO: &str = api::well_known::UNDO_MANAGER;
/// Creates objects, with the old UID as a suffix. An object that still has this manager is unfinished.
pub const RESTORE: &str = api::well_known::RESTORE_MANAGER;
/// Deletes claims for a swap of volumes.
pub(crate) const SWAP: &str = "trireme-swap";
/// Deletes the objects of a failed restore.
pub const ROLLBACK: &str = "trireme-rollback";

/// Returns the manager that creates the successor of the object with this UID.
pub(crate) fn restoring(uid: &str) -> String {
    format!("{RESTORE}-{uid}")
}

pub(crate) fn has_manager(object: &Value, name: &str) -> bool {
    items(object, "metadata.managedFields").iter().any(|entry| text(entry, "manager") == name)
}

/// Returns whether a restore has created the object, and has not ended.
pub(crate) fn is_being_restored(object: &Value) -> bool {
    items(object, "metadata.managedFields")
        .iter()
        .any(|entry| text(entry, "manager").starts_with(&restoring("")))
}

/// Returns the managers of a deleted object, so that its next server-side apply has no conflicts.
pub(crate) fn of_deleted(old: &Value) -> Value {
    let is_kept = |entry: &&Value| {
        text(entry, "subresource") != "status" && !text(entry, "manager").starts_with(RESTORE)
    };
    as_field(items(old, "metadata.managedFields").iter().filter(is_kept).cloned().collect())
}

/// Returns the managers of an object after each field of [`UNDO`] has gone to those that had it in `earlier`.
pub(crate) fn returned(object: &Value, earlier: &[Value]) -> Value {
    let is_undo = |entry: &Value| text(entry, "manager") == UNDO;
    let (taken, mut managers): (Vec<_>, Vec<_>) =
        items(object, "metadata.managedFields").iter().cloned().partition(is_undo);
    for old in earlier.iter().filter(|entry| !is_undo(entry)) {
        for fields in taken.iter().filter_map(|taken| intersection(&taken["fieldsV1"], &old["fieldsV1"])) {
            match managers.iter_mut().find(|entry| is_same_manager(entry, old)) {
                Some(entry) => unite(&mut entry["fieldsV1"], &fields),
                None => {
                    let mut entry = old.clone();
                    entry["fieldsV1"] = fields;
                    managers.push(entry);
                }
            }
        }
    }
    // Without any manager, the next apply would conflict with `before-first-apply`.
    as_field(if managers.is_empty() { earlier.to_vec() } else { managers })
}

fn is_same_manager(a: &Value, b: &Value) -> bool {
    ["manager", "operation", "subresource"].iter().all(|name| text(a, name) == text(b, name))
        && (text(a, "operation") == "Apply" || a["apiVersion"] == b["apiVersion"])
}

/// An empty list would leave the managers unchanged. One empty entry removes all.
fn as_field(managers: Vec<Value>) -> Value {
    if managers.is_empty() { json!([{}]) } else { Value::Array(managers) }
}

/// Returns the children of a node of a field set. The node itself is a member if it is empty or has the child `.`.
fn children(node: &Value) -> impl Iterator<Item = (&String, &Value)> {
    node.as_object().into_iter().flatten().filter(|(key, _)| *key != ".")
}

fn is_member(node: &Value) -> bool {
    node.as_object().is_some_and(|node| node.is_empty() || node.contains_key("."))
}

fn intersection(a: &Value, b: &Value) -> Option<Value> {
    let mut common: Value =
        children(a).filter_map(|(key, a)| Some((key.clone(), intersection(a, b.get(key)?)?))).collect();
    let is_shared = is_member(a) && is_member(b);
    let has_children = children(&common).next().is_some();
    if is_shared && has_children {
        common["."] = json!({});
    }
    (is_shared || has_children).then_some(common)
}

fn unite(node: &mut Value, other: &Value) {
    let stays_member = is_member(node) || is_member(other);
    let members = ensure(node, "");
    for (key, child) in children(other) {
        unite(members.entry(key).or_insert(Value::Null), child);
    }
    if stays_member && !members.is_empty() {
        members.insert(".".to_owned(), json!({}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_go_back_to_their_earlier_managers() {
        let entry = |name: &str, data: Value| json!({ "manager": name, "fieldsV1": { "f:data": data } });
        let earlier = [
            entry("helm", json!({ ".": {}, "f:a": {}, "f:b": {} })),
            entry("gone", json!({ "f:c": {}, "f:d": {} })),
        ];
        let now = [
            entry("helm", json!({})),
            entry("other", json!({ "f:d": {} })),
            entry(UNDO, json!({ "f:b": {}, "f:c": {}, "f:e": {} })),
        ];
        let expected = [
            entry("helm", json!({ ".": {}, "f:b": {} })),
            now[1].clone(),
            entry("gone", json!({ "f:c": {} })),
        ];
        assert_eq!(returned(&json!({ "metadata": { "managedFields": now } }), &earlier), json!(expected));
    }
}
