//! Taints that represent the conditions of a node.

use super::zones::Eviction;
use crate::common::objects::time;
use api::accessors::Conditions;
use api::well_known::{NOT_READY_TAINT, UNREACHABLE_TAINT};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint};
use rules::placement::taints;

const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// Conditions that prevent the scheduling of new pods, with their taints.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];
const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";

/// Returns whether the node has the NoExecute taint of nodes that are not ready or unreachable.
pub(crate) fn has_eviction_taint(node: &Node) -> bool {
    taints(node).iter().any(|taint| is_about_readiness(taint) && taint.effect == NO_EXECUTE)
}

/// Returns the taints that the node should have: those of other components, and those that follow from its
/// conditions. `ready` is the current or planned status of the condition Ready. `is_agent_away`: its heartbeats have
/// stopped, so new pods would not start.
pub(crate) fn desired_taints(
    node: &Node,
    ready: &str,
    is_agent_away: bool,
    eviction: Eviction,
    now: Timestamp,
) -> Vec<Taint> {
    let found = taints(node).to_vec();
    let cause = match ready {
        "True" => None,
        "False" => Some(NOT_READY_TAINT),
        _ => Some(UNREACHABLE_TAINT),
    };
    let evict = match eviction {
        Eviction::Suspended => false,
        Eviction::Waiting => has_eviction_taint(node),
        Eviction::Allowed => true,
    };
    let mut ours: Vec<(&str, &str)> = cause.into_iter().map(|key| (key, NO_SCHEDULE)).collect();
    ours.extend(cause.filter(|_| evict).map(|key| (key, NO_EXECUTE)));
    ours.extend(PRESSURES.iter().filter(|(kind, _)| node.is_true(kind)).map(|(_, key)| (*key, NO_SCHEDULE)));
    if cause.is_none() && (is_agent_away || rules::nodes::is_stalled(node)) {
        ours.push((NOT_READY_TAINT, NO_SCHEDULE));
    }
    if node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or(false) {
        ours.push((UNSCHEDULABLE, NO_SCHEDULE));
    }
    let is_ours =
        |taint: &Taint| ours.iter().any(|(key, effect)| taint.key == *key && taint.effect == *effect);
    let mut taints: Vec<Taint> =
        found.iter().filter(|taint| !is_managed(taint) || is_ours(taint)).cloned().collect();
    for (key, effect) in ours {
        if !taints.iter().any(|taint| taint.key == key && taint.effect == effect) {
            taints.push(Taint {
                key: key.into(),
                effect: effect.into(),
                time_added: time(now),
                ..Taint::default()
            });
        }
    }
    taints
}

pub(super) fn is_about_readiness(taint: &Taint) -> bool {
    matches!(taint.key.as_str(), NOT_READY_TAINT | UNREACHABLE_TAINT)
}

fn is_managed(taint: &Taint) -> bool {
    let pressure = taint.key == UNSCHEDULABLE || PRESSURES.iter().any(|(_, key)| taint.key == *key);
    (is_about_readiness(taint) && matches!(taint.effect.as_str(), NO_SCHEDULE | NO_EXECUTE))
        || (pressure && taint.effect == NO_SCHEDULE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use serde_json::json;

    #[test]
    fn a_stalled_node_gets_no_pods_and_keeps_its_own_while_it_is_ready() {
        for (status, reason, expected) in [
            ("True", "KubeletReady", vec![]),
            ("True", "Stalled", vec![NO_SCHEDULE]),
            ("False", "Stalled", vec![NO_SCHEDULE, NO_EXECUTE]),
        ] {
            let ready = json!({ "type": "Ready", "status": status, "reason": reason });
            let node: Node =
                object(json!({ "metadata": { "name": "n1" }, "status": { "conditions": [ready] } }));
            let desired = desired_taints(&node, status, false, Eviction::Allowed, at(0));
            let effects: Vec<&str> = desired.iter().map(|taint| taint.effect.as_str()).collect();
            assert_eq!(effects, expected, "{status} {reason}");
        }
    }
}
