//! Managers that wrote in another version of the kind: their field paths are those of that version, so changes are
//! compared in it.

use std::collections::{BTreeMap, BTreeSet};

use super::ApplyError;
use super::apply::conflict_error;
use super::compare::compare;
use super::entries::{self, Entries, Entry, Identity};
use super::typed::Place;
use super::update::without_list;
use crate::json::Value;
use crate::schema::Schema;

/// Returns the versions other than `own` in which managers of both objects wrote.
pub(super) fn others(old: &Value, new: &Value, own: &str) -> BTreeSet<String> {
    let before = read(old);
    let known = before.by_identity();
    let foreign = read(new).0.into_iter().filter(|entry| entry.api_version != own);
    foreign.filter(|entry| find(&known, entry).is_some()).map(|entry| entry.api_version).collect()
}

/// A change converted to one version: the object before and after.
pub(super) struct Change<'a> {
    pub schema: &'a Schema,
    pub version: &'a str,
    pub old: &'a Value,
    pub new: &'a Value,
}

/// Restores the fields that the managers of a version had in `old`, without the changed ones. Returns the conflicts
/// with these managers, which fail an apply without force.
pub(super) fn yield_in(change: &Change<'_>, old: &Value, object: &mut Value) -> Option<ApplyError> {
    let changes = compare(Place::root(change.schema), &without_list(change.old), &without_list(change.new));
    let taken = changes.modified.clone().union(&changes.added);
    let before = read(old);
    let mut entries = read(object);
    let mut conflicts = Vec::new();
    let known = before.by_identity();
    for entry in entries.0.iter_mut().filter(|e| e.api_version == change.version) {
        let Some(was) = find(&known, entry) else { continue };
        let both = was.set.intersection(&taken);
        if !both.is_empty() {
            conflicts.push((entry.id.clone(), both));
        }
        let set = was.set.clone();
        entry.set = set.difference(&taken).difference(&changes.removed);
    }
    entries.0.retain(|entry| !entry.set.is_empty());
    entries::store(object, entries);
    conflicts.sort_by(|a, b| a.0.cmp(&b.0));
    (!conflicts.is_empty()).then(|| conflict_error(conflicts))
}

/// Removes the managers that wrote in the given versions.
pub(super) fn forget(object: &mut Value, versions: &BTreeSet<String>) {
    let mut entries = read(object);
    entries.0.retain(|entry| !versions.contains(&entry.api_version));
    entries::store(object, entries);
}

fn read(object: &Value) -> Entries {
    entries::list_of(object).and_then(|list| Entries::read(list).ok()).unwrap_or_default()
}

/// Finds the entry of the same manager in the same version.
fn find<'e>(entries: &BTreeMap<&Identity, &'e Entry>, of: &Entry) -> Option<&'e Entry> {
    entries.get(&of.id).copied().filter(|entry| entry.api_version == of.api_version)
}
