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

pub(crate) fn node(name: &str, has: Value) -> Arc<Node> {
    object(test_support::objects::node(name, has))
}

pub(crate) fn pod(name: &str, has: Value) -> Arc<PodInfo> {
    PodInfo::new(object(test_support::objects::pod(name, has)))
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
