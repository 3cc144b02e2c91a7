//! Objects, and all changes that led to them.

use std::any::Any;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use api::json::{Value, items, set, text};
use api::{Resource, meta};
use kinds::ResourceSet;
use parking_lot::{Mutex, ReentrantMutex, ReentrantMutexGuard};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

static BUILTIN: LazyLock<ResourceSet> = LazyLock::new(ResourceSet::builtin);

/// Origin of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    User,
    /// A node, the scheduler or a storage driver.
    Model,
    /// The controllers of this server.
    Controllers(usize),
}

/// One version of an object.
pub struct Object {
    pub value: Value,
    json: OnceLock<String>,
    typed: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl Object {
    pub fn name(&self) -> &str {
        meta::name(&self.value)
    }

    /// Returns the string at `path`, or "".
    pub fn text(&self, path: &str) -> &str {
        text(&self.value, path)
    }

    pub fn json(&self) -> &str {
        self.json.get_or_init(|| self.value.to_string())
    }

    /// Returns the decoded object. Panics if it has another type.
    pub fn typed<K: DeserializeOwned + Send + Sync + 'static>(&self) -> Arc<K> {
        let decode = || -> Arc<dyn Any + Send + Sync> {
            Arc::new(serde_json::from_str::<K>(self.json()).expect("a valid object"))
        };
        self.typed.get_or_init(decode).clone().downcast().expect("one type for each object")
    }
}

/// Returns the status of an object's condition, or "".
pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a str {
    let found = items(object, "status.conditions").iter().find(|condition| condition["type"] == kind);
    found.map_or("", |condition| text(condition, "status"))
}

/// Creation, update or removal of one object.
pub struct Change {
    pub revision: u64,
    pub at: Duration,
    pub author: Author,
    pub resource: Arc<Resource>,
    pub old: Option<Arc<Object>>,
    pub new: Option<Arc<Object>>,
}

impl Change {
    /// Returns the new object or, if it was removed, the old one.
    pub fn latest(&self) -> &Arc<Object> {
        self.new.as_ref().or(self.old.as_ref()).expect("a change has an object")
    }

    /// Returns whether this change removes the object, or begins its deletion.
    pub fn is_deletion(&self) -> bool {
        self.old.as_ref().is_some_and(|old| !meta::is_deleting(&old.value))
            && self.new.as_ref().is_none_or(|new| meta::is_deleting(&new.value))
    }
}

/// Object, or collection if `name` is empty.
#[derive(Clone)]
pub struct Target {
    pub resource: Arc<Resource>,
    pub namespace: String,
    pub name: String,
    pub subresource: Option<String>,
}

/// Objects and changes of one resource.
#[derive(Default)]
struct Collection {
    /// By namespace and name.
    objects: BTreeMap<(String, String), Arc<Object>>,
    changes: Vec<Arc<Change>>,
    changed: watch::Sender<()>,
}

struct State {
    resource_set: ResourceSet,
    /// By plural.
    collections: BTreeMap<String, Collection>,
    log: Vec<Arc<Change>>,
}

/// Properties in which the API of a simulation differs from that of a test.
pub struct Settings {
    /// Toleration of pods that set none for unreachable nodes, in seconds.
    pub default_toleration_s: u64,
    /// If false, writes of Events succeed at once and have no effect.
    pub stores_events: bool,
    /// Returns the time of a change, for [`Change::at`].
    pub clock: fn() -> Duration,
    /// Returns the random bits of the name that is generated at a revision.
    pub random: fn(u64) -> u64,
}

impl Default for Settings {
    fn default() -> Settings {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Settings {
            default_toleration_s: 300,
            stores_events: true,
            clock: || START.elapsed(),
            random: |revision| RandomState::new().hash_one(revision),
        }
    }
}

pub struct Store {
    state: Mutex<State>,
    writing: ReentrantMutex<()>,
    pub(crate) settings: Settings,
}

impl Store {
    pub fn new(settings: Settings) -> Arc<Store> {
        let state = State { resource_set: BUILTIN.clone(), collections: BTreeMap::new(), log: Vec::new() };
        Arc::new(Store { state: Mutex::new(state), writing: ReentrantMutex::new(()), settings })
    }

    /// Keeps other threads from writing. A write holds this lock from reading an object until it has stored the new version.
    pub(crate) fn lock_writes(&self) -> ReentrantMutexGuard<'_, ()> {
        self.writing.lock()
    }

    /// Serves the resources of a CustomResourceDefinition, without storing the definition.
    pub fn define(&self, definition: &Value) {
        let mut state = self.state.lock();
        state.resource_set = state.resource_set.with_crd(definition);
    }

    /// Calls `read` with the served resources.
    pub fn with_registry<T>(&self, read: impl FnOnce(&ResourceSet) -> T) -> T {
        read(&self.state.lock().resource_set)
    }

    /// Returns the target of an object. Panics if there is no such resource.
    pub fn target(&self, plural: &str, namespace: &str, name: &str) -> Target {
        let resource =
            self.with_registry(|all| all.iter().find(|resource| resource.plural == plural).cloned());
        let resource = resource.unwrap_or_else(|| panic!("unknown resource {plural}"));
        let namespace = if resource.namespaced { namespace.to_owned() } else { String::new() };
        Target { resource, namespace, name: name.to_owned(), subresource: None }
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> u64 {
        self.state.lock().log.len() as u64
    }

    /// Returns the revision of the last change of a resource.
    pub fn revision_of(&self, plural: &str) -> u64 {
        let state = self.state.lock();
        state.collections.get(plural).and_then(|all| all.changes.last()).map_or(0, |last| last.revision)
    }

    pub fn get(&self, plural: &str, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let key = (namespace.to_owned(), name.to_owned());
        self.state.lock().collections.get(plural)?.objects.get(&key).cloned()
    }

    /// Returns the objects of a resource, ordered by namespace and name.
    pub fn list(&self, plural: &str) -> Vec<Arc<Object>> {
        self.list_at(plural, u64::MAX)
    }

    /// Returns the objects that a resource had at `revision`.
    pub fn list_at(&self, plural: &str, revision: u64) -> Vec<Arc<Object>> {
        let state = self.state.lock();
        let Some(collection) = state.collections.get(plural) else { return Vec::new() };
        if collection.changes.last().is_none_or(|last| last.revision <= revision) {
            return collection.objects.values().cloned().collect();
        }
        let mut objects = BTreeMap::new();
        for change in collection.changes.iter().take_while(|change| change.revision <= revision) {
            let object = change.latest();
            objects.insert((meta::namespace(&object.value), object.name()), change.new.as_ref());
        }
        objects.into_values().flatten().cloned().collect()
    }

    /// Returns all changes after `revision`.
    pub fn changes_after(&self, revision: u64) -> Vec<Arc<Change>> {
        self.state.lock().log[revision as usize..].to_vec()
    }

    /// Returns the first change of a resource after `revision`.
    pub fn next_change(&self, plural: &str, revision: u64) -> Option<Arc<Change>> {
        let state = self.state.lock();
        let changes = &state.collections.get(plural)?.changes;
        changes.get(changes.partition_point(|change| change.revision <= revision)).cloned()
    }

    /// Returns a receiver that is notified of later changes of a resource.
    pub fn subscribe(&self, plural: &str) -> watch::Receiver<()> {
        self.state.lock().collections.entry(plural.to_owned()).or_default().changed.subscribe()
    }

    /// Stores an object without any check.
    pub fn put(&self, author: Author, resource: &Arc<Resource>, mut value: Value) -> Arc<Object> {
        let _writing = self.lock_writes();
        set(&mut value, "metadata.resourceVersion", (self.revision() + 1).to_string());
        let object = Arc::new(Object { value, json: OnceLock::new(), typed: OnceLock::new() });
        self.commit(author, resource, &object, true);
        object
    }

    /// Removes an object without any check.
    pub fn remove(&self, author: Author, resource: &Arc<Resource>, object: &Arc<Object>) {
        let _writing = self.lock_writes();
        self.commit(author, resource, object, false);
    }

    /// Changes an object without any check, if it exists and `change` makes a difference.
    pub fn edit(
        &self,
        author: Author,
        target: &Target,
        change: &mut dyn FnMut(&mut Value),
    ) -> Option<Arc<Object>> {
        let _writing = self.lock_writes();
        let old = self.get(&target.resource.plural, &target.namespace, &target.name)?;
        let mut value = old.value.clone();
        change(&mut value);
        Some(if value == old.value { old } else { self.put(author, &target.resource, value) })
    }

    fn commit(&self, author: Author, resource: &Arc<Resource>, object: &Arc<Object>, exists: bool) {
        let state = &mut *self.state.lock();
        let at = (self.settings.clock)();
        if resource.plural == "customresourcedefinitions" {
            state.resource_set = match exists {
                true => state.resource_set.with_crd(&object.value),
                false => state.resource_set.without_crd(object.name()),
            };
        }
        let collection = state.collections.entry(resource.plural.clone()).or_default();
        let key = (meta::namespace(&object.value).to_owned(), object.name().to_owned());
        let old = match exists {
            true => collection.objects.insert(key, object.clone()),
            false => collection.objects.remove(&key),
        };
        let revision = state.log.len() as u64 + 1;
        let new = exists.then(|| object.clone());
        let change = Arc::new(Change { revision, at, author, resource: resource.clone(), old, new });
        collection.changes.push(change.clone());
        collection.changed.send_replace(());
        state.log.push(change);
    }
}
