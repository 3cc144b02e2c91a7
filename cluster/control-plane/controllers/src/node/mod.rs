//! Nodes: pod address ranges, health, and the eviction of pods from unhealthy nodes.
//!
//! - `heartbeats`: time of each node's last heartbeat; `machine`: whether the machine of a node without heartbeats
//!   answers
//! - `lifecycle`: the node lifecycle controller. It applies the decisions of `health` (conditions of one node),
//!   `taints` (its taints), and `zones` (eviction rates), with the settings of `options`.
//! - `late_agents`: limits the writes of `lifecycle` when many agents are late together
//! - `failover`: extra replicas for the pods of a silent machine
//! - `fencing`: which pods are fenced, and their deletion when their promises have run out
//! - `eviction`: taint-based eviction; `pod_gc`: pods of deleted nodes, and terminated ones
//! - `ipam`: pod address ranges
//! - `kubelets`: the label of nodes with a kubelet, and the time for which they may cache Secrets

use api::accessors::Conditions;
pub(crate) use rules::nodes::is_ready;

pub(crate) mod eviction;
pub(crate) mod failover;
pub(crate) mod fencing;
mod health;
pub(crate) mod heartbeats;
pub(crate) mod ipam;
pub(crate) mod kubelets;
pub(crate) mod late_agents;
pub(crate) mod lifecycle;
pub(crate) mod machine;
pub(crate) mod options;
pub(crate) mod pod_gc;
mod taints;
pub(crate) mod zones;

/// Returns whether the node's Ready condition is Unknown.
fn is_unreachable(node: &k8s_openapi::api::core::v1::Node) -> bool {
    node.condition_status("Ready") == Some("Unknown")
}

/// Returns whether the node's Ready condition is False or Unknown.
pub fn has_failed(node: &k8s_openapi::api::core::v1::Node) -> bool {
    node.condition_status("Ready").is_some_and(|status| status != "True")
}
