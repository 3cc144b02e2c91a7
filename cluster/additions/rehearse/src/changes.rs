//! The record of all writes in the copy between two states of rest.

use std::collections::{BTreeMap, BTreeSet};

use api::json::{Value, members};
use registry::storage::{Event, Object, View};
use store::EventKind;

use crate::objects::{KeyParts, Name, is_present, parse, read, uid};
use crate::obstacle::Obstacle;
use crate::requests::Refusals;

/// Beginnings of the keys that change all the time.
const BACKGROUND: [&str; 3] = ["/trireme/", "/core/events/", "/coordination.k8s.io/leases/"];

/// One write.
pub struct Change {
    /// After a deletion, the last state.
    pub object: Object,
    pub is_deletion: bool,
}

/// A pod that did not start although the copy was at rest.
pub struct StuckPod {
    pub key: String,
    pub workload: Name,
    pub cause: String,
}

pub struct Changes {
    pub before: View,
    pub after: View,
    /// In their order.
    pub all: Vec<Change>,
    /// Indexes of `all` by key.
    by_key: BTreeMap<String, Vec<usize>>,
    /// By UID.
    pub stuck_pods: BTreeMap<String, StuckPod>,
    /// Workloads whose running pods could not start again, with the reason.
    pub unrestartable: BTreeSet<(Name, Obstacle)>,
    /// Writes that controllers kept trying while the copy was at rest.
    pub refused_to_controllers: Refusals,
    pub refused_to_command: Refusals,
    /// Secrets whose placeholders the command may have taken for their values.
    pub placeholders: BTreeSet<Name>,
}

/// An object before and after the changes. Each is null if it does not exist.
pub struct Versions<'a> {
    pub key: &'a str,
    pub old: Value,
    pub new: Value,
    /// Its last state, also if it exists neither before nor after.
    pub last: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    Created,
    Changed,
    Deleted,
}

impl Changes {
    pub fn new(before: View) -> Self {
        Self {
            after: before.clone(),
            before,
            all: Vec::new(),
            by_key: BTreeMap::new(),
            stuck_pods: BTreeMap::new(),
            unrestartable: BTreeSet::new(),
            refused_to_controllers: Refusals::new(),
            refused_to_command: Refusals::new(),
            placeholders: BTreeSet::new(),
        }
    }

    /// Records an event, and returns whether it counts as a change.
    pub fn add(&mut self, event: &Event) -> bool {
        let key = &*event.object.key;
        if BACKGROUND.iter().any(|start| key.starts_with(start)) {
            return false;
        }
        self.by_key.entry(key.to_owned()).or_default().push(self.all.len());
        self.all.push(Change { object: event.object.clone(), is_deletion: event.kind == EventKind::Delete });
        true
    }

    /// Lets the filter learn the names of the objects that messages can be about: those of the namespaces with writes or refusals.
    pub fn teach(&self, filter: &mut sharing::Filter) {
        let mut namespaces = BTreeSet::from([String::new()]);
        for object in self.written("/") {
            [&object.old, &object.last].into_iter().for_each(|version| filter.learn(version));
            namespaces.insert(api::meta::namespace(&object.last).to_owned());
        }
        for (target, refusal) in self.refused_to_command.iter().chain(&self.refused_to_controllers) {
            // An invalid object may have anything in the place of a name.
            if refusal.fields.is_empty()
                && let Some(created) = &refusal.created
            {
                filter.learn(created);
            }
            refusal.fields.iter().for_each(|field| filter.learn_name(field));
            namespaces.insert(target.namespace.clone());
        }
        for object in self.after.range("/", None).filter(|object| import::is_object_key(&object.key)) {
            let namespace = KeyParts::parse(&object.key).and_then(|key| key.namespace);
            if namespaces.contains(namespace.unwrap_or_default()) {
                filter.learn(&parse(&object));
            }
        }
    }

    /// Returns the written objects whose keys begin with a prefix.
    pub fn written<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = Versions<'a>> {
        let keys = self.by_key.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix));
        keys.map(|(key, indexes)| Versions {
            key,
            old: read(&self.before, key),
            new: read(&self.after, key),
            last: parse(&self.all[indexes[indexes.len() - 1]].object),
        })
    }

    /// Returns the states that were written at a key, in their order.
    pub fn states(&self, key: &str) -> impl Iterator<Item = Value> {
        self.by_key.get(key).into_iter().flatten().map(|index| parse(&self.all[*index].object))
    }
}

impl Versions<'_> {
    /// Returns whether the old object is gone, is being deleted, or is replaced by another one of its name.
    pub fn is_lost(&self) -> bool {
        !self.old.is_null()
            && (uid(&self.new) != uid(&self.old) || (is_present(&self.old) && !is_present(&self.new)))
    }

    /// Returns the lasting effect. Changes of the status and of annotations do not count.
    pub fn effect(&self) -> Option<Effect> {
        let fields = || {
            let names = [&self.old, &self.new]
                .into_iter()
                .flat_map(|object| object.as_object().into_iter().flatten());
            BTreeSet::from_iter(
                names.map(|(name, _)| name.as_str()).filter(|name| !["metadata", "status"].contains(name)),
            )
        };
        let differs = || {
            uid(&self.old) != uid(&self.new)
                || fields().into_iter().any(|name| self.old[name] != self.new[name])
                || members(&self.old, "metadata.labels").ne(members(&self.new, "metadata.labels"))
        };
        match (is_present(&self.old), is_present(&self.new)) {
            (false, true) => Some(Effect::Created),
            (true, false) => Some(Effect::Deleted),
            (true, true) => differs().then_some(Effect::Changed),
            (false, false) => None,
        }
    }
}
