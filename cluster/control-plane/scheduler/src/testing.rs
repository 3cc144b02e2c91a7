//! Nodes, pods and decisions for tests.

use crate::{
    config::Profile,
    decision::{Attempt, Decision},
    extenders::Answers,
    plan::decide,
    state::{ClusterState, pod_info::PodInfo},
    trace::Trace,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};
use std::sync::Arc;

/// A node with 4 CPUs, 8 GiB and 110 pods. Fields of `has`: `labels`, `taints`, `unschedulable`, `cpu`, `pods`,
/// `images`.
pub(crate) fn node(name: &str, has: Value) -> Arc<Node> {
    let mut labels = has.get("labels").cloned().unwrap_or(json!({}));
    labels["kubernetes.io/hostname"] = json!(name);
    let get = |key: &str, default: Value| has.get(key).cloned().unwrap_or(default);
    let value = json!({
        "metadata": { "name": name, "labels": labels },
        "spec": { "taints": get("taints", json!([])), "unschedulable": get("unschedulable", json!(false)) },
        "status": {
            "allocatable": { "cpu": get("cpu", json!("4")), "memory": "8Gi", "pods": get("pods", json!("110")) },
            "images": get("images", json!([])),
        },
    });
    Arc::new(serde_json::from_value(value).expect("a valid node"))
}

/// A pod `ns/NAME`. Fields of `has`: `cpu`, `owner` (uid of its controller), `labels`, `ports`, `priority`,
/// `terminating`, and `spec` with any fields of a pod spec.
pub(crate) fn pod(name: &str, has: Value) -> Arc<PodInfo> {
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
    PodInfo::new(object(json!({ "metadata": metadata, "spec": spec })))
}

pub(crate) fn object<K: serde::de::DeserializeOwned>(value: Value) -> Arc<K> {
    Arc::new(serde_json::from_value(value).expect("a valid object"))
}

/// Decides with the default profile.
pub(crate) fn plan(cluster: &ClusterState, pod: &PodInfo) -> Decision {
    plan_with(cluster, &Profile::default(), pod, Timestamp::UNIX_EPOCH)
}

pub(crate) fn plan_with(
    cluster: &ClusterState,
    profile: &Profile,
    pod: &PodInfo,
    now: Timestamp,
) -> Decision {
    decide(Attempt { cluster, profile, pod, answers: &Answers::new(&[], pod) }, now, &mut Trace::default())
        .expect("there are no extenders")
}

/// Returns the message of a failure without the result of preemption.
pub(crate) fn filter_message(message: &str) -> String {
    message.split_inclusive(". ").next().unwrap_or("").trim_end().to_owned()
}

/// Adds a claim, a volume or a StorageClass.
pub(crate) fn put_storage(cluster: &mut ClusterState, kind: &str, value: Value) {
    let name = value["metadata"]["name"].as_str().unwrap().to_owned();
    let nodes = &mut cluster.nodes;
    match kind {
        "claim" => cluster.storage.set_claim(&client::ObjectKey::new("ns", name), Some(object(value)), nodes),
        "volume" => cluster.storage.set_volume(&name, Some(object(value)), nodes),
        "class" => cluster.storage.set_class(&name, Some(object(value)), nodes),
        other => panic!("unknown kind {other}"),
    }
}

/// A pod like [`pod`] that requests these resources.
pub(crate) fn pod_requesting(name: &str, requests: Value) -> Arc<PodInfo> {
    let mut value = json!(*pod(name, json!({})).pod);
    value["spec"]["containers"][0]["resources"]["requests"] = requests;
    PodInfo::new(object(value))
}

/// Publishes one device on a node.
pub(crate) fn put_device(cluster: &mut ClusterState, node: &str) {
    let pool = json!({ "name": node, "generation": 1, "resourceSliceCount": 1 });
    let spec = json!({ "driver": "gpu.io", "nodeName": node, "pool": pool, "devices": [{ "name": "d" }] });
    cluster.devices.set_slice(node, Some(object(json!({ "spec": spec }))));
}
