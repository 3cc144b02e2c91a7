//! Pressure on the nodes of a local cluster, which share the disk, memory and processes of this machine.

use api::accessors::Conditions;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::layout::{Cluster, Files};
use host::data_dir;

/// The nodes share a disk with the user's other data, which may be almost full permanently. Therefore pressure begins
/// only when little space is left in bytes.
const DISK_BYTES_MIN: u64 = 1 << 30;

/// Returns the key `machine` of a node's configuration.
pub fn node_settings() -> serde_json::Value {
    serde_json::json!({
        "evictionHard": ["memory.available<100Mi", format!("nodefs.available<{DISK_BYTES_MIN}"), "nodefs.inodesFree<1%"],
        // The user who has freed space waits for the pods.
        "evictionPressureTransitionPeriod": "10s",
    })
}

/// Returns one line for each kind of pressure on the nodes.
pub fn warnings(files: &Files, cluster: &Cluster, nodes: &[Node]) -> Vec<String> {
    let root = &files.root;
    // An agent that has just started is ready before it reports pressure.
    let is_full = !cluster.agent_arguments.iter().any(|word| word.starts_with("--eviction-hard"))
        && rustix::fs::statvfs(root).is_ok_and(|disk| disk.f_bavail * disk.f_frsize < DISK_BYTES_MIN);
    let has = |node: &Node, kind: &str| node.is_true(kind) || (is_full && kind == "DiskPressure");
    let kinds = [
        (
            "DiskPressure",
            "pods are evicted, new ones wait, and unused images are removed",
            format!("Free space on the cluster's disk: df -h {}", data_dir::quoted(root)),
        ),
        ("MemoryPressure", "pods are evicted, and new ones may wait", "Free memory on this machine.".into()),
        ("PIDPressure", "pods are evicted, and new ones wait", "End processes on this machine.".into()),
    ];
    let line = |(kind, effect, remedy): (&str, &str, String)| {
        let names = Vec::from_iter(nodes.iter().filter(|node| has(node, kind)).map(Node::name_any));
        (!names.is_empty()).then(|| format!("{kind} on {}: {effect}. {remedy}", names.join(", ")))
    };
    kinds.into_iter().filter_map(line).collect()
}
