//! Nodes keep their conditions, and a new one becomes ready. Their taints follow a cordon.

use api::json::{Value, flag, from_value, items, json, text};
use api::well_known::{NOT_READY_TAINT, UNREACHABLE_TAINT};

use super::write::Write;
use crate::objects::is_ready;

const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Returns whether pods may have to leave a node, which is null if it was deleted.
pub fn may_evict(node: &Value) -> bool {
    node.is_null()
        || items(node, "spec.taints")
            .iter()
            .any(|taint| taint["effect"] == "NoExecute" && !is_outdated(node, taint))
}

/// Returns whether the node controller would remove a taint.
fn is_outdated(node: &Value, taint: &Value) -> bool {
    match text(taint, "key") {
        UNSCHEDULABLE => !flag(node, "spec.unschedulable"),
        NOT_READY_TAINT | UNREACHABLE_TAINT => is_ready(node),
        _ => false,
    }
}

pub fn step(node: &Value) -> Option<Write> {
    if items(node, "status.conditions").is_empty() {
        let status = simulated_nodes::status::of_node(
            &from_value(node.clone()).ok()?,
            env!("CARGO_PKG_VERSION"),
            jiff::Timestamp::now(),
        );
        return Some(Write::status(node, status?.into()));
    }
    let old = items(node, "spec.taints");
    let mut taints = Vec::from_iter(old.iter().filter(|taint| !is_outdated(node, taint)).cloned());
    if flag(node, "spec.unschedulable") && taints.iter().all(|taint| taint["key"] != UNSCHEDULABLE) {
        taints.push(json!({"key": UNSCHEDULABLE, "effect": "NoSchedule"}));
    }
    (taints != old).then(|| Write::patch(node, json!({"spec": {"taints": taints}})))
}
