//! Index of the watchers that match a change.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::event::WatchRequest;
use super::watcher::Watcher;
use crate::sabotage::{self, Sabotage};
use crate::state::Change;

/// Identifies a [`List`] in an [`Index`]; never reused.
pub(super) type ListId = u64;

/// Watchers with the same prefix and field, by ID: the same changes match all of them.
pub(super) type List = BTreeMap<u64, Arc<Watcher>>;

/// Watchers by prefix, and below that by the value of one field.
#[derive(Default)]
pub(super) struct Index {
    lists: HashMap<ListId, List>,
    next_list: ListId,
    by_prefix: HashMap<String, PrefixLists>,
    /// Number of prefixes per length: a change looks up each existing length once.
    lengths: BTreeMap<usize, usize>,
}

#[derive(Default)]
struct PrefixLists {
    all: Option<ListId>,
    by_field: HashMap<String, HashMap<String, ListId>>,
}

impl Index {
    pub(super) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// Returns a list, unless its last watcher has left.
    pub(super) fn list(&self, id: ListId) -> Option<&List> {
        self.lists.get(&id)
    }

    /// Returns all watchers.
    pub(super) fn into_watchers(self) -> impl Iterator<Item = Arc<Watcher>> {
        self.lists.into_values().flat_map(List::into_values)
    }

    pub(super) fn insert(&mut self, watcher: &Arc<Watcher>) {
        let request = &watcher.request;
        if !self.by_prefix.contains_key(&request.prefix) {
            *self.lengths.entry(request.prefix.len()).or_default() += 1;
        }
        let of_prefix = self.by_prefix.entry(request.prefix.clone()).or_default();
        let next_list = &mut self.next_list;
        let mut new_list = || {
            *next_list += 1;
            *next_list
        };
        let id = match &request.field {
            None => *of_prefix.all.get_or_insert_with(new_list),
            Some((name, value)) => {
                let values = of_prefix.by_field.entry(name.clone()).or_default();
                *values.entry(value.clone()).or_insert_with(&mut new_list)
            }
        };
        self.lists.entry(id).or_default().insert(watcher.id, watcher.clone());
    }

    /// Removes a watcher, in logarithmic time. Does nothing if it is not in the index.
    pub(super) fn remove(&mut self, watcher: &Watcher) {
        let request = &watcher.request;
        let Some(id) = self.list_of(request) else { return };
        let Some(list) = self.lists.get_mut(&id) else { return };
        list.remove(&watcher.id);
        if list.is_empty() {
            self.lists.remove(&id);
            self.remove_list(request);
        }
    }

    fn list_of(&self, request: &WatchRequest) -> Option<ListId> {
        let of_prefix = self.by_prefix.get(&request.prefix)?;
        match &request.field {
            None => of_prefix.all,
            Some((name, value)) => of_prefix.by_field.get(name)?.get(value).copied(),
        }
    }

    /// Removes the reference to the list of this request.
    fn remove_list(&mut self, request: &WatchRequest) {
        let Some(of_prefix) = self.by_prefix.get_mut(&request.prefix) else { return };
        match &request.field {
            None => of_prefix.all = None,
            Some((name, value)) => {
                if let Some(values) = of_prefix.by_field.get_mut(name) {
                    values.remove(value);
                    if values.is_empty() {
                        of_prefix.by_field.remove(name);
                    }
                }
            }
        }
        if of_prefix.all.is_none() && of_prefix.by_field.is_empty() {
            self.by_prefix.remove(&request.prefix);
            if let Some(count) = self.lengths.get_mut(&request.prefix.len()) {
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&request.prefix.len());
                }
            }
        }
    }

    /// Calls `found` for each list whose prefix and field match the change, once for each.
    pub(super) fn find(&self, change: &Change, mut found: impl FnMut(ListId)) {
        let key: &str = &change.object.key;
        for &length in self.lengths.keys() {
            if length > key.len() {
                break;
            }
            let Some(of_prefix) = key.get(..length).and_then(|p| self.by_prefix.get(p)) else { continue };
            of_prefix.all.into_iter().for_each(&mut found);
            for (name, values) in &of_prefix.by_field {
                let now = change.object.field(name);
                let before = change.previous.as_ref().and_then(|p| p.field(name));
                let mut find_value = |value: Option<&str>| {
                    value.and_then(|value| values.get(value)).copied().into_iter().for_each(&mut found);
                };
                find_value(now);
                if before != now && !sabotage::is(Sabotage::FieldWatchMissesLeavers) {
                    find_value(before);
                }
            }
        }
    }
}
