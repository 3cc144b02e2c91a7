//! Limits the early taints of nodes whose heartbeats are late, in a large cluster.
//!
//! Thousands are late together when their server fails or is overloaded. Each taint is sent to all nodes, and adds to that load.
//!
//! Invariant: taints wait at most until the end of the grace period, and never for a silent machine. So no node is marked
//! unreachable later than on Kubernetes. The safety of fencing does not depend on them.

use super::{health::Plan, machine::Machine, options::SILENT_GRACE};
use api::accessors::Conditions;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use rules::nodes::{LARGE_CLUSTER_NODES, has_agent};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Number of nodes that are changed without a pause.
const BURST: u32 = 10;
/// The pause between further ones is this time for each node of the cluster.
const PAUSE_PER_NODE: Duration = Duration::from_millis(1);

/// Returns whether the plan has writes that are subject to the [`WriteLimit`].
pub(super) fn may_postpone(node: &Node, plan: &Plan, since_heartbeat: Duration, machine: Machine) -> bool {
    let is_late = has_agent(node) && node.is_true("Ready") && since_heartbeat >= SILENT_GRACE;
    is_late && plan.conditions.is_empty() && plan.taints.is_some() && machine.silent_for.is_none()
}

/// Token bucket of one term of leadership. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct WriteLimit {
    full_at: Arc<Mutex<Option<Instant>>>,
}

impl WriteLimit {
    /// Takes a token for one node of a cluster of this size. If there is none, returns the delay before the next attempt.
    pub(super) fn take(&self, nodes: usize, now: Instant) -> Result<(), Duration> {
        if nodes < LARGE_CLUSTER_NODES {
            return Ok(());
        }
        let pause = PAUSE_PER_NODE * nodes as u32;
        let mut full_at = self.full_at.lock();
        let next = full_at.unwrap_or(now).max(now) + pause;
        if next > now + pause * BURST {
            return Err(pause * BURST);
        }
        *full_at = Some(next);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        node::{
            health::{Observed, plan},
            options::NodeMonitoring,
            zones::Eviction,
        },
        testing::{at, object},
    };
    use serde_json::json;

    #[test]
    fn only_large_clusters_limit_the_writes() {
        let limit = WriteLimit::default();
        let start = Instant::now();
        for (nodes, second, expected) in
            [(5000, 0, 10), (5000, 4, 0), (5000, 5, 1), (99, 5, 90), (5000, 900, 10)]
        {
            let now = start + Duration::from_secs(second);
            assert_eq!(
                (0..90).filter(|_| limit.take(nodes, now).is_ok()).count(),
                expected,
                "{nodes} {second}"
            );
        }
    }

    #[test]
    fn only_early_taints_of_machines_that_may_work_are_postponed() {
        let mut node: Node = object(json!({ "metadata": { "name": "n1" },
            "status": { "conditions": [{ "type": "Ready", "status": "True" }] } }));
        node.status.get_or_insert_default().node_info.get_or_insert_default().container_runtime_version =
            "trireme://0".into();
        let unclear = Machine::default();
        let answers = Machine { answers: true, ..unclear };
        let silent = Machine { silent_for: Some(SILENT_GRACE), ..unclear };
        for (seconds, machine, expected) in [
            (4, answers, false),
            (5, answers, true),
            (5, unclear, true),
            (5, silent, false),
            (50, answers, false),
            (50, unclear, false),
        ] {
            let since_heartbeat = Duration::from_secs(seconds);
            let options = NodeMonitoring::default();
            let observed = Observed {
                has_fenced_pods: false,
                since_heartbeat,
                since_any_heartbeat: Duration::ZERO,
                silent_for: machine.silent_for,
                eviction: Eviction::Waiting,
            };
            let plan = plan(&node, observed, &options, at(0));
            assert_eq!(
                may_postpone(&node, &plan, since_heartbeat, machine),
                expected,
                "{seconds} {machine:?}"
            );
        }
    }
}
