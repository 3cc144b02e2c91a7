//! Objects of the scheduler's benchmarks, and requests that create and delete them.

use anyhow::Result;
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::requests::RetryingClient;
use crate::connection::client::ApiClient;

pub const HOSTNAME: &str = "kubernetes.io/hostname";
pub const ZONE: &str = "topology.kubernetes.io/zone";
pub const DRIVER: &str = "disk.example.com";

/// Kind, API version and resource.
const KINDS: [(&str, &str, &str); 14] = [
    ("Pod", "v1", "pods"),
    ("Node", "v1", "nodes"),
    ("Namespace", "v1", "namespaces"),
    ("Service", "v1", "services"),
    ("ServiceAccount", "v1", "serviceaccounts"),
    ("PersistentVolume", "v1", "persistentvolumes"),
    ("PersistentVolumeClaim", "v1", "persistentvolumeclaims"),
    ("ReplicaSet", "apps/v1", "replicasets"),
    ("EndpointSlice", "discovery.k8s.io/v1", "endpointslices"),
    ("Lease", "coordination.k8s.io/v1", "leases"),
    ("PodDisruptionBudget", "policy/v1", "poddisruptionbudgets"),
    ("PriorityClass", "scheduling.k8s.io/v1", "priorityclasses"),
    ("CSINode", "storage.k8s.io/v1", "csinodes"),
    ("CSIDriver", "storage.k8s.io/v1", "csidrivers"),
];

fn kind_info(kind: &str) -> (&'static str, &'static str) {
    let (_, version, resource) = KINDS.iter().find(|(own, ..)| *own == kind).expect("a listed kind");
    (version, resource)
}

/// Returns an object whose uid is its name. `namespace` is empty for cluster-scoped kinds.
pub fn object(kind: &str, namespace: &str, name: &str, spec: Value) -> Value {
    let mut metadata = json!({"name": name, "uid": name});
    if !namespace.is_empty() {
        metadata["namespace"] = namespace.into();
    }
    let mut object = json!({"apiVersion": kind_info(kind).0, "kind": kind, "metadata": metadata});
    if !spec.is_null() {
        object["spec"] = spec;
    }
    object
}

pub fn node(name: &str, mut labels: Value, allocatable: Value) -> Value {
    let mut node = object("Node", "", name, json!({}));
    labels[HOSTNAME] = name.into();
    node["metadata"]["labels"] = labels;
    let ready = json!({"type": "Ready", "status": "True"});
    node["status"] = json!({"capacity": allocatable, "allocatable": allocatable, "conditions": [ready]});
    node
}

pub fn pod(namespace: &str, name: &str, labels: Value, requests: Value) -> Value {
    let container =
        json!({"name": "main", "image": "example.com/app:1", "resources": {"requests": requests}});
    let mut pod = object("Pod", namespace, name, json!({"containers": [container]}));
    pod["metadata"]["labels"] = labels;
    pod
}

pub fn priority_class(priority: usize) -> Value {
    let mut class = object("PriorityClass", "", &format!("priority-{priority}"), Value::Null);
    class["value"] = priority.into();
    class
}

pub fn set_priority(pod: &mut Value, priority: usize) {
    pod["spec"]["priorityClassName"] = format!("priority-{priority}").into();
    pod["spec"]["priority"] = priority.into();
}

/// Returns the CSINode of a node to which `limit` volumes can be attached.
pub fn csi_node(name: &str, limit: usize) -> Value {
    object(
        "CSINode",
        "",
        name,
        json!({"drivers": [{"name": DRIVER, "nodeID": name, "allocatable": {"count": limit}}]}),
    )
}

/// Returns a CSI volume and the claim that is bound to it, both with this name.
pub fn bound_volume(namespace: &str, name: &str, mode: &str) -> [Value; 2] {
    let size = json!({"storage": "1Gi"});
    let volume = json!({"accessModes": [mode], "capacity": size, "csi": {"driver": DRIVER, "volumeHandle": name},
        "claimRef": {"namespace": namespace, "name": name}});
    let claim = json!({"accessModes": [mode], "resources": {"requests": size}, "volumeName": name, "storageClassName": ""});
    let mut claim = object("PersistentVolumeClaim", namespace, name, claim);
    claim["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    [object("PersistentVolume", "", name, volume), claim]
}

pub fn mount(pod: &mut Value, claim: &str) {
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]);
}

pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or("")
}

pub fn collection_path(kind: &str, namespace: &str) -> String {
    let (version, resource) = kind_info(kind);
    let prefix = if version == "v1" { "api" } else { "apis" };
    match namespace {
        "" => format!("/{prefix}/{version}/{resource}"),
        _ => format!("/{prefix}/{version}/namespaces/{namespace}/{resource}"),
    }
}

fn collection_of(object: &Value) -> String {
    collection_path(
        object["kind"].as_str().unwrap_or(""),
        object["metadata"]["namespace"].as_str().unwrap_or(""),
    )
}

pub fn path(object: &Value) -> String {
    format!("{}/{}", collection_of(object), name(object))
}

/// Encoded request that creates an object, unless it exists.
pub struct Creation {
    pub name: String,
    path: String,
    body: Bytes,
}

impl Creation {
    /// The servers set the object's uid, and the annotations of a bound claim.
    pub fn new(object: &Value) -> Self {
        let mut object = object.clone();
        object["metadata"]["uid"].take();
        object["metadata"]["annotations"].take();
        Self { name: name(&object).to_owned(), path: collection_of(&object), body: object.to_string().into() }
    }

    pub async fn send(&self, client: &mut RetryingClient) -> Result<()> {
        client.send(Method::POST, &self.path, self.body.clone(), &[409]).await.map(drop)
    }
}

pub async fn create(client: &mut ApiClient, object: &Value) -> Result<()> {
    let Creation { path, body, .. } = Creation::new(object);
    client.expect(Method::POST, &path, body, &[409]).await.map(drop)
}

pub async fn get(client: &mut ApiClient, path: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&client.expect(Method::GET, path, Bytes::new(), &[]).await?)?)
}

/// Deletes an object or a collection at once.
pub async fn delete(client: &mut ApiClient, path: &str) -> Result<()> {
    client
        .expect(Method::DELETE, &format!("{path}?gracePeriodSeconds=0"), Bytes::new(), &[404])
        .await
        .map(drop)
}
