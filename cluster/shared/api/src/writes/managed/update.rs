//! Ownership of fields changed by creates, updates and patches.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jiff::Timestamp;

use super::Writer;
use super::compare::{Comparison, compare};
use super::entries::{self, Entries, Entry, Identity, MAX_UPDATE_MANAGERS};
use super::same_owners::{is_unaffected, keeps_owners};
use super::set::Set;
use super::typed::{Place, blank, reconcile};
use crate::json::Value;
use crate::schema::Schema;

/// Fields that identify or describe the object have no manager.
pub(super) static NEVER_OWNED: LazyLock<Set> = LazyLock::new(|| {
    Set::of_fields(&[
        &["apiVersion"],
        &["kind"],
        &["metadata"],
        &["metadata", "name"],
        &["metadata", "namespace"],
        &["metadata", "creationTimestamp"],
        &["metadata", "selfLink"],
        &["metadata", "uid"],
        &["metadata", "clusterName"],
        &["metadata", "generation"],
        &["metadata", "managedFields"],
        &["metadata", "resourceVersion"],
    ])
});

pub(super) fn update(schema: &Schema, old: Option<&Value>, new: &mut Value, writer: &Writer<'_>) {
    let given = entries::take_list(new);
    let place = Place::root(schema);
    let changes = match old {
        // The old managedFields count as removed, but have no owner.
        Some(old) => compare(place, old, new),
        None => compare(place, &empty_like(schema, new), new),
    };
    let id = Identity::new(writer.manager, false, writer.api_version, writer.subresource);
    let change = Change::new(id, changes, writer);
    // A subresource cannot change the list. If it is unchanged, it saves a copy of the stored one.
    let given = match given {
        Some(Value::Array(list))
            if writer.subresource.is_empty() || old.and_then(entries::list_of) == Some(&list) =>
        {
            Some(list)
        }
        _ => None,
    };
    // The schema of a custom resource can have changed, and with it the paths of its fields.
    let stored = old.and_then(entries::list_of).filter(|stored| {
        schema.builtin
            && new["metadata"].is_object()
            && given.as_ref().is_none_or(|given| !writer.subresource.is_empty() || given == *stored)
    });
    match stored {
        Some(stored) if keeps_owners(stored, &change.id, &change.taken, &change.released) => {
            let mut list = given.unwrap_or_else(|| stored.clone());
            change.update_time(&mut list, writer.now);
            new["metadata"]["managedFields"] = list.into();
        }
        Some(stored) if let Some((mut list, affected)) = change.split(stored) => {
            let mut affected = reconciled(place, affected);
            change.record(&mut affected, writer);
            list.extend(affected.write());
            entries::sort(&mut list);
            new["metadata"]["managedFields"] = list.into();
        }
        _ => {
            let mut entries = reconciled(place, given_or_stored(old, given.as_deref()));
            if !entries.is_empty() || old.is_none() {
                change.record(&mut entries, writer);
                entries.cap_updaters();
            }
            entries::store(new, entries);
        }
    }
    keep_times_of_no_change(old, new);
}

/// Returns the managedFields to start from. Requests to the main resource may set them; if the list is absent or
/// invalid, the stored one is used. `[]` and `[{}]` reset it.
fn given_or_stored(old: Option<&Value>, given: Option<&[Value]>) -> Entries {
    let stored = || {
        let list = old.and_then(entries::list_of);
        // An invalid stored list is discarded, as in Kubernetes.
        list.and_then(|list| Entries::read(list).ok()).unwrap_or_default()
    };
    match given {
        None => stored(),
        Some([]) => Entries::default(),
        Some([only]) if only.as_object().is_some_and(|entry| entry.is_empty()) => Entries::default(),
        Some(list) => match Entries::read(list) {
            Ok(entries) if !entries.is_empty() => entries,
            _ => stored(),
        },
    }
}

pub(super) fn reconciled(place: Place<'_>, mut entries: Entries) -> Entries {
    entries.0.iter_mut().for_each(|entry| reconcile(place, &mut entry.set));
    entries
}

/// Returns the empty object of a kind, as the base for comparing a new object.
pub(super) fn empty_like(schema: &Schema, object: &Value) -> Value {
    let mut empty = blank(schema);
    if let Some(map) = empty.as_object_mut() {
        for name in ["apiVersion", "kind"] {
            if let Some(value) = object.get(name) {
                map.insert(name.to_string(), value.clone());
            }
        }
    }
    empty
}

pub(super) fn without_list(object: &Value) -> Value {
    let mut copy = object.clone();
    entries::take_list(&mut copy);
    copy
}

/// Effect of an update on the ownership of fields.
pub(super) struct Change {
    id: Identity,
    /// Fields that belong to the writer alone afterwards.
    taken: Set,
    /// Fields that have no owner afterwards.
    released: Set,
}

impl Change {
    pub(super) fn new(id: Identity, changes: Comparison, writer: &Writer<'_>) -> Change {
        let Comparison { removed, modified, added } = changes.without(&Set::of_fields(writer.reset));
        // `union` clones its argument, and `added` is the larger set of a create.
        let written = added.union(&modified);
        let released = removed.union(&written.intersection(&NEVER_OWNED));
        let taken = written.difference(&NEVER_OWNED);
        Change { id, released: released.difference(&taken), taken }
    }

    /// Moves the ownership of changed fields to the writer.
    pub(super) fn record(self, entries: &mut Entries, writer: &Writer<'_>) {
        let Change { id, taken, released } = self;
        let changes = Comparison { removed: released, modified: taken, added: Set::default() };
        entries.yield_changes(None, &changes);
        if changes.modified.is_empty() {
            return;
        }
        let set = match entries.remove(&id) {
            Some(previous) => previous.set.union(&changes.modified),
            None => changes.modified,
        };
        entries.put(Entry {
            id,
            api_version: writer.api_version.to_string(),
            time: Some(format_time(writer.now)),
            set,
        });
    }

    /// Returns the entries that stay as they are, and parses only the others. The manager of a pod's spec has most of its fields,
    /// and no change of the status affects it. `None` if no entry stays, one is invalid, or some may have to be merged.
    fn split(&self, list: &[Value]) -> Option<(Vec<Value>, Entries)> {
        if list.len() >= MAX_UPDATE_MANAGERS {
            return None;
        }
        let (kept, affected): (Vec<Value>, Vec<Value>) = list
            .iter()
            .cloned()
            .partition(|entry| is_unaffected(entry, &self.id, &self.taken, &self.released));
        if kept.is_empty() { None } else { Some((kept, Entries::read(&affected).ok()?)) }
    }

    /// Has the result of [`Change::record`] for a list whose fields stay as they are.
    fn update_time(&self, list: &mut [Value], now: Timestamp) {
        let is_writer = |entry: &&mut Value| Identity::read(entry, 0).is_ok_and(|id| id == self.id);
        if !self.taken.is_empty()
            && let Some(entry) = list.iter_mut().find(is_writer)
        {
            entry["time"] = format_time(now).into();
        }
        entries::sort(list);
    }
}

/// Formats a time as `2024-01-01T00:00:00Z`.
pub(super) fn format_time(now: Timestamp) -> String {
    let seconds = Timestamp::from_second(now.as_second()).unwrap_or(now);
    format!("{seconds:.0}")
}

/// Keeps the stored managedFields if only their times differ, so that the write is a no-op.
pub(super) fn keep_times_of_no_change(old: Option<&Value>, new: &mut Value) {
    let Some(old) = old else {
        return;
    };
    if !same_but_managers(old, new) {
        return;
    }
    let (Some(before), Some(after)) = (entries::list_of(old), entries::list_of(new)) else {
        return;
    };
    if before.len() == after.len() && same_but_times(before, after) && before != after {
        let before = before.clone();
        new["metadata"]["managedFields"] = Value::Array(before);
    }
}

/// Returns whether two lists of equal length differ only in times.
fn same_but_times(before: &[Value], after: &[Value]) -> bool {
    let names = ["manager", "operation", "apiVersion", "subresource"];
    let id = |entry: &Value| names.map(|name| entry.get(name).and_then(Value::as_str).map(str::to_owned));
    let known: BTreeMap<_, _> = after.iter().map(|entry| (id(entry), entry.get("fieldsV1"))).collect();
    before.iter().all(|entry| known.get(&id(entry)) == Some(&entry.get("fieldsV1")))
}

fn same_but_managers(old: &Value, new: &Value) -> bool {
    let (Some(old), Some(new)) = (old.as_object(), new.as_object()) else {
        return false;
    };
    let metadata = |map: &crate::json::Map| {
        let metadata = map.get("metadata").and_then(Value::as_object);
        metadata.into_iter().flatten().filter(|(k, _)| *k != "managedFields").count()
    };
    let same_metadata = || {
        let a = old.get("metadata");
        let b = new.get("metadata");
        let (Some(a), Some(b)) = (a.and_then(Value::as_object), b.and_then(Value::as_object)) else {
            return false;
        };
        a.iter().all(|(k, v)| k == "managedFields" || b.get(k) == Some(v))
    };
    old.len() == new.len()
        && metadata(old) == metadata(new)
        && old.iter().all(|(k, v)| k == "metadata" || new.get(k) == Some(v))
        && same_metadata()
}
