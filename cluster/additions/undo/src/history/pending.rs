//! The part of a cascade that the garbage collector has not deleted yet.

use std::collections::{BTreeMap, HashSet};

use api::json::{Value, items, text, texts};
use api::{User, meta};
use kinds::ResourceSet;

use super::deletion::owner_key;
use super::entries::{Entry, UID};
use super::selection::{has_history, is_derived};
use api::user::CONTROLLER_MANAGER;
use registry::admission::Admission;
use registry::storage::{Object, View};

/// Returns the number of objects with a history that the collector deletes next because of `root` and its `cascade`. Their own
/// dependants count after that. Reads all objects in the scope of the root, so callers must offload it.
pub fn pending(
    view: &View,
    resource_set: &ResourceSet,
    admission: &Admission,
    root: &Entry,
    cascade: &[Entry],
) -> usize {
    if root.key().is_for_namespace() {
        return 0;
    }
    let uids: HashSet<_> = cascade.iter().chain([root]).filter_map(|entry| entry.0.index(UID)).collect();
    let mut keys = Vec::new();
    for (prefix, (group, plural)) in prefixes(resource_set, root.key().namespace) {
        let is_pending = |object: Value| {
            let owners = items(&object, "metadata.ownerReferences");
            has_history(group, plural, &object)
                && !is_derived(group, plural, &object)
                && !meta::is_deleting(&object)
                && owners.iter().any(|owner| uids.contains(text(owner, "uid")))
                && !owners
                    .iter()
                    .any(|owner| keeps_dependant(view, resource_set, meta::namespace(&object), owner))
        };
        // The collector cannot delete an unreadable object.
        for object in view.range(&prefix, None).filter(|object| mentions(object, &uids)) {
            if object.parse_value().is_ok_and(is_pending) {
                keys.push(object.key.to_string());
            }
        }
    }
    crate::protection::count_unprotected(
        admission.handles(),
        view,
        &User::new(CONTROLLER_MANAGER, &[]),
        &keys,
    )
}

/// Returns the group and plural of the resources with a history by their key prefix in a namespace, or in the whole cluster.
fn prefixes<'r>(resource_set: &'r ResourceSet, namespace: &str) -> BTreeMap<String, (&'r str, &'r str)> {
    let mut prefixes = BTreeMap::new();
    for resource in resource_set.iter().filter(|resource| resource.namespaced || namespace.is_empty()) {
        let (group, plural) = (resource.storage.group.as_str(), resource.storage.plural.as_str());
        if has_history(group, plural, &Value::Null) {
            let prefix =
                if namespace.is_empty() { resource.key_prefix() } else { resource.key(namespace, "") };
            prefixes.insert(prefix, (group, plural));
        }
    }
    prefixes
}

/// Returns whether one of the UIDs is a string in the object's JSON, without parsing it.
fn mentions(object: &Object, uids: &HashSet<&str>) -> bool {
    let bytes = object.bytes().unwrap_or_default();
    let members = std::str::from_utf8(&bytes).unwrap_or_default().split(r#""uid""#).skip(1);
    members.filter_map(|rest| rest.split('"').nth(1)).any(|uid| uids.contains(uid))
}

/// Returns whether an owner is alive, orphans its dependants, or cannot be looked up.
fn keeps_dependant(view: &View, resource_set: &ResourceSet, namespace: &str, reference: &Value) -> bool {
    let Some(key) = owner_key(resource_set, namespace, reference) else { return true };
    let Some(owner) = view.get(&key) else { return false };
    let Ok(owner) = owner.parse_value() else { return true };
    let orphans = texts(&owner, "metadata.finalizers").any(|name| name == meta::ORPHAN);
    text(&owner, "metadata.uid") == text(reference, "uid") && (orphans || !meta::is_deleting(&owner))
}
