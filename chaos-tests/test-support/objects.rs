//! Nodes and pods for the tests of scheduling.

use serde_json::{Value, json};

/// A node with 4 CPUs, 8 GiB and 110 pods. Fields of `has`: `labels`, `taints`, `unschedulable`, `cpu`, `pods`,
/// `images`.
pub fn node(name: &str, has: Value) -> Value {
    let mut labels = has.get("labels").cloned().unwrap_or(json!({}));
    labels["kubernetes.io/hostname"] = json!(name);
    let get = |key: &str, default: Value| has.get(key).cloned().unwrap_or(default);
    json!({
        "metadata": { "name": name, "labels": labels },
        "spec": { "taints": get("taints", json!([])), "unschedulable": get("unschedulable", json!(false)) },
        "status": {
            "allocatable": { "cpu": get("cpu", json!("4")), "memory": "8Gi", "pods": get("pods", json!("110")) },
            "images": get("images", json!([])),
        },
    })
}

/// A pod `ns/NAME`. Fields of `has`: `cpu`, `owner` (uid of its controller), `labels`, `ports`, `priority`,
/// `terminating`, and `spec` with any fields of a pod spec.
pub fn pod(name: &str, has: Value) -> Value {
    let get = |key: &str, default: Value| has.get(key).cloned().unwrap_or(default);
    let mut spec = get("spec", json!({}));
    let requests = has.get("cpu").map(|cpu| json!({ "cpu": cpu })).unwrap_or(json!({}));
    spec["containers"] = json!([{ "name": "c", "image": "i", "ports": get("ports", json!([])), "resources": { "requests": requests } }]);
    spec["priority"] = get("priority", json!(0));
    let mut metadata = json!({ "name": name, "namespace": "ns", "uid": format!("{name}-uid"),
        "labels": get("labels", json!({})) });
    if let Some(owner) = has.get("owner") {
        metadata["ownerReferences"] = json!([{ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "o", "uid": owner, "controller": true }]);
    }
    if has.get("terminating").is_some() {
        metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    json!({ "metadata": metadata, "spec": spec })
}
