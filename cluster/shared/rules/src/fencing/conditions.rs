//! The two conditions of a fenced pod: the request of the servers, and the declaration of its node.
//!
//! They are in the status, which tenants cannot write. While a condition is true, its message is JSON. Otherwise it says why not.

use api::accessors::Conditions;
use api::well_known::FENCED_CONDITION;
use fencing::{Limits, Terms};
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

/// Type of the condition with which the servers ask a node to fence the pod.
pub const REQUESTED: &str = "trireme.io/FencingRequested";

/// Why a node does not fence a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfenced {
    NotRequested,
    Starting,
    NoOtherNode,
    WitnessesUnreachable,
    GuardFailed,
    AgentStopped,
}

impl Unfenced {
    /// Returns the reason of the condition.
    pub fn reason(self) -> &'static str {
        match self {
            Unfenced::NotRequested => "NotRequested",
            Unfenced::Starting => "Starting",
            Unfenced::NoOtherNode => "NoOtherNode",
            Unfenced::WitnessesUnreachable => "WitnessesUnreachable",
            Unfenced::GuardFailed => "GuardFailed",
            Unfenced::AgentStopped => "AgentStopped",
        }
    }

    pub fn explanation(self) -> &'static str {
        match self {
            Unfenced::NotRequested => "The pod no longer asks for fencing",
            Unfenced::Starting => "The node is setting up the pod's fencing",
            Unfenced::NoOtherNode => "No other node with a Trireme agent is ready to be a witness",
            Unfenced::WitnessesUnreachable => {
                "No other node responds as a witness. Open port 10250 between the nodes. A node behind NAT must reach the internal address of another node"
            }
            Unfenced::GuardFailed => {
                "The node cannot set up the pod's guard. Check its disk and the log of its agent"
            }
            Unfenced::AgentStopped => "The node's agent was stopped",
        }
    }

    /// Returns whether an administrator has to act.
    pub fn is_fault(self) -> bool {
        matches!(self, Unfenced::WitnessesUnreachable | Unfenced::GuardFailed)
    }
}

fn message_if_true<'p>(pod: &'p Pod, kind: &str) -> Option<&'p str> {
    pod.condition_with(kind, "True")?.message.as_deref()
}

/// Returns whether the pod has a declaration, or may get one from a write that is under way.
pub fn may_be_declared(pod: &Pod) -> bool {
    message_if_true(pod, REQUESTED).or(message_if_true(pod, FENCED_CONDITION)).is_some()
}

/// Returns the limits with which the servers ask for the pod to be fenced.
pub fn requested(pod: &Pod) -> Option<Limits> {
    serde_json::from_str(message_if_true(pod, REQUESTED)?).ok()
}

/// Returns the terms that the pod's node has declared. An unreadable declaration releases nothing, and the node replaces it.
pub fn declared(pod: &Pod) -> Option<Terms> {
    serde_json::from_str(message_if_true(pod, FENCED_CONDITION)?).ok()
}

/// Returns whether the pod has this declaration or withdrawal.
pub fn shows(pod: &Pod, declaration: Result<&Terms, Unfenced>) -> bool {
    match (declaration, pod.condition(FENCED_CONDITION)) {
        (Ok(terms), _) => declared(pod).as_ref() == Some(terms),
        (Err(cause), Some(found)) => {
            found.status == "False" && found.reason.as_deref() == Some(cause.reason())
        }
        (Err(cause), None) => matches!(cause, Unfenced::NotRequested | Unfenced::Starting),
    }
}

/// Returns the patch that declares terms, or withdraws them.
///
/// The message names the version that it replaces. So the write always changes the pod, and no earlier write or release can follow it.
pub fn declaration_patch(pod: &Pod, declaration: Result<&Terms, Unfenced>, now: Time) -> Value {
    let version = pod.metadata.resource_version.as_deref().unwrap_or_default();
    let (status, reason, message) = match declaration {
        Ok(terms) => {
            let mut message = json!(terms);
            message["revision"] = version.into();
            ("True", "Declared", message.to_string())
        }
        Err(cause) => ("False", cause.reason(), format!("{} (revision {version}).", cause.explanation())),
    };
    patch(pod, condition(FENCED_CONDITION, status, reason, message), now)
}

/// Returns a condition without a time.
pub fn condition(kind: &str, status: &str, reason: &str, message: String) -> PodCondition {
    PodCondition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        ..PodCondition::default()
    }
}

/// Returns the strategic merge patch of the status that sets a condition, and fails if the pod has changed.
pub fn patch(pod: &Pod, mut condition: PodCondition, now: Time) -> Value {
    let unchanged = pod.condition(&condition.type_).filter(|old| old.status == condition.status);
    condition.last_transition_time = unchanged.and_then(|old| old.last_transition_time.clone()).or(Some(now));
    json!({
        "metadata": { "uid": pod.metadata.uid, "resourceVersion": pod.metadata.resource_version },
        "status": { "conditions": [condition] },
    })
}
