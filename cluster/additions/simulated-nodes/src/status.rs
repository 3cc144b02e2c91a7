//! Status of simulated nodes and their pods, as strategic merge patches. No I/O.

use std::sync::Arc;

use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Node, Pod};
use serde_json::{Value, json};

/// Returns a node that is large enough for most tests. Its address is from the range for benchmarks (RFC 2544).
pub(crate) fn new_node(number: u8, annotation: &str) -> Value {
    let name = format!("node-{number}");
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {
            "name": name, "annotations": {annotation: "true"},
            "labels": {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"},
        },
        "status": {"addresses": [{"type": "InternalIP", "address": format!("198.18.0.{number}")}]},
    })
}

/// Returns the status that a node lacks. A test may set the capacity, and may set `Ready` to `False`.
pub fn of_node(node: &Node, release: &str, now: Timestamp) -> Option<Value> {
    let current = node.status.clone().unwrap_or_default();
    if current.conditions.iter().flatten().any(|found| found.type_ == "Ready" && found.status != "Unknown") {
        return None;
    }
    let condition = |kind: &str, status: &str| json!({"type": kind, "status": status, "reason": "Simulated", "lastHeartbeatTime": seconds(now), "lastTransitionTime": seconds(now)});
    let pressures = ["MemoryPressure", "DiskPressure", "PIDPressure"].map(|kind| condition(kind, "False"));
    let mut capacity = json!({"cpu": "64", "memory": "256Gi", "ephemeral-storage": "1Ti", "pods": "250"});
    current.capacity.iter().flatten().for_each(|(name, amount)| capacity[name] = amount.0.as_str().into());
    let mut allocatable = capacity.clone();
    current
        .allocatable
        .iter()
        .flatten()
        .for_each(|(name, amount)| allocatable[name] = amount.0.as_str().into());
    let conditions = [&pressures[..], &[condition("Ready", "True")]].concat();
    let info = json!({"kubeletVersion": api::kubernetes_version(release), "operatingSystem": "linux", "architecture": "amd64"});
    Some(
        json!({"conditions": conditions, "capacity": capacity, "allocatable": allocatable, "nodeInfo": info}),
    )
}

/// Returns the change of a pod's status. Pods run until they are deleted, or until a test writes another phase. `allocate` returns
/// the addresses for a pod that starts.
pub fn of_pod(
    pod: &Pod,
    node: &Node,
    allocate: impl FnOnce() -> Option<Vec<String>>,
    now: Timestamp,
) -> Option<Value> {
    let spec = pod.spec.as_ref()?;
    let current = pod.status.clone().unwrap_or_default();
    let is_true = |kind: &str| current.is_true(kind);
    let condition = |kind: &str, is_true: bool| json!({"type": kind, "status": if is_true { "True" } else { "False" }, "lastTransitionTime": seconds(now)});
    let gates = spec.readiness_gates.as_deref().unwrap_or_default();
    let are_gates_open = gates.iter().all(|gate| is_true(&gate.condition_type));
    match current.phase.as_deref() {
        Some("Succeeded" | "Failed") => return None,
        // Like containers that SIGTERM has ended. Jobs wait for this phase.
        _ if pod.metadata.deletion_timestamp.is_some() => {
            return Some(
                json!({"phase": "Failed", "conditions": [condition("Ready", false), condition("ContainersReady", false)]}),
            );
        }
        Some("Running") => {
            let is_ready = are_gates_open && is_true("ContainersReady");
            return (!gates.is_empty() && is_ready != is_true("Ready"))
                .then(|| json!({"conditions": [condition("Ready", is_ready)]}));
        }
        _ => {}
    }
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let host =
        addresses.filter(|found| found.type_ == "InternalIP").map(|found| found.address.clone()).next();
    let addresses = if spec.host_network == Some(true) { Vec::from_iter(host.clone()) } else { allocate()? };
    let started = ["PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady"]
        .map(|kind| condition(kind, true));
    let conditions = [&started[..], &[condition("Ready", are_gates_open)]].concat();
    let init = spec
        .init_containers
        .iter()
        .flatten()
        .map(|one| container(one, one.restart_policy.as_deref() == Some("Always"), now));
    let list = |addresses: &[String]| Value::from_iter(addresses.iter().map(|ip| json!({"ip": ip})));
    Some(json!({
        "phase": "Running", "startTime": seconds(now), "conditions": conditions,
        "hostIP": host, "hostIPs": list(host.as_slice()), "podIP": addresses.first(), "podIPs": list(&addresses),
        "initContainerStatuses": init.collect::<Value>(),
        "containerStatuses": spec.containers.iter().map(|one| container(one, true, now)).collect::<Value>(),
    }))
}

/// Returns the status of a container that runs or has completed.
pub fn container(container: &Container, is_running: bool, now: Timestamp) -> Value {
    let state = match is_running {
        true => json!({"running": {"startedAt": seconds(now)}}),
        false => {
            json!({"terminated": {"exitCode": 0, "reason": "Completed", "startedAt": seconds(now), "finishedAt": seconds(now)}})
        }
    };
    json!({
        "name": container.name, "image": container.image, "imageID": "", "ready": true, "started": is_running,
        "restartCount": 0, "state": state,
    })
}

/// Returns an unused address of the node's range; `None` until the node has a range with one.
pub(crate) fn free_address(node: &Node, neighbours: &[Arc<Pod>]) -> Option<String> {
    let range: ipnet::IpNet = node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok()?;
    let running = neighbours
        .iter()
        .filter_map(|pod| pod.status.as_ref())
        .filter(|status| status.phase.as_deref() == Some("Running"));
    let used: std::collections::HashSet<_> = running.filter_map(|status| status.pod_ip.as_ref()).collect();
    range.hosts().skip(1).map(|address| address.to_string()).find(|address| !used.contains(address))
}

fn seconds(time: Timestamp) -> String {
    format!("{time:.0}")
}
