//! The contents and fields of the entry of a deletion, and the deletions that need none.

use api::annotations::KEEP_DATA;
use api::json::{Map, Value, flag, has, items, json, text, write_string};
use api::status::qualified;
use api::{json, meta};
use jiff::Timestamp;
use kinds::ResourceSet;

use super::entries::{self, Entry};
use super::selection;
use registry::encryption::DecryptError;
use registry::encryption::history_key::HistoryKey;
use registry::request::offload;
use registry::served::ServedCell;
use registry::storage::{Object, View};
use registry::write::{Stored, Write};

/// The start of a deletion.
pub(super) struct Deletion<'d> {
    write: &'d Write<'d>,
    old: &'d Stored,
    view: &'d View,
    served: &'d ServedCell,
    key: HistoryKey<'d>,
    /// Null for a cluster-scoped object.
    namespace: Value,
    time: String,
}

impl<'d> Deletion<'d> {
    pub(super) fn new(
        write: &'d Write<'d>,
        old: &'d Stored,
        view: &'d View,
        served: &'d ServedCell,
    ) -> Option<Self> {
        let key = HistoryKey::for_object(&old.object.key)?;
        let namespace = read(view, &["/core/namespaces/", key.namespace].concat());
        Some(Self { write, old, view, served, key, namespace, time: meta::time(Timestamp::now()) })
    }

    /// Returns whether no restore would use the entry.
    pub(super) fn is_needless(&self) -> bool {
        let object = &self.old.value;
        if selection::is_derived(self.key.group, self.key.resource, object) {
            // Release 0.3 counts these among the contents of a namespace.
            let namespace = format!("/core/namespaces/{}", self.key.namespace);
            let root = entries::deletion_of(self.view, &namespace, text(&self.namespace, "metadata.uid"));
            return root.is_none_or(|root| root.0.index(entries::LIFETIME).is_some());
        }
        self.write.user.name == api::user::CONTROLLER_MANAGER
            && match (self.key.group, self.key.resource) {
                ("apps", "replicasets" | "controllerrevisions") => self.is_pruned(),
                ("", "persistentvolumes") => {
                    let [namespace, name, uid] =
                        ["namespace", "name", "uid"].map(|member| text(&object["spec"]["claimRef"], member));
                    let claim = format!("/core/persistentvolumeclaims/{namespace}/{name}");
                    !leaves_data(object) && entries::deletion_of(self.view, &claim, uid).is_none()
                }
                _ => false,
            }
    }

    /// Returns whether the controller of the object stays.
    fn is_pruned(&self) -> bool {
        let stays = |reference: &Value| {
            let owner = self.owner_key(reference).map(|key| read(self.view, &key)).unwrap_or_default();
            text(&owner, "metadata.uid") == text(reference, "uid") && !meta::is_deleting(&owner)
        };
        !meta::is_deleting(&self.namespace)
            && self.owners().iter().any(|reference| flag(reference, "controller") && stays(reference))
    }

    /// Returns the recorded deletion of an owner.
    pub(super) fn owner_entry(&self) -> Option<Entry> {
        self.owners()
            .iter()
            .find_map(|owner| entries::deletion_of(self.view, &self.owner_key(owner)?, text(owner, "uid")))
    }

    fn owners(&self) -> &[Value] {
        items(&self.old.value, "metadata.ownerReferences")
    }

    fn owner_key(&self, reference: &Value) -> Option<String> {
        owner_key(&self.served.get().resource_set, self.key.namespace, reference)
    }

    /// Returns the JSON of the entry, which contains the stored bytes of the object.
    pub(super) fn encode(&self) -> Result<Vec<u8>, DecryptError> {
        let mut out = Vec::with_capacity(self.old.object.size() + 256);
        for (start, value) in [
            (r#"{"verb":"delete","time":"#, self.time.as_str()),
            (r#","user":"#, self.write.user.name.as_str()),
            (r#","client":"#, self.write.manager),
        ] {
            out.extend_from_slice(start.as_bytes());
            write_string(&mut out, value);
        }
        if self.key.is_for_container() {
            out.extend_from_slice(br#","contents":"#);
            json::write(&mut out, &offload::run_blocking_if(true, || self.count_contents()));
        }
        out.extend_from_slice(br#","before":"#);
        self.old.object.with_bytes(|bytes| out.extend_from_slice(bytes))?;
        out.push(b'}');
        Ok(out)
    }

    pub(super) fn fields(&self) -> Vec<(String, String)> {
        let (object, key) = (&self.old.value, self.key);
        let owners: Vec<_> = self.owners().iter().map(|owner| text(owner, "uid")).collect();
        let mut fields = vec![
            (entries::USER, self.write.user.name.clone()),
            (entries::TIME, self.time.clone()),
            (entries::UID, text(object, "metadata.uid").to_owned()),
            (entries::OWNERS, owners.join(" ")),
            (entries::NAMESPACE_UID, text(&self.namespace, "metadata.uid").to_owned()),
        ];
        if self.write.storage.custom.is_some() {
            let definition =
                format!("/apiextensions.k8s.io/customresourcedefinitions/{}.{}", key.resource, key.group);
            let created = self.view.get(&definition).map(|definition| definition.create_revision);
            fields.extend(created.map(|revision| (entries::DEFINITION, revision.to_string())));
        }
        if key.is_for_container() || key.is_for_storage() {
            fields.push((entries::LIFETIME, lifetime(object, &self.time).to_string()));
        }
        if key.is_for_storage() {
            let has_data = match text(object, "spec.volumeName") {
                "" => key.resource == "persistentvolumes" && leaves_data(object),
                volume => leaves_data(&read(self.view, &format!("/core/persistentvolumes/{volume}"))),
            };
            fields.extend((!has_data).then(|| (entries::NO_DATA, "true".to_owned())));
            fields.push((entries::CLAIM, text(object, "spec.claimRef.uid").to_owned()));
        }
        let present = fields.into_iter().filter(|(_, value)| !value.is_empty());
        present.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns by resource the number of entries that must follow that of a namespace or definition.
    fn count_contents(&self) -> Value {
        let mut counts = Map::new();
        // The name of a namespace has no dot.
        if let Some((plural, group)) = self.key.name.split_once('.') {
            counts.insert(self.key.name.to_owned(), json!(self.view.count(&format!("/{group}/{plural}/"))));
        }
        let served = self.served.get();
        for resource in served.resource_set.iter().filter(|r| r.namespaced && self.key.is_for_namespace()) {
            let (group, plural) = (resource.storage.group.as_str(), resource.storage.plural.as_str());
            let prefix = resource.key(self.key.name, "");
            let count =
                self.view.range(&prefix, None).filter(|object| gets_entry(group, plural, object)).count();
            counts.insert(qualified(plural, group), json!(count));
        }
        counts.retain(|_, count| count.as_u64() != Some(0));
        Value::Object(counts)
    }
}

/// Returns the key of an owner of an object in `namespace`; `None` if its kind is unknown or cannot own that object.
pub(super) fn owner_key(resource_set: &ResourceSet, namespace: &str, reference: &Value) -> Option<String> {
    let group = text(reference, "apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
    let resource = resource_set.iter().find(|r| r.group == group && r.kind == text(reference, "kind"))?;
    (!resource.namespaced || !namespace.is_empty()).then(|| resource.key(namespace, text(reference, "name")))
}

/// Returns whether an object is expected among the deletions that follow that of its namespace.
fn gets_entry(group: &str, resource: &str, object: &Object) -> bool {
    let name = object.key.rsplit('/').next().unwrap_or_default();
    if !selection::depends_on_contents(group, resource, name) {
        return selection::has_history(group, resource, &Value::Null);
    }
    let object = object.parse_value().unwrap_or_default();
    // A claim that is being deleted still has data that the namespace uses.
    let is_leaving = meta::is_deleting(&object) && resource != "persistentvolumeclaims";
    selection::has_history(group, resource, &object)
        && !selection::is_derived(group, resource, &object)
        && !is_leaving
}

/// Returns the seconds from the creation of an object to the time of its deletion.
pub(super) fn lifetime(object: &Value, deleted: &str) -> u64 {
    let times = meta::parse_time(text(object, "metadata.creationTimestamp")).zip(meta::parse_time(deleted));
    times.map_or(0, |(from, to)| (to.as_second() - from.as_second()).max(0).unsigned_abs())
}

/// Returns whether the data of a volume may outlast its deletion.
fn leaves_data(volume: &Value) -> bool {
    let is_erased = has(volume, "spec.csi")
        || volume["metadata"]["annotations"][KEEP_DATA].as_str().is_some_and(api::annotations::erases_data);
    !is_erased || text(volume, "spec.persistentVolumeReclaimPolicy") == "Retain"
}

/// Returns null for a missing or unreadable object, with which all callers record more rather than less.
fn read(view: &View, key: &str) -> Value {
    view.get(key).and_then(|object| object.parse_value().ok()).unwrap_or_default()
}
