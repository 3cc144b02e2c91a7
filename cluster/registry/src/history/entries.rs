//! Finds entries. Only their contents are encrypted: these functions read keys and fields.

use std::collections::HashSet;

use super::selection::CONTROLLERS;
use super::trim::MAX_ENTRIES;
use crate::history_key::{HistoryKey, PREFIX, prefix_for};
use crate::storage::{Object, Revision, View};

/// Fields of the entry of a deletion.
pub(super) const USER: &str = "user";
pub(super) const TIME: &str = "time";
pub(super) const UID: &str = "uid";
/// UIDs of the owners, separated by spaces.
pub(super) const OWNERS: &str = "owners";

/// A stored entry.
#[derive(Clone)]
pub struct Entry(pub Object);

impl Entry {
    pub fn key(&self) -> HistoryKey<'_> {
        HistoryKey::parse(&self.0.key).expect("checked by `below`")
    }

    /// Returns the revision of the recorded write. It stays when the entry is encrypted again.
    pub fn revision(&self) -> Revision {
        let Self(object) = self;
        object.create_revision
    }

    /// Returns the user and the time of a deletion.
    pub fn user_and_time(&self) -> (&str, &str) {
        (self.field(USER), self.field(TIME))
    }

    fn field(&self, name: &str) -> &str {
        self.0.index(name).unwrap_or_default()
    }

    fn is_cascade(&self) -> bool {
        self.key().verb == "delete" && self.field(USER) == CONTROLLERS
    }
}

/// Returns the entries below a prefix that match, the oldest first.
fn below(view: &View, prefix: &str, matches: impl Fn(&HistoryKey<'_>, Revision) -> bool) -> Vec<Entry> {
    let is_match = |object: &Object| {
        HistoryKey::parse(&object.key).is_some_and(|key| matches(&key, object.create_revision))
    };
    let mut entries: Vec<_> = view.range(prefix, None).filter(is_match).map(Entry).collect();
    entries.sort_by_key(Entry::revision);
    entries
}

/// Returns the entries whose keys match, the oldest first.
pub fn matching(view: &View, matches: impl Fn(&HistoryKey<'_>) -> bool) -> Vec<Entry> {
    below(view, PREFIX, |key, _| matches(key))
}

/// Returns the history of the object at a key, the newest entry first.
pub fn of_object(view: &View, object: &str) -> Vec<Entry> {
    let entries = below(view, &format!("{}/", prefix_for(object)), |key, _| key.object == object);
    entries.into_iter().rev().take(MAX_ENTRIES).collect()
}

/// Returns the last deletions of objects that do not exist, the newest first. Omits those that controllers have deleted,
/// and those whose namespace is gone.
pub fn deleted(view: &View, namespace: &str) -> Vec<Entry> {
    let exists = |namespace: &str| view.get(&format!("/core/namespaces/{namespace}")).is_some();
    let mut entries = matching(view, |key| {
        key.verb == "delete"
            && (namespace.is_empty() || key.namespace == namespace)
            && view.get(key.object).is_none()
            && (key.namespace.is_empty() || exists(key.namespace))
    });
    entries.reverse();
    let mut seen = HashSet::new();
    entries.retain(|entry| seen.insert(entry.key().object.to_owned()) && !entry.is_cascade());
    entries
}

/// Returns the deletions that followed from `deletion`: the contents of a namespace, the objects of a definition, and
/// dependants at any depth. Contents whose history was purged have the entry of the purge.
pub fn cascade(view: &View, deletion: &Entry) -> Vec<Entry> {
    let root = deletion.key();
    let later = of_object(view, root.object).into_iter().map(|entry| entry.revision());
    let next = later.filter(|revision| *revision > deletion.revision()).min().unwrap_or(Revision::MAX);
    let definition = root.name.split_once('.');
    let definition = definition
        .filter(|_| (root.group, root.resource) == ("apiextensions.k8s.io", "customresourcedefinitions"));
    let is_inside = |key: &HistoryKey<'_>| {
        (root.is_for_namespace() && key.namespace == root.name)
            || definition == Some((key.resource, key.group))
    };
    let candidates = below(view, PREFIX, |key, revision| {
        matches!(key.verb, "delete" | "purge") && revision > deletion.revision()
    });
    let mut uids = HashSet::from([deletion.field(UID)]);
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    // The deletion of an owner is recorded before those of its dependants.
    for entry in &candidates {
        let is_content = entry.revision() < next && is_inside(&entry.key());
        let is_dependant =
            entry.is_cascade() && entry.field(OWNERS).split_whitespace().any(|uid| uids.contains(uid));
        if (is_content || is_dependant) && seen.insert(entry.key().object) {
            uids.insert(entry.field(UID));
            found.push(entry.clone());
        }
    }
    found
}
