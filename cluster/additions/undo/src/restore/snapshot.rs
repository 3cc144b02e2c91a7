//! The state of the cluster on which a plan rests.

use std::collections::{HashMap, HashSet};

use api::Status;
use api::json::{Value, items, text};

use crate::managers::restoring;
use crate::object::ObjectName;

#[derive(Default)]
pub(super) struct Snapshot {
    /// Objects that have the names of the restored ones.
    pub objects: HashMap<ObjectName, Result<Value, Status>>,
    /// Existing namespaces that may be others than those of the deleted objects.
    pub namespaces: HashMap<String, Namespace>,
    /// Volumes of the deleted claims, and of the claims that have their names now.
    pub volumes: HashMap<String, Result<Volume, Status>>,
    /// Pods of the namespaces in which claims may be swapped.
    pub pods: Vec<Value>,
    /// UIDs of the owners that still exist.
    pub owners: HashSet<String>,
}

#[derive(Default)]
pub(super) struct Namespace {
    pub object: Value,
    /// Its UID, followed by those of the namespaces from which it was restored.
    pub uids: Vec<String>,
    /// Empty if it is not known.
    pub creator: String,
}

#[derive(Clone, Default)]
pub(super) struct Volume {
    /// The PersistentVolume, or its last state; null if neither is known.
    pub object: Value,
    pub exists: bool,
    /// The claim in its `claimRef` exists.
    pub has_claim: bool,
    /// For a deleted volume, the name of a later one with the same storage.
    pub reused_by: Option<String>,
    /// For a local volume, the answer of its node.
    pub data: Value,
    /// A server's choice among its backups, if its node cannot supply the data.
    pub verdict: Value,
}

impl Namespace {
    /// Follows the restores in the history of a namespace. Only those of `user` count: any client can choose its field manager.
    pub(super) fn new(object: Value, entries: &[Value], user: &str) -> Self {
        let mut uids = vec![text(&object, "metadata.uid").to_owned()];
        let creations = || entries.iter().filter(|entry| text(entry, "verb") == "create");
        let creator = creations()
            .find(|entry| text(entry, "uid") == uids[0])
            .map(|entry| text(entry, "user").to_owned());
        for entry in creations().filter(|entry| text(entry, "user") == user) {
            if uids.last().is_some_and(|uid| uid == text(entry, "uid")) {
                uids.extend(text(entry, "client").strip_prefix(&restoring("")).map(str::to_owned));
            }
        }
        Self { object, uids, creator: creator.unwrap_or_default() }
    }
}

pub(super) fn uses_claim(pod: &Value, claim: &ObjectName) -> bool {
    api::meta::namespace(pod) == claim.namespace
        && items(pod, "spec.volumes")
            .iter()
            .any(|volume| text(volume, "persistentVolumeClaim.claimName") == claim.name)
}
