//! End state of a run, in a form that does not depend on times, revisions, uids and generated names.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::json::{Value, remove};
use api::meta;
use fake_api::{Change, Object, Store};

/// Returns one sorted line for each field of each object. `ignored`: `PLURAL` or `PLURAL:PATH`.
pub fn lines(store: &Store, ignored: &[String]) -> Vec<String> {
    let changes = store.changes_after(0);
    let plurals: BTreeSet<&String> = changes.iter().map(|change| &change.resource.plural).collect();
    let mut lines = Vec::new();
    for plural in plurals.into_iter().filter(|plural| *plural != "leases" && !ignored.contains(plural)) {
        for object in store.list(plural) {
            let mut value = object.value.clone();
            let paths = ignored.iter().filter_map(|entry| entry.strip_prefix(plural)?.strip_prefix(':'));
            paths.for_each(|path| drop(remove(&mut value, path)));
            let name = format!("{plural}/{}/{} ", meta::namespace(&value), object.name());
            let observed = &value["status"]["observedGeneration"];
            if !observed.is_null() && *observed != value["metadata"]["generation"] {
                lines.push(format!("{name}has an outdated status"));
            }
            drop_volatile_fields(&mut value);
            flatten(&name, &value, &mut lines);
        }
    }
    let names = stable_names(store, &changes);
    for line in &mut lines {
        for (volatile, stable) in &names {
            if line.contains(volatile) {
                *line = line.replace(volatile, stable);
            }
        }
    }
    lines.sort();
    lines
}

/// Returns the lines that only one of the states has.
pub fn differences(expected: &[String], found: &[String]) -> Vec<String> {
    let mut missing = expected.to_vec();
    let mut surplus = Vec::new();
    for line in found {
        match missing.iter().position(|other| other == line) {
            Some(position) => drop(missing.remove(position)),
            None => surplus.push(format!("+ {line}")),
        }
    }
    missing.iter().map(|line| format!("- {line}")).chain(surplus).collect()
}

/// Returns the replacements of uids, then those of generated names.
fn stable_names(store: &Store, changes: &[Arc<Change>]) -> Vec<(String, String)> {
    let mut uids = Vec::new();
    let mut names = Vec::new();
    for change in changes.iter().filter(|change| change.old.is_none()) {
        let object = change.latest();
        let plural = &change.resource.plural;
        let uid = |object: &Object| object.text("metadata.uid").to_owned();
        let current = store.get(plural, meta::namespace(&object.value), object.name());
        let state =
            if current.is_some_and(|current| uid(&current) == uid(object)) { "current" } else { "deleted" };
        let label = if object.name().starts_with("pvc-") { "pvc" } else { object.name() };
        uids.push((uid(object), format!("({state} {label})")));
        let prefix = object.text("metadata.generateName");
        if object.name().len() == prefix.len() + meta::NAME_SUFFIX_LEN && !prefix.is_empty() {
            names.push((object.name().to_owned(), format!("{prefix}*")));
        }
    }
    uids.into_iter().chain(names).collect()
}

fn drop_volatile_fields(value: &mut Value) {
    const VOLATILE: [&str; 5] =
        ["resourceVersion", "generation", "observedGeneration", "timeAdded", "creationTimestamp"];
    match value {
        Value::Object(members) => {
            // Null means absent, and only writes through the API add it.
            members.retain(|name, member| !member.is_null() && !VOLATILE.contains(&name.as_str()));
            for (name, member) in members {
                if name.ends_with("Time") || name.ends_with("Timestamp") {
                    *member = "(time)".into();
                }
                drop_volatile_fields(member);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(drop_volatile_fields),
        _ => {}
    }
}

/// Adds a line for each field, and for each item of a list: their order does not count.
fn flatten(path: &str, value: &Value, lines: &mut Vec<String>) {
    match value {
        Value::Object(members) => {
            members.iter().for_each(|(name, member)| flatten(&format!("{path}.{name}"), member, lines))
        }
        Value::Array(items) => lines.extend(items.iter().map(|item| format!("{path}[]={item}"))),
        _ => lines.push(format!("{path}={value}")),
    }
}
