//! A deleted object with all that went with it.

use std::collections::HashSet;
use std::time::Duration;

use api::Status;
use api::json::{Value, flag, has, items, members, text};
use api::status::qualified;

use crate::claims;
use crate::cluster::{Cluster, Polling};
use crate::object::{ObjectName, uid};
use crate::select::revision;

/// Maximum time to wait until the garbage collector has reached all dependants.
const COLLECTOR_WAIT: Duration = Duration::from_secs(30);

/// Deleted objects.
pub struct Deleted {
    /// The first one is the root, which the user has named.
    pub(crate) objects: Vec<DeletedObject>,
    pub(crate) missing: Vec<Missing>,
    /// PersistentVolumes that are restored if one of the claims needs them, and the history lacks them.
    pub volumes: Vec<Value>,
    /// Time of the backup that has the objects. It selects the backups of their volumes.
    pub saved_at: Option<jiff::Timestamp>,
}

pub(crate) struct DeletedObject {
    pub name: ObjectName,
    /// Its last state.
    pub old: Value,
    /// Empty if it is not known.
    pub namespace_uid: String,
    /// Its namespace may be gone, or have been replaced by another one of the same name.
    pub is_of_earlier_namespace: bool,
}

/// Deleted objects whose contents are not available.
pub(crate) struct Missing {
    /// Their resource, with the group.
    pub resource: String,
    pub label: String,
    pub reason: String,
    /// Another user, or another undo, can restore them.
    pub is_recoverable: bool,
}

impl Deleted {
    /// Returns a namespace without contents.
    pub fn from_namespace(old: Value) -> Self {
        Self::new(&ObjectName::core("namespaces", "", api::meta::name(&old)), old, &Value::Null)
    }

    /// Returns an earlier version of an existing object.
    pub(crate) fn from_version(name: &ObjectName, old: Value) -> Self {
        Self::new(name, old, &Value::Null)
    }

    fn new(name: &ObjectName, old: Value, entry: &Value) -> Self {
        let mut deleted =
            Self { objects: Vec::new(), missing: Vec::new(), volumes: Vec::new(), saved_at: None };
        deleted.add_entry(name.clone(), old, entry);
        deleted
    }

    pub(crate) fn root(&self) -> &DeletedObject {
        &self.objects[0]
    }

    /// Adds an object of the namespace.
    pub fn add(&mut self, name: ObjectName, old: Value) {
        self.add_entry(name, old, &Value::Null);
    }

    /// Records an object that cannot be read.
    pub fn add_unreadable(&mut self, name: &ObjectName, reason: &str) {
        let resource = qualified(&name.resource, &name.group);
        self.missing.push(Missing {
            resource,
            label: name.to_string(),
            reason: reason.to_owned(),
            is_recoverable: false,
        });
    }

    fn add_entry(&mut self, name: ObjectName, old: Value, entry: &Value) {
        // Entries of release 0.3 and backups do not name the UID of the namespace.
        let root =
            self.objects.first().filter(|root| root.name.is_namespace() && root.name.name == name.namespace);
        let namespace = if name.is_namespace() { Some(&old) } else { root.map(|root| &root.old) };
        let namespace_uid = namespace.map_or(text(entry, "namespaceUid"), uid).to_owned();
        let is_of_earlier_namespace = namespace.is_some() || flag(entry, "earlierNamespace");
        self.objects.push(DeletedObject { name, old, namespace_uid, is_of_earlier_namespace });
    }

    /// Reads the deletion with this entry from the history.
    pub(crate) async fn read(cluster: &Cluster, root: &ObjectName, entry: &Value) -> Result<Self, Status> {
        let path = format!("{}?revision={}", root.view_path("deletion"), revision(entry));
        let polling = Polling::new(COLLECTOR_WAIT);
        let cascade = loop {
            let cascade = cluster.send("GET", &path, None).await?;
            let Some(pending @ 1..) = cascade["pending"].as_u64() else { break cascade };
            polling
                .pause_or(|| {
                    format!(
                        "{pending} dependants of {root} are still being deleted: try again when they are gone"
                    )
                })
                .await?;
        };
        let mut deleted = Self::new(root, entry["before"].clone(), entry);
        for item in items(&cascade, "items") {
            let name = ObjectName {
                group: text(item, "group").to_owned(),
                ..ObjectName::core(text(item, "resource"), text(item, "namespace"), text(item, "name"))
            };
            match (text(item, "verb"), text(item, "unreadable")) {
                ("purge", _) => deleted.add_unreadable(&name, "its history was purged"),
                (_, "") => deleted.add_entry(name, item["before"].clone(), item),
                (_, reason) => deleted.add_unreadable(&name, reason),
            }
        }
        let counted = |resource: &str, count: u64, reason: &str, is_recoverable| Missing {
            resource: resource.to_owned(),
            label: format!("{count} of the {resource}"),
            reason: reason.to_owned(),
            is_recoverable,
        };
        for (resource, count) in members(&cascade, "withheld") {
            deleted.missing.push(counted(
                resource,
                count.as_u64().unwrap_or(0),
                "you may not read them",
                true,
            ));
        }
        let scopes = items(&cascade, "items").iter().chain([entry]);
        for (resource, count) in scopes.flat_map(|scope| unrecorded(scope, &cascade)) {
            let reason =
                "their deletion was not recorded, or was trimmed from the history. Try --from-backup";
            deleted.missing.push(counted(resource, count, reason, false));
        }
        deleted.add_separate_claims(cluster, text(entry, "time")).await?;
        Ok(deleted)
    }

    /// Records the claims that the deleted workloads lack, as after `kubectl delete -f` or `helm uninstall`.
    async fn add_separate_claims(&mut self, cluster: &Cluster, since: &str) -> Result<(), Status> {
        let mut seen: HashSet<_> = self.objects.iter().map(|one| one.name.clone()).collect();
        let runs = |one: &&DeletedObject| {
            one.old["spec"]["replicas"].as_i64() != Some(0) && !has(&one.old, "status.completionTime")
        };
        let workloads: Vec<_> = self.objects.iter().filter(runs).collect();
        for workload in workloads {
            for claim in claims::used_by(&workload.old) {
                if seen.insert(claim.clone())
                    && let Some(command) = claims::missing_data(cluster, &claim, &workload.old, since).await?
                {
                    let advice = match self.root().name.is_namespace() {
                        true => "Restore the namespace with --partial, then run",
                        false => "First run",
                    };
                    self.missing.push(Missing {
                        label: format!("the data of {claim}"),
                        resource: claim.resource,
                        reason: format!(
                            "{} uses it, and it was deleted separately. {advice}: {command}",
                            workload.name
                        ),
                        is_recoverable: true,
                    });
                }
            }
        }
        Ok(())
    }

    /// Adds the manual Endpoints of the Services that were deleted at the revision `since` or later. They have no owner reference,
    /// so only the cascade of a namespace has them. Returns warnings.
    pub(crate) async fn add_endpoints(
        &mut self,
        cluster: &Cluster,
        since: u64,
    ) -> Result<Vec<String>, Status> {
        let mut warnings = Vec::new();
        for name in self.missing_endpoints() {
            match cluster.history(&name).await {
                Ok(history) => {
                    let Some(entry) = next_deletion(&history, since) else { continue };
                    match text(entry, "unreadable") {
                        "" => self.add_entry(name, entry["before"].clone(), entry),
                        reason => self.add_unreadable(&name, reason),
                    }
                }
                Err(status) if status.code == 403 => {
                    warnings.push(format!("You may not read {name}. If it existed, it is not restored."));
                }
                Err(status) => return Err(status),
            }
        }
        Ok(warnings)
    }

    fn missing_endpoints(&self) -> Vec<ObjectName> {
        if self.root().name.is_namespace() {
            return Vec::new();
        }
        self.objects
            .iter()
            .filter(|one| one.name.is_core("services") && members(&one.old, "spec.selector").next().is_none())
            .map(|one| ObjectName::core("endpoints", &one.name.namespace, &one.name.name))
            .filter(|name| self.objects.iter().all(|one| one.name != *name))
            .collect()
    }
}

/// Returns the deletion of the object that existed at the revision `since`.
fn next_deletion(history: &Value, since: u64) -> Option<&Value> {
    let next = items(history, "items")
        .iter()
        .rfind(|entry| revision(entry) >= since && text(entry, "verb") != "update");
    next.filter(|entry| text(entry, "verb") == "delete")
}

/// Returns by resource the number of objects that a namespace or definition had at its deletion, and that its cascade lacks.
fn unrecorded<'e>(entry: &'e Value, cascade: &Value) -> Vec<(&'e str, u64)> {
    let missing = members(entry, "contents").map(|(resource, count)| {
        let is_of_resource =
            |item: &&Value| qualified(text(item, "resource"), text(item, "group")) == *resource;
        let is_inside = |item: &&Value| {
            text(entry, "before.kind") != "Namespace"
                || item["namespace"] == entry["before"]["metadata"]["name"]
        };
        let recorded = items(cascade, "items").iter().filter(is_of_resource).filter(is_inside).count() as u64;
        let withheld = cascade["withheld"][resource.as_str()].as_u64().unwrap_or(0);
        (resource.as_str(), count.as_u64().unwrap_or(0).saturating_sub(recorded + withheld))
    });
    missing.filter(|(_, count)| *count > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn gaps_in_the_history_of_a_namespace_are_found() {
        let entry = json!({ "contents": { "deployments.apps": 1, "secrets": 3, "services": 1 } });
        let items =
            json!([{ "group": "apps", "resource": "deployments" }, { "group": "", "resource": "secrets" }]);
        let cascade = json!({ "items": items, "withheld": { "services": 1 } });
        assert_eq!(unrecorded(&entry, &cascade), [("secrets", 2)]);
    }

    #[test]
    fn a_service_without_a_selector_gets_the_endpoints_that_it_had() {
        let name = ObjectName::core("services", "shop", "db");
        for (spec, expected) in [(json!({}), 1), (json!({ "selector": { "app": "db" } }), 0)] {
            assert_eq!(
                Deleted::from_version(&name, json!({ "spec": spec })).missing_endpoints().len(),
                expected
            );
        }
        let entry = |revision: u64, verb: &str| json!({ "revision": revision, "verb": verb });
        let history = json!({ "items": [entry(8, "delete"), entry(6, "create"), entry(4, "delete"), entry(2, "update")] });
        let found = [1, 5, 8, 9].map(|since| next_deletion(&history, since).map(revision));
        assert_eq!(found, [Some(4), None, Some(8), None]);
    }
}
