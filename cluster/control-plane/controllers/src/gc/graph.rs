//! Graph of objects and their owners, as far as they were received.

use crate::common::{
    discovered::{Discovered, Meta},
    objects::{name, namespace, uid},
};
use api::meta::{FOREGROUND, ORPHAN};
use k8s_openapi::{api::core::v1::ObjectReference, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::api::ObjectMeta;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};
use uuid::Uuid;

/// Attributes of an object that matter for garbage collection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Item {
    pub uid: String,
    pub resource: Arc<Discovered>,
    pub namespace: String,
    pub name: String,
    pub owners: Vec<OwnerReference>,
    pub deleting: bool,
    /// Foreground deletion: the object is deleted after its dependents.
    pub foreground: bool,
    /// Its dependents are orphaned when it is deleted.
    pub orphan: bool,
}

impl Item {
    pub fn new(resource: &Discovered, object: &Meta) -> Self {
        Self::from_metadata(Arc::new(resource.clone()), object)
    }

    pub fn from_metadata(resource: Arc<Discovered>, object: &Meta) -> Self {
        let meta = &object.metadata;
        let has = |finalizer: &str| meta.finalizers.iter().flatten().any(|f| f == finalizer);
        Self {
            uid: uid(meta).to_owned(),
            resource,
            namespace: namespace(meta).to_owned(),
            name: name(meta).to_owned(),
            owners: meta.owner_references.clone().unwrap_or_default(),
            deleting: meta.deletion_timestamp.is_some(),
            foreground: has(FOREGROUND),
            orphan: has(ORPHAN),
        }
    }

    pub fn may_need_action(&self) -> bool {
        !self.owners.is_empty() || self.deleting
    }

    /// Returns whether the object has an owner of this kind, and is not being deleted.
    pub fn depends_on_kind(&self, group: &str, kind: &str) -> bool {
        !self.deleting && self.owners.iter().any(|owner| owner.kind == kind && group_of(owner) == group)
    }

    /// Returns the reference to the object for events.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some(self.resource.resource.api_version.clone()),
            kind: Some(self.resource.resource.kind.clone()),
            namespace: Some(self.namespace.clone()).filter(|namespace| !namespace.is_empty()),
            name: Some(self.name.clone()),
            uid: Some(self.uid.clone()),
            ..ObjectReference::default()
        }
    }

    /// Returns whether `now` is the metadata of this object, with the same owners.
    pub fn has_owners_of(&self, now: &ObjectMeta) -> bool {
        let owners = now.owner_references.iter().flatten().map(|owner| &owner.uid);
        uid(now) == self.uid && owners.eq(self.owners.iter().map(|owner| &owner.uid))
    }
}

pub(crate) fn group_of(owner: &OwnerReference) -> &str {
    owner.api_version.rsplit_once('/').map_or("", |(group, _)| group)
}

/// Origin of an object: the number of a watch, and that of its newest list at the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Source {
    pub watch: u32,
    pub list: u32,
}

/// Object that has no owners and is not being deleted. It only matters that it exists, as it may be an owner.
struct Unowned {
    namespace_hash: u64,
    source: Source,
}

/// An owner, from the view of one of its dependents.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KnownOwner {
    /// It is cluster-scoped, or in the namespace of the dependent.
    pub is_in_scope: bool,
    /// It is being deleted, and waits for its dependents.
    pub is_waiting: bool,
}

/// All objects, with the dependents of each owner. Owners may be referenced before they are received.
#[derive(Default)]
pub(crate) struct Graph {
    items: HashMap<String, (Item, Source)>,
    /// These take a twentieth of the memory of an item.
    unowned: BTreeMap<Uuid, Unowned>,
    dependents: HashMap<String, HashSet<String>>,
    /// For owners whose deletion was seen: the dependents that they had then, and that have not changed since.
    left_behind: HashMap<String, HashSet<String>>,
    hasher: RandomState,
}

/// Parses a uid if it is a UUID in the form that it is printed in: uids are compared as text.
fn parse_uid(uid: &str) -> Option<Uuid> {
    Uuid::try_parse(uid)
        .ok()
        .filter(|parsed| parsed.hyphenated().encode_lower(&mut Uuid::encode_buffer()) == uid)
}

impl Graph {
    /// Returns an object if it may need an action.
    pub fn get(&self, uid: &str) -> Option<&Item> {
        self.items.get(uid).map(|(item, _)| item)
    }

    /// Returns an object as the owner of one in `namespace`.
    pub fn owner(&self, uid: &str, namespace: &str) -> Option<KnownOwner> {
        let scopes = ["", namespace];
        if let Some(item) = self.get(uid) {
            let is_in_scope = scopes.contains(&item.namespace.as_str());
            return Some(KnownOwner { is_in_scope, is_waiting: item.deleting && item.foreground });
        }
        let hash = self.unowned.get(&parse_uid(uid)?)?.namespace_hash;
        let is_in_scope = scopes.into_iter().any(|scope| self.hasher.hash_one(scope) == hash);
        Some(KnownOwner { is_in_scope, is_waiting: false })
    }

    pub fn dependents(&self, uid: &str) -> impl Iterator<Item = &Item> {
        self.dependents.get(uid).into_iter().flatten().filter_map(|uid| self.get(uid))
    }

    /// Returns the uids of the items that [depend on a kind](Item::depends_on_kind).
    pub fn owned_by_kind(&self, group: &str, kind: &str) -> Vec<String> {
        let owned = self.items.iter().filter(|(_, (item, _))| item.depends_on_kind(group, kind));
        owned.map(|(uid, _)| uid.clone()).collect()
    }

    /// Adds or updates an item; returns the items to reconcile.
    pub fn insert(&mut self, item: Item, source: Source) -> Vec<String> {
        if let Some((_, old_source)) = self.items.get_mut(&item.uid).filter(|(old, _)| *old == item) {
            *old_source = source;
            return Vec::new();
        }
        self.left_behind.remove(&item.uid);
        let mut affected = self.remove_item(&item.uid).unwrap_or_default();
        if let Some(uid) = parse_uid(&item.uid) {
            if !item.may_need_action() {
                let namespace_hash = self.hasher.hash_one(item.namespace.as_str());
                self.unowned.insert(uid, Unowned { namespace_hash, source });
                return affected;
            }
            self.unowned.remove(&uid);
        }
        for owner in &item.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(item.uid.clone());
        }
        if !item.owners.is_empty() || (item.deleting && (item.foreground || item.orphan)) {
            affected.push(item.uid.clone());
        }
        self.items.insert(item.uid.clone(), (item, source));
        affected
    }

    /// Like [`Graph::remove`], for an object whose watch has reported its deletion.
    pub fn remove_deleted(&mut self, deleted: &Item) -> Vec<String> {
        let is_in_scope = |item: &&Item| deleted.namespace.is_empty() || deleted.namespace == item.namespace;
        let left: HashSet<_> =
            self.dependents(&deleted.uid).filter(is_in_scope).map(|item| item.uid.clone()).collect();
        if !left.is_empty() {
            self.left_behind.insert(deleted.uid.clone(), left);
        }
        self.remove(&deleted.uid)
    }

    /// Returns whether the deletion of this owner of an object was seen.
    pub fn has_lost_owner(&self, uid: &str, owner: &str) -> bool {
        self.left_behind.get(owner).is_some_and(|left| left.contains(uid))
    }

    /// Removes an object; returns the items to reconcile.
    pub fn remove(&mut self, uid: &str) -> Vec<String> {
        let removed =
            self.remove_item(uid).or_else(|| self.unowned.remove(&parse_uid(uid)?).map(|_| Vec::new()));
        let Some(mut affected) = removed else { return Vec::new() };
        affected.extend(self.dependents.get(uid).into_iter().flatten().cloned());
        affected
    }

    /// Removes the objects of some sources; returns the items to reconcile.
    pub fn remove_from(&mut self, is_removed: impl Fn(Source) -> bool) -> Vec<String> {
        let items =
            self.items.iter().filter(|(_, (_, source))| is_removed(*source)).map(|(uid, _)| uid.clone());
        let unowned = self.unowned.iter().filter(|(_, object)| is_removed(object.source));
        let uids: Vec<String> = items.chain(unowned.map(|(uid, _)| uid.to_string())).collect();
        uids.iter().flat_map(|uid| self.remove(uid)).collect()
    }

    /// Removes an item, if there is one; returns its owners that may have been waiting for it.
    fn remove_item(&mut self, uid: &str) -> Option<Vec<String>> {
        let (item, _) = self.items.remove(uid)?;
        let mut affected = Vec::new();
        for owner in &item.owners {
            affected.extend(self.waits_for_dependents(&owner.uid));
            self.remove_dependent(&owner.uid, uid);
        }
        Some(affected)
    }

    /// Removes `uid` from the dependents of this owner.
    fn remove_dependent(&mut self, owner: &str, uid: &str) {
        for by_owner in [&mut self.dependents, &mut self.left_behind] {
            if let Some(dependents) = by_owner.get_mut(owner) {
                dependents.remove(uid);
                if dependents.is_empty() {
                    by_owner.remove(owner);
                }
            }
        }
    }

    /// Returns the uid of the item if it waits for its dependents.
    fn waits_for_dependents(&self, uid: &str) -> Option<String> {
        self.get(uid).filter(|item| item.deleting && item.foreground).map(|item| item.uid.clone())
    }

    /// Returns the uids of the items with an owner that the graph does not have in their scope.
    pub fn with_unknown_owners(&self) -> Vec<String> {
        let is_known = |owner: &OwnerReference, item: &Item| {
            self.owner(&owner.uid, &item.namespace).is_some_and(|known| known.is_in_scope)
        };
        self.items
            .iter()
            .filter(|(_, (item, _))| !item.owners.iter().all(|owner| is_known(owner, item)))
            .map(|(uid, _)| uid.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    fn config_maps() -> Discovered {
        let resource = kube::api::ApiResource::erase::<k8s_openapi::api::core::v1::ConfigMap>(&());
        Discovered { resource, namespaced: true, watchable: true, deletes_collections: true }
    }

    /// An object with owners of these uids.
    fn owned(uid: &str, owners: &[&str]) -> Meta {
        let owner = |uid: &&str| json!({ "apiVersion": "v1", "kind": "Ghost", "name": "g", "uid": uid });
        let owners: Vec<_> = owners.iter().map(owner).collect();
        object(json!({ "metadata": { "name": "a", "uid": uid, "ownerReferences": owners } }))
    }

    #[test]
    fn changed_owners_are_detected() {
        let item = Item::new(&config_maps(), &owned("a", &["1", "2"]));
        for (uid, owners, expected) in [
            ("a", &["1", "2"][..], true),
            ("a", &["2"], false),
            ("a", &["1", "3"], false),
            ("a", &[], false),
            ("b", &["1", "2"], false),
        ] {
            assert_eq!(item.has_owners_of(&owned(uid, owners).metadata), expected, "{uid} {owners:?}");
        }
    }

    const UID: &str = "0a1b2c3d-0000-4000-8000-00000000000f";

    fn item(uid: &str, namespace: &str, owners: &[&str]) -> Item {
        Item { namespace: namespace.to_owned(), ..Item::new(&config_maps(), &owned(uid, owners)) }
    }

    #[test]
    fn owners_are_found_in_each_of_their_forms() {
        let known = |is_in_scope, is_waiting| Some(KnownOwner { is_in_scope, is_waiting });
        for uid in [UID, "not-a-uuid"] {
            let mut graph = Graph::default();
            for (owner, expected) in [
                (item(uid, "a", &[]), known(true, false)),
                (item(uid, "a", &["other"]), known(true, false)),
                (item(uid, "b", &["other"]), known(false, false)),
                (item(uid, "b", &[]), known(false, false)),
                (Item { deleting: true, foreground: true, ..item(uid, "a", &[]) }, known(true, true)),
                (item(uid, "", &[]), known(true, false)),
            ] {
                graph.insert(owner.clone(), Source::default());
                assert_eq!(graph.owner(uid, "a"), expected, "{owner:?}");
                assert_eq!(graph.items.len() + graph.unowned.len(), 1);
            }
            assert_eq!(graph.owner(&uid.to_uppercase(), "a"), None);
            graph.insert(item("dependent", "a", &[uid]), Source::default());
            assert_eq!(graph.remove(uid), ["dependent"]);
            assert_eq!(graph.owner(uid, "a"), None);
        }
    }

    #[test]
    fn objects_that_a_new_list_lacks_are_removed() {
        let mut graph = Graph::default();
        let [old, new] = [1, 2].map(|list| Source { watch: 0, list });
        for object in [item(UID, "a", &[]), item("gone", "a", &["x"]), item("stays", "a", &[UID])] {
            graph.insert(object, old);
        }
        assert!(graph.insert(item("stays", "a", &[UID]), new).is_empty());
        assert_eq!(graph.with_unknown_owners(), ["gone"]);
        assert_eq!(graph.remove_from(|source| source == old), ["stays"]);
        assert_eq!(graph.with_unknown_owners(), ["stays"]);
        assert_eq!(graph.owner(UID, "a"), None);
    }

    #[test]
    fn the_deletion_of_an_owner_is_remembered_only_for_its_dependents_at_that_time() {
        let mut graph = Graph::default();
        let owner = item(UID, "a", &[]);
        let lost =
            |graph: &Graph| ["own", "cluster-scoped", "later"].map(|uid| graph.has_lost_owner(uid, UID));
        for object in [owner.clone(), item("own", "a", &[UID]), item("cluster-scoped", "", &[UID])] {
            graph.insert(object, Source::default());
        }
        graph.remove_deleted(&owner);
        graph.insert(item("later", "a", &[UID]), Source::default());
        assert_eq!(lost(&graph), [true, false, false]);
        graph.insert(owner.clone(), Source::default());
        graph.remove(UID);
        assert_eq!(lost(&graph), [false; 3], "the owner was restored, and then its kind was not served");
        graph.remove_deleted(&owner);
        graph.remove("own");
        graph.remove("later");
        assert!(graph.left_behind.is_empty());
    }

    #[test]
    fn owners_without_dependents_are_removed() {
        let mut graph = Graph::default();
        for n in ["0", "1", "2"] {
            graph.insert(Item::new(&config_maps(), &owned("a", &[n])), Source::default());
        }
        assert_eq!(graph.dependents.keys().collect::<Vec<_>>(), ["2"]);
        graph.remove("a");
        assert!(graph.dependents.is_empty());
    }
}
