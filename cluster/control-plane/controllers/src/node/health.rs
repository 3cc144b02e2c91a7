//! Health of one node, determined from its heartbeats and its status.

use super::{
    options::{KUBERNETES_GRACE, NodeMonitoring, SILENT_GRACE},
    taints::{desired_taints, is_about_readiness},
    zones::Eviction,
};
use crate::common::objects::time;
use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use rules::nodes::{has_agent, is_tunneled};
use rules::placement::taints;
use std::time::Duration;

/// Conditions that become Unknown when the node sends no heartbeats.
const HEARTBEAT_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
/// Delay before the next check whether other nodes are unreachable or only late.
const LATE_RECHECK: Duration = Duration::from_millis(500);

/// Information about a node that is not in its object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    /// Time since the node's last heartbeat.
    pub since_heartbeat: Duration,
    /// Time since the last heartbeat of any node.
    pub since_any_heartbeat: Duration,
    /// Time for which its machine has answered nobody, while other machines do.
    pub silent_for: Option<Duration>,
    pub eviction: Eviction,
    /// Their release needs a taint, even on a tunneled node.
    pub has_fenced_pods: bool,
}

/// Planned changes for one node.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Conditions to set on behalf of the node.
    pub conditions: Vec<NodeCondition>,
    pub taints: Option<Vec<Taint>>,
    /// Mark its pods as not ready, so that they receive no traffic.
    pub unready_pods: bool,
    pub again_after: Option<Duration>,
}

/// Plans the changes for one node.
pub(super) fn plan(node: &Node, observed: Observed, options: &NodeMonitoring, now: Timestamp) -> Plan {
    let Observed { since_heartbeat, since_any_heartbeat, silent_for, eviction, has_fenced_pods } = observed;
    let mut plan = Plan::default();
    let posted = node.condition_status("Ready");
    let grace = if posted.is_some() { options.longest_grace() } else { options.startup_grace_period };
    let mut left = grace.saturating_sub(since_heartbeat);
    if let Some(silent_for) = silent_for {
        left = left.min(options.silent_grace().saturating_sub(silent_for));
    }
    let mut ready = posted.unwrap_or("");
    if left.is_zero() {
        plan.conditions = HEARTBEAT_CONDITIONS.iter().filter_map(|kind| unknown(node, kind, now)).collect();
        ready = "Unknown";
        // While all nodes are unreachable, pods stay endpoints of their Services for the grace period of Kubernetes:
        // there are no better ones, and the pods are probably working.
        let all_unreachable = silent_for.is_none() && since_any_heartbeat > grace / 2;
        let held =
            KUBERNETES_GRACE.checked_sub(since_heartbeat).filter(|left| all_unreachable && !left.is_zero());
        plan.unready_pods = held.is_none();
        // Once the other nodes are unreachable, too, their return triggers the next reconciliation.
        plan.again_after =
            held.map(|left| if since_heartbeat < grace * 2 { left.min(LATE_RECHECK) } else { left });
    } else {
        plan.again_after = Some(left);
    }
    // A node without a first status keeps the taint that it was created with.
    if !ready.is_empty() {
        // After a release, the taint keeps the replacement away.
        let is_early = !is_tunneled(node) || has_fenced_pods || taints(node).iter().any(is_about_readiness);
        let is_agent_away = has_agent(node) && is_early && since_heartbeat >= SILENT_GRACE;
        let desired = desired_taints(node, ready, is_agent_away, eviction, now);
        plan.taints = (desired != taints(node)).then_some(desired);
    }
    plan
}

fn unknown(node: &Node, kind: &str, now: Timestamp) -> Option<NodeCondition> {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let found = conditions.into_iter().flatten().find(|c| c.type_ == kind);
    let (reason, message) = match found {
        Some(c) if c.status == "Unknown" => return None,
        Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
        None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
    };
    Some(NodeCondition {
        type_: kind.into(),
        status: "Unknown".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_heartbeat_time: found
            .and_then(|c| c.last_heartbeat_time.clone())
            .or_else(|| node.metadata.creation_timestamp.clone()),
        last_transition_time: time(now),
    })
}

#[cfg(test)]
mod tests {
    use super::Eviction::{Allowed, Suspended, Waiting};
    use super::*;
    use crate::testing::{START, at, object};
    use serde_json::{Value, json};

    fn node(ready: Option<&str>, spec: Value) -> Node {
        let ready = ready.map(|status| json!({ "type": "Ready", "status": status }));
        object(json!({ "metadata": { "name": "n1", "creationTimestamp": START }, "spec": spec,
            "status": { "conditions": ready.into_iter().collect::<Vec<_>>() } }))
    }

    /// Returns the plan after the machine has been silent for this many seconds.
    fn after(seconds: u64, node: &Node, eviction: Eviction) -> Plan {
        let since_heartbeat = Duration::from_secs(seconds);
        let observed = Observed {
            has_fenced_pods: false,
            since_heartbeat,
            since_any_heartbeat: since_heartbeat.min(Duration::from_secs(1)),
            silent_for: node
                .status
                .as_ref()
                .and_then(|s| s.conditions.as_ref()?.first())
                .map(|_| since_heartbeat),
            eviction,
        };
        plan(node, observed, &NodeMonitoring::default(), at(0))
    }

    fn taints(plan: &Plan) -> Vec<String> {
        plan.taints.iter().flatten().map(|t| format!("{}:{}", t.key, t.effect)).collect()
    }

    #[test]
    fn a_node_with_recent_heartbeats_is_unchanged() {
        let plan = after(3, &node(Some("True"), json!({})), Waiting);
        assert_eq!(plan, Plan { again_after: Some(Duration::from_secs(2)), ..Plan::default() });
    }

    #[test]
    fn a_machine_without_its_agent_stays_ready_and_gets_no_pods() {
        for (runtime, seconds, is_tainted) in
            [("trireme://0", 4, false), ("trireme://0", 5, true), ("containerd://2", 30, false)]
        {
            let mut node = node(Some("True"), json!({}));
            node.status.get_or_insert_default().node_info.get_or_insert_default().container_runtime_version =
                runtime.into();
            let since_heartbeat = Duration::from_secs(seconds);
            let observed = Observed {
                has_fenced_pods: false,
                since_heartbeat,
                since_any_heartbeat: Duration::ZERO,
                silent_for: None,
                eviction: Allowed,
            };
            let plan = plan(&node, observed, &NodeMonitoring::default(), at(0));
            assert_eq!(
                taints(&plan),
                Vec::from_iter(is_tainted.then_some("node.kubernetes.io/not-ready:NoSchedule"))
            );
            assert!(plan.conditions.is_empty() && !plan.unready_pods, "{runtime} {seconds}");
        }
    }

    #[test]
    fn a_tunneled_node_is_tainted_early_only_for_fenced_pods() {
        let taint = json!({"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"});
        for (seconds, has_fenced_pods, before, expected) in [
            (49, false, vec![], None),
            (5, true, vec![], Some(1)),
            (20, false, vec![&taint], None),
            (0, false, vec![&taint], Some(0)),
        ] {
            let mut node = node(Some("True"), json!({"taints": before}));
            node.metadata.labels =
                Some([(rules::nodes::TUNNELED_LABEL.to_owned(), "true".to_owned())].into());
            node.status.get_or_insert_default().node_info.get_or_insert_default().container_runtime_version =
                "trireme://0".into();
            let since_heartbeat = Duration::from_secs(seconds);
            let observed = Observed {
                since_heartbeat,
                since_any_heartbeat: Duration::ZERO,
                silent_for: None,
                eviction: Allowed,
                has_fenced_pods,
            };
            let plan = plan(&node, observed, &NodeMonitoring::default(), at(0));
            assert_eq!(plan.taints.map(|all| all.len()), expected, "{seconds}");
            assert!(plan.conditions.is_empty() && !plan.unready_pods);
        }
    }

    #[test]
    fn a_silent_machine_is_unreachable() {
        let unreachable = node(Some("True"), json!({}));
        let early = after(5, &unreachable, Allowed);
        let conditions: Vec<_> =
            early.conditions.iter().map(|c| (c.type_.as_str(), c.reason.as_deref().unwrap())).collect();
        assert_eq!(
            conditions,
            [
                ("Ready", "NodeStatusUnknown"),
                ("MemoryPressure", "NodeStatusNeverUpdated"),
                ("DiskPressure", "NodeStatusNeverUpdated"),
                ("PIDPressure", "NodeStatusNeverUpdated"),
            ]
        );
        assert_eq!(
            taints(&early),
            ["node.kubernetes.io/unreachable:NoSchedule", "node.kubernetes.io/unreachable:NoExecute"]
        );
        assert!(early.unready_pods);
        // Its pods are not evicted yet.
        assert_eq!(taints(&after(5, &unreachable, Waiting)), ["node.kubernetes.io/unreachable:NoSchedule"]);
    }

    #[test]
    fn only_a_silent_machine_loses_its_traffic_sooner_than_in_kubernetes() {
        // Seconds: the option, without a heartbeat of the node, of any node, without an answer of its machine.
        for (option, since_heartbeat, since_any, silent_for, is_unreachable, unready_pods, again_after) in [
            (None, 5, 0, Some(5), true, true, None),
            (None, 20, 0, Some(3), false, false, Some(2)),
            (None, 9, 9, Some(9), true, true, None),
            // The machine answers, runs a kubelet, or all machines are silent.
            (None, 15, 0, None, false, false, Some(35)),
            (None, 12, 12, None, false, false, Some(38)),
            (None, 50, 0, None, true, true, None),
            (None, 50, 50, None, true, true, None),
            // The option applies to all nodes.
            (Some(10), 10, 0, None, true, true, None),
            (Some(120), 60, 0, Some(60), false, false, Some(60)),
            (Some(5), 12, 12, None, true, false, Some(38)),
        ] {
            let seconds = Duration::from_secs;
            let observed = Observed {
                has_fenced_pods: false,
                since_heartbeat: seconds(since_heartbeat),
                since_any_heartbeat: seconds(since_any),
                silent_for: silent_for.map(seconds),
                eviction: Waiting,
            };
            let options =
                NodeMonitoring { monitor_grace_period: option.map(seconds), ..NodeMonitoring::default() };
            let plan = plan(&node(Some("True"), json!({})), observed, &options, at(0));
            assert_eq!(
                (!plan.conditions.is_empty(), plan.unready_pods, plan.again_after),
                (is_unreachable, unready_pods, again_after.map(seconds)),
                "{option:?} {observed:?}"
            );
        }
    }

    #[test]
    fn taints_follow_the_conditions_and_other_taints_are_kept() {
        let old = json!({ "unschedulable": true, "taints": [
            { "key": "mine", "effect": "NoSchedule" },
            { "key": "node.kubernetes.io/unreachable", "effect": "NoSchedule" },
            { "key": "node.kubernetes.io/not-ready", "effect": "NoExecute" },
        ] });
        let back = after(1, &node(Some("True"), old.clone()), Waiting);
        assert_eq!(taints(&back), ["mine:NoSchedule", "node.kubernetes.io/unschedulable:NoSchedule"]);
        let not_ready = after(1, &node(Some("False"), old.clone()), Waiting);
        assert_eq!(
            taints(&not_ready),
            [
                "mine:NoSchedule",
                "node.kubernetes.io/not-ready:NoExecute",
                "node.kubernetes.io/not-ready:NoSchedule",
                "node.kubernetes.io/unschedulable:NoSchedule",
            ]
        );
        // An eviction in progress continues when the cause changes, and ends when all nodes are unreachable.
        let unreachable = node(Some("Unknown"), old);
        let evicts = |eviction| {
            let taints = taints(&after(1, &unreachable, eviction));
            taints.contains(&"node.kubernetes.io/unreachable:NoExecute".to_owned())
        };
        assert_eq!([evicts(Allowed), evicts(Waiting), evicts(Suspended)], [true, true, false]);
    }

    #[test]
    fn a_new_node_has_a_startup_grace_period() {
        let new = node(
            None,
            json!({ "taints": [{ "key": "node.kubernetes.io/not-ready", "effect": "NoSchedule" }] }),
        );
        let early = after(20, &new, Waiting);
        assert_eq!((early.taints, early.again_after), (None, Some(Duration::from_secs(40))));
        assert_eq!(after(60, &new, Waiting).conditions.len(), 4);
    }
}
