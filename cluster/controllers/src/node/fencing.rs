//! Decides when a pod that must not run twice has certainly ended on an unreachable node.
//!
//! An isolated agent (no server and no other agent responds) begins to stop such pods after the node's grace period
//! and the pod's toleration. It does not stop them while other agents respond that they cannot reach a server either.
//! Missing heartbeats therefore prove that the pod has ended only if this node alone became unreachable.

use super::options::{NodeMonitoring, SILENT_GRACE};
use crate::sabotage::{self, Sabotage};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use rules::{
    fencing::{stop_duration, unreachable_toleration},
    nodes::has_agent,
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Allowance for the delay of the agent's deadline and for the clocks of both sides.
const MARGIN: Duration = Duration::from_secs(3);
/// If another node's heartbeats stopped more than this time earlier, the two nodes did not fail together.
const SIMULTANEOUS: Duration = Duration::from_secs(10);
/// A node with a heartbeat within this time is connected.
const RECENT_HEARTBEAT: Duration = Duration::from_secs(2);

/// State of an unreachable node.
#[derive(Clone, Debug)]
pub(super) struct UnreachableNode {
    /// Last heartbeat of the node.
    pub last: Instant,
    /// Last heartbeats of all other agents.
    pub others: Vec<Instant>,
    /// Last time when a node sent a heartbeat again after it had been unreachable: until then, both nodes may have
    /// been isolated together.
    pub returned: Option<Instant>,
    /// Grace period that the agent knows from an earlier setting.
    pub announced_grace: Duration,
    /// The agent has declared that it fences, has not failed before its machine became silent, and had a peer to
    /// ask.
    pub fences: bool,
}

/// Decision whether the pod may be deleted without the agent's confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Now,
    After(Duration),
    /// Not before the unreachable nodes return, or this node is removed.
    Blocked,
}

impl UnreachableNode {
    /// Decides whether the node has been the only one without heartbeats for `duration`.
    pub fn alone_for(&self, duration: Duration, now: Instant) -> Release {
        let returned = self.returned.filter(|_| !sabotage::is(Sabotage::ReturnsIgnored));
        let since = returned.map_or(self.last, |returned| returned.max(self.last));
        let left = duration.saturating_sub(now.saturating_duration_since(since));
        if !left.is_zero() {
            return Release::After(left);
        }
        let is_silent = |other: &&Instant| now.saturating_duration_since(**other) >= RECENT_HEARTBEAT;
        let failed_together = |other: &&Instant| **other + SIMULTANEOUS >= self.last;
        match self.others.iter().filter(is_silent).filter(failed_together).min() {
            None => Release::Now,
            // Its heartbeat may only be late.
            Some(other) if now.saturating_duration_since(*other) < SILENT_GRACE => {
                Release::After(RECENT_HEARTBEAT)
            }
            Some(_) if sabotage::is(Sabotage::SimultaneousFailuresIgnored) => Release::Now,
            Some(_) => Release::Blocked,
        }
    }
}

/// Decides about a terminating pod that must not run twice.
pub(super) fn release(node: &UnreachableNode, pod: &Pod, options: &NodeMonitoring, now: Instant) -> Release {
    let toleration = unreachable_toleration(pod).filter(|_| node.fences && is_spec_known(pod));
    let Some(toleration) = toleration else { return Release::Blocked };
    // Agents use at least the default.
    let grace = options.silent_grace().max(SILENT_GRACE).max(node.announced_grace);
    let stopping =
        if sabotage::is(Sabotage::ReleasedWhileStopping) { Duration::ZERO } else { stop_duration(pod) };
    node.alone_for(grace + toleration + stopping + MARGIN, now)
}

/// Returns whether the agent has received the spec of a terminating pod. A toleration may have been shortened since
/// the node became isolated. The deletion has raised the generation, too.
fn is_spec_known(pod: &Pod) -> bool {
    let observed = pod.status.as_ref().and_then(|status| status.observed_generation).unwrap_or(1);
    pod.metadata.generation.unwrap_or(1) <= observed + 1
}

/// Returns whether an agent other than `name` is ready, and was so before `began`.
pub(super) fn had_ready_peer(name: &str, began: Timestamp, nodes: &[Arc<Node>]) -> bool {
    let ready_before = |node: &Arc<Node>| {
        let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let ready = conditions.into_iter().find(|c| c.type_ == "Ready" && c.status == "True");
        ready.and_then(|c| c.last_transition_time.as_ref()).is_some_and(|since| since.0 < began)
    };
    nodes
        .iter()
        .any(|node| node.metadata.name.as_deref() != Some(name) && has_agent(node) && ready_before(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};
    use serde_json::json;

    #[test]
    fn only_a_node_isolated_alone_has_certainly_stopped_its_pods() {
        let start = Instant::now();
        let second = |second: i64| start + Duration::from_secs(u64::try_from(second + 1000).unwrap());
        let after = |seconds: u64| Release::After(Duration::from_secs(seconds));
        // The node's own last heartbeat was at 0. The pod's grace period is 10 s.
        for (now, others, returned, toleration, expected) in [
            (6, vec![6], None, Some(5), after(17)),
            (22, vec![22], None, Some(5), after(1)),
            (23, vec![22], None, Some(5), Release::Now),
            (23, vec![23], None, Some(300), after(295)),
            (23, vec![23], None, None, Release::Blocked),
            // Another node sends no heartbeats: for a long time, since about the same time, or only a little late.
            (23, vec![23, -11], None, Some(5), Release::Now),
            (23, vec![23, -10], None, Some(5), Release::Blocked),
            (23, vec![23, 2], None, Some(5), Release::Blocked),
            (23, vec![23, 21], None, Some(5), after(2)),
            // It returned: until then, its responses to this node's agent were correct.
            (60, vec![60, 60], Some(55), Some(5), after(18)),
            (78, vec![78, 78], Some(55), Some(5), Release::Now),
            (78, vec![78, 78], Some(-30), Some(5), Release::Now),
        ] {
            let case = format!("{now} {others:?} {returned:?} {toleration:?}");
            let node = UnreachableNode {
                last: second(0),
                others: others.into_iter().map(second).collect(),
                returned: returned.map(second),
                announced_grace: Duration::ZERO,
                fences: true,
            };
            let mut pod: Pod =
                object(json!({ "metadata": { "generation": 3 }, "status": { "observedGeneration": 2 },
                "spec": { "containers": [], "terminationGracePeriodSeconds": 10,
                    "tolerations": [{ "operator": "Exists", "tolerationSeconds": toleration }] } }));
            let default = NodeMonitoring::default();
            let now = second(now);
            assert_eq!(release(&node, &pod, &default, now), expected, "{case}");
            // Agents may still use the default grace period.
            let shorter =
                NodeMonitoring { monitor_grace_period: Some(Duration::from_secs(4)), ..default.clone() };
            assert_eq!(release(&node, &pod, &shorter, now), expected, "{case}");
            let longer_grace = UnreachableNode { announced_grace: Duration::from_secs(1000), ..node.clone() };
            assert_ne!(release(&longer_grace, &pod, &default, now), Release::Now, "{case}");
            let undeclared = UnreachableNode { fences: false, ..node.clone() };
            assert_eq!(release(&undeclared, &pod, &default, now), Release::Blocked, "{case}");
            pod.metadata.generation = Some(4);
            assert_eq!(release(&node, &pod, &default, now), Release::Blocked, "edited: {case}");
        }
    }

    #[test]
    fn a_ready_peer_is_another_node_that_was_ready_before() {
        let node = |name: &str, ready: &str| -> Arc<Node> {
            let mut node: Node = object(json!({ "metadata": { "name": name }, "status": { "conditions": [
                { "type": "Ready", "status": ready, "lastTransitionTime": START }] } }));
            let info = node.status.get_or_insert_default().node_info.get_or_insert_default();
            info.container_runtime_version =
                if name == "kubelet" { "containerd://2" } else { "trireme://0" }.into();
            Arc::new(node)
        };
        for (nodes, began, expected) in [
            (vec![node("n1", "True")], 9, false),
            (vec![node("n1", "Unknown"), node("n2", "True")], 9, true),
            (vec![node("n1", "Unknown"), node("n2", "True")], 0, false),
            (vec![node("n1", "Unknown"), node("n2", "False")], 9, false),
            (vec![node("n1", "Unknown"), node("kubelet", "True")], 9, false),
        ] {
            assert_eq!(had_ready_peer("n1", at(began), &nodes), expected, "{nodes:?} {began}");
        }
    }
}
