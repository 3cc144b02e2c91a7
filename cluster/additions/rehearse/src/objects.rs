//! Keys, names and owners of the objects in the store of the copy.

use std::fmt;

use api::json::{Value, flag, items, text};
use api::meta;
use registry::storage::{Object, View};

pub const PODS: &str = "/core/pods/";
pub const NODES: &str = "/core/nodes/";
pub const SERVICES: &str = "/core/services/";
pub const CLAIMS: &str = "/core/persistentvolumeclaims/";
pub const VOLUMES: &str = "/core/persistentvolumes/";
pub const CONFIG_MAPS: &str = "/core/configmaps/";
pub const SECRETS: &str = "/core/secrets/";
pub const SLICES: &str = "/discovery.k8s.io/endpointslices/";
pub const CLASSES: &str = "/storage.k8s.io/storageclasses/";

/// Built-in kinds that own pods: `apiVersion`, kind, and the prefix of their keys.
pub const WORKLOADS: [[&str; 3]; 7] = [
    ["apps/v1", "Deployment", "/apps/deployments/"],
    ["apps/v1", "StatefulSet", "/apps/statefulsets/"],
    ["apps/v1", "DaemonSet", "/apps/daemonsets/"],
    ["apps/v1", "ReplicaSet", "/apps/replicasets/"],
    ["batch/v1", "Job", "/batch/jobs/"],
    ["batch/v1", "CronJob", "/batch/cronjobs/"],
    ["v1", "ReplicationController", "/core/replicationcontrollers/"],
];

/// Name of an object in a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct Name {
    #[serde(serialize_with = "serialize_name")]
    pub namespace: String,
    #[serde(serialize_with = "serialize_name")]
    pub kind: String,
    #[serde(serialize_with = "serialize_name")]
    pub name: String,
}

fn serialize_name<S: serde::Serializer>(name: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(sharing::name(name))
}

impl Name {
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), kind: kind.to_owned(), name: name.to_owned() }
    }

    pub fn from_object(object: &Value) -> Self {
        Self::new(text(object, "kind"), meta::namespace(object), meta::name(object))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        let [kind, namespace, name] =
            [&self.kind, &self.namespace, &self.name].map(|part| sharing::name(part));
        write!(f, "{kind} {namespace}{separator}{name}")
    }
}

/// Returns the path below which the resources of an `apiVersion` are served.
pub fn api_path(api_version: &str) -> String {
    format!("/{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" })
}

pub fn parse(object: &Object) -> Value {
    object.parse_value().expect("the copy has the keys of its objects")
}

/// Returns the object with a key, or null.
pub fn read(view: &View, key: &str) -> Value {
    view.get(key).as_ref().map(parse).unwrap_or_default()
}

pub fn list(view: &View, prefix: &str) -> Vec<Value> {
    view.range(prefix, None).map(|object| parse(&object)).collect()
}

pub fn uid(object: &Value) -> &str {
    text(object, "metadata.uid")
}

/// Returns whether an object exists, and its deletion has not begun.
pub fn is_present(object: &Value) -> bool {
    !object.is_null() && !meta::is_deleting(object)
}

/// Returns the condition of a type if its status is `True`.
pub fn true_condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    items(object, "status.conditions").iter().find(|found| found["type"] == kind && found["status"] == "True")
}

pub fn is_ready(object: &Value) -> bool {
    true_condition(object, "Ready").is_some()
}

pub fn has_ended(pod: &Value) -> bool {
    matches!(text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// Returns whether a pod runs or waits to run.
pub fn is_active(pod: &Value) -> bool {
    is_present(pod) && !has_ended(pod)
}

pub fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(spec, "initContainers").iter().chain(items(spec, "containers"))
}

/// Returns the reference to the controller of an object.
pub fn controller_of(object: &Value) -> Option<&Value> {
    items(object, "metadata.ownerReferences").iter().find(|owner| flag(owner, "controller"))
}

/// Returns the controller of an object, if it is a built-in workload that exists.
pub fn owner_of(view: &View, object: &Value) -> Option<Value> {
    let reference = controller_of(object)?;
    let [.., prefix] = WORKLOADS
        .iter()
        .find(|[version, kind, _]| reference["apiVersion"] == *version && reference["kind"] == *kind)?;
    let owner = read(view, &format!("{prefix}{}/{}", meta::namespace(object), text(reference, "name")));
    (uid(&owner) == text(reference, "uid")).then_some(owner)
}

/// Returns the outermost built-in workload that controls an object, or else the object itself.
pub fn workload_of(view: &View, object: &Value) -> Value {
    // Owners can form a cycle.
    let chain = std::iter::successors(Some(object.clone()), |owned| owner_of(view, owned));
    chain.take(3).last().unwrap_or_default()
}
