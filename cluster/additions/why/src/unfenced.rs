//! Pods that ask for fencing but are not fenced: the reason and the remedy.

use api::accessors::Conditions;
use api::annotations::FENCING;
use api::well_known::FENCED_CONDITION;
use k8s_openapi::api::core::v1::Pod;
use rules::fencing::conditions::{REQUESTED, Unfenced, declared};

/// The withdrawals that last, each with its reason and remedy.
const WITHDRAWALS: [(Unfenced, &str, &str); 4] = [
    (
        Unfenced::NoOtherNode,
        "no other node is ready to be a witness",
        "Add or repair a second node with a Trireme agent: kubectl get nodes",
    ),
    (
        Unfenced::WitnessesUnreachable,
        "no other node responds as a witness",
        "Open port 10250 between the nodes. A node behind NAT must reach the internal address of another one: kubectl get nodes -o wide",
    ),
    (
        Unfenced::GuardFailed,
        "the node cannot set up the guard process",
        "Check the node's disk. On its machine: dmesg; journalctl -u trireme-agent || tail /var/log/trireme-agent.log",
    ),
    (
        Unfenced::AgentStopped,
        "the node's agent was stopped",
        "Start the agent. On its machine: trireme status",
    ),
];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MissingFencing {
    pub reason: String,
    pub remedy: String,
}

/// Returns `None` if the pod is fenced, does not ask for it, or has ended.
pub fn missing_fencing(pod: &Pod) -> Option<MissingFencing> {
    let request = pod.condition(REQUESTED)?;
    let has_ended = matches!(pod.status.as_ref()?.phase.as_deref(), Some("Succeeded" | "Failed"));
    if has_ended
        || declared(pod).is_some()
        || request.reason.as_deref() == Some(Unfenced::NotRequested.reason())
    {
        return None;
    }
    if request.status != "True" {
        let message = request.message.as_deref().unwrap_or_default();
        return Some(MissingFencing {
            reason: message.trim_start_matches("The pod is not fenced: ").trim_end_matches('.').to_owned(),
            remedy: format!("Correct or remove the annotation {FENCING}."),
        });
    }
    let withdrawal = pod.condition(FENCED_CONDITION).and_then(|condition| condition.reason.as_deref());
    let (reason, remedy) = match WITHDRAWALS.iter().find(|(cause, ..)| withdrawal == Some(cause.reason())) {
        Some((_, reason, remedy)) => (*reason, *remedy),
        None => (
            "the node has not declared the fencing",
            "If this lasts, check that its agent runs: kubectl get nodes",
        ),
    };
    Some(MissingFencing { reason: reason.to_owned(), remedy: remedy.to_owned() })
}
