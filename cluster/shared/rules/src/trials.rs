//! Results of the trials of a node, and the conditions that report them.

use api::accessors::Conditions;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

/// Condition of a Node that is True while the trial of a container fails.
pub const MACHINE_PROBLEM: &str = "MachineProblem";
/// Condition of a Node that is True while its pods do not reach the cluster DNS, Services or other nodes.
pub const POD_NETWORK_PROBLEM: &str = "PodNetworkProblem";
/// Separates the cause from the remedy in the messages of these conditions.
pub const REMEDY_SEPARATOR: &str = ". Remedy: ";
/// Condition of a Node that runs without root. It is no problem; its message names the limits that are not enforced.
pub const ROOTLESS: &str = "Rootless";

/// Names of the trials of the pod network.
pub const DNS: &str = "pod DNS";
pub const SERVICES: &str = "pod to Service";
pub const OTHER_NODES: &str = "pod to pod";
/// Replaces [`OTHER_NODES`] in a failure with only one other node, which may be the broken one. A node that tries each of its
/// peers and reaches some appends the names of the others.
pub const ONE_NODE: &str = "pod to peer";
/// Tried only behind NAT.
pub const API: &str = "pod to API";

/// Returns whether the failure of a trial may be the fault of another machine.
pub fn blames_others(name: &str) -> bool {
    name.starts_with(ONE_NODE) || name == API
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Passed,
    /// There is no evidence either way.
    Skipped,
    /// Only the pods that ask for the feature are affected.
    Limited,
    Failed,
}

/// Result of the trial of one feature that pods rely on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    pub name: String,
    pub outcome: Outcome,
    pub message: String,
    pub remedy: String,
}

impl Trial {
    pub fn passed(name: &str, message: impl Into<String>) -> Trial {
        Trial {
            name: name.to_owned(),
            outcome: Outcome::Passed,
            message: message.into(),
            remedy: String::new(),
        }
    }

    pub fn skipped(name: &str, reason: &str) -> Trial {
        Trial { outcome: Outcome::Skipped, ..Trial::passed(name, format!("not tried: {reason}")) }
    }

    pub fn failed(name: &str, message: impl Into<String>, remedy: impl Into<String>) -> Trial {
        Trial { outcome: Outcome::Failed, remedy: remedy.into(), ..Trial::passed(name, message) }
    }
}

/// Returns all trials of the pod network as skipped.
pub fn skip_network(reason: &str) -> Vec<Trial> {
    [DNS, SERVICES, OTHER_NODES].map(|name| Trial::skipped(name, reason)).into()
}

/// Returns whether a condition is True and current. A kubelet that has replaced the agent leaves it as it was.
pub fn has_problem(node: &Node, kind: &str) -> bool {
    let reported = node.condition("Ready").and_then(|ready| ready.last_heartbeat_time.as_ref());
    node.condition_with(kind, "True").is_some_and(|problem| problem.last_heartbeat_time.as_ref() >= reported)
}
