//! The resource `podidentities.network.trireme.io`: the labels, address and named ports of each pod.
//!
//! Nodes need these of all pods to enforce NetworkPolicies, but may not read the pods of other nodes. The resource is not
//! stored and not in discovery: it is a watch of all pods in JSON, without their other fields.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::Status;
use api::json::{Value, json};
use bytes::Bytes;
use serde::Deserialize;
use store::EventKind;

use crate::authz::AuthorizedRequest;
use crate::request::RequestInfo;
use registry::encryption::DecryptError;
use registry::storage::{Event, Object};

const GROUP: &str = "network.trireme.io";
const RESOURCE: &str = "podidentities";

/// Returns whether a request is for this resource.
pub(crate) fn is_for_pod_identities(info: &RequestInfo) -> bool {
    (info.group.as_str(), info.version.as_str(), info.resource.as_str()) == (GROUP, "v1", RESOURCE)
}

/// Turns a request for this resource into one for pods.
///
/// # Errors
/// 405 unless it is a watch of all; 400 with a selector, which could reveal other fields.
pub(crate) fn redirect_to_pods(permitted: &mut AuthorizedRequest) -> Result<(), Status> {
    let request = &mut permitted.request;
    let info = &request.info;
    if info.verb != "watch" || !info.name.is_empty() {
        return Err(Status::method_not_allowed(GROUP, RESOURCE, ""));
    }
    if ["labelSelector", "fieldSelector"].iter().any(|name| !request.query.get(name).is_empty()) {
        return Err(Status::bad_request(format!("{RESOURCE} cannot be watched with a selector")));
    }
    let info = Arc::make_mut(&mut request.info);
    (info.group, info.resource) = (String::new(), "pods".to_owned());
    request.headers.remove(http::header::ACCEPT);
    Ok(())
}

/// Encodes a pod that existed when the watch started.
pub(crate) fn encode_initial(pod: &Object) -> Result<Bytes, DecryptError> {
    Ok(encode("ADDED", identity(&pod.bytes()?), pod.revision))
}

/// Encodes an event of a pod; `None` if its identity has not changed.
pub(crate) fn encode_event(event: &Event) -> Result<Option<Bytes>, DecryptError> {
    let new = identity(&event.object.bytes()?);
    let event_type = match (event.kind, &event.previous) {
        (EventKind::Delete, _) => "DELETED",
        (EventKind::Put, None) => "ADDED",
        (EventKind::Put, Some(old)) if identity(&old.bytes()?) == new => return Ok(None),
        (EventKind::Put, Some(_)) => "MODIFIED",
    };
    Ok(Some(encode(event_type, new, event.revision)))
}

fn encode(event_type: &str, mut object: Value, revision: u64) -> Bytes {
    object["metadata"]["resourceVersion"] = json!(revision.to_string());
    format!("{}\n", json!({"type": event_type, "object": object})).into()
}

/// Returns the identity of a stored pod, without a revision. A pod has an address only while it owns one.
fn identity(stored: &[u8]) -> Value {
    let Pod { metadata, spec, status } = serde_json::from_slice(stored).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the identity of a stored pod");
        Pod::default()
    });
    let spec = spec.unwrap_or_default();
    let status = status.unwrap_or_default();
    let has_ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    let owned = |ip: Option<String>| {
        ip?.parse::<IpAddr>().ok().filter(|_| !has_ended && spec.host_network != Some(true))
    };
    let second = status.pod_ips.into_iter().flatten().nth(1).and_then(|entry| entry.ip);
    let init = spec.init_containers.iter().flatten();
    let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let ports = spec.containers.iter().flatten().chain(sidecars).flat_map(|c| c.ports.iter().flatten());
    let ports = ports.filter_map(|port| {
        let name = port.name.as_deref()?;
        let number = u16::try_from(port.container_port?).ok()?;
        Some(json!({"name": name, "protocol": port.protocol.as_deref().unwrap_or("TCP"), "port": number}))
    });
    let Metadata { name, namespace, uid, labels } = metadata;
    let mut identity = json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "PodIdentity",
        "metadata": {"name": name, "namespace": namespace, "uid": uid, "labels": labels},
        "nodeName": spec.node_name.as_deref().unwrap_or_default(),
        "address": owned(status.pod_ip),
        "ports": ports.collect::<Vec<_>>(),
    });
    if let Some(address) = owned(second) {
        identity["secondAddress"] = json!(address);
    }
    identity
}

/// The fields of a pod that its identity depends on. The others are skipped without allocations.
#[derive(Default, Deserialize)]
struct Pod {
    metadata: Metadata,
    spec: Option<Spec>,
    status: Option<PodStatus>,
}

#[derive(Default, Deserialize)]
struct Metadata {
    name: Option<String>,
    namespace: Option<String>,
    uid: Option<String>,
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    node_name: Option<String>,
    host_network: Option<bool>,
    containers: Option<Vec<Container>>,
    init_containers: Option<Vec<Container>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    restart_policy: Option<String>,
    ports: Option<Vec<Port>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    name: Option<String>,
    protocol: Option<String>,
    container_port: Option<i64>,
}

#[derive(Default, Deserialize)]
struct PodStatus {
    phase: Option<String>,
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<PodIp>>,
}

#[derive(Deserialize)]
struct PodIp {
    ip: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_pods_outside_the_host_network_have_an_address() {
        for (host_network, phase, ip, expected) in [
            (false, "Running", json!("10.244.0.1"), json!("10.244.0.1")),
            (false, "Pending", json!("10.244.0.1"), json!("10.244.0.1")),
            (false, "Pending", json!(null), json!(null)),
            (false, "Succeeded", json!("10.244.0.1"), json!(null)),
            (false, "Failed", json!("10.244.0.1"), json!(null)),
            (true, "Running", json!("192.0.2.1"), json!(null)),
        ] {
            let pod = json!({"metadata": {"name": "p"}, "spec": {"hostNetwork": host_network},
                "status": {"phase": phase, "podIP": ip, "podIPs": [{"ip": ip}, {"ip": ip}]}});
            assert_eq!(identity(pod.to_string().as_bytes())["secondAddress"], expected, "{pod}");
            assert_eq!(identity(pod.to_string().as_bytes())["address"], expected, "{pod}");
        }
    }
}
