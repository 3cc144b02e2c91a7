//! Fencing that is missing, and pods that stay on an unreachable node.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use anyhow::Result;
use api::accessors::Conditions;
use api::annotations::FENCING;
use api::well_known::FENCED_CONDITION;
use fencing::{Terms, release_delay};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use rules::fencing::conditions::{REQUESTED, declared};
use rules::fencing::must_run_once;
use rules::nodes::has_agent;

use super::answer::Answer;
use super::claim;
use super::objects::{CLAIM, Lookup, NODE, Object, Objects, items, text};
use crate::unfenced::missing_fencing;

/// Returns the answer for a pod that asks for fencing and lacks it.
pub fn unfenced(pod: &Object) -> Result<Option<Answer>> {
    if pod.is_deleting() || !items(&pod["status"]["conditions"]).any(|own| own["type"] == REQUESTED) {
        return Ok(None);
    }
    Ok(missing_fencing(&pod.decode::<Pod>()?).map(|missing| {
        Answer::held_up(
            pod,
            format!("asks for fencing, but is not fenced: {}", missing.reason),
            missing.remedy,
        )
    }))
}

pub fn first_unfenced(pods: &[Object]) -> Result<Option<Answer>> {
    pods.iter().find_map(|pod| unfenced(pod).transpose()).transpose()
}

/// Returns the answer for a node, if it is unreachable and the pod is exclusive or terminating.
pub fn on_unreachable_node(objects: &Objects, pod: &Object, node: &Object) -> Result<Option<Answer>> {
    let Some(ready) = node.condition_with("Ready", "Unknown") else { return Ok(None) };
    let decoded: Pod = pod.decode()?;
    let is_binding = has_agent(&node.decode::<Node>()?);
    let since = text(&ready["lastTransitionTime"]);
    let (state, help) = match declared(&decoded).filter(|_| is_binding) {
        Some(terms) => match obstacle(objects, pod, since)? {
            Some(message) => (blocked_state(&message), blocked_help(node.name())),
            None => (
                schedule(&terms),
                format!(
                    "The node has been unreachable since {since}. Wait: {}",
                    pod.kubectl("get", "--watch")
                ),
            ),
        },
        None if pod.is_deleting() || is_exclusive(objects, pod, &decoded)? => (
            format!("may still run there, and is not fenced: {}", unfenced_reason(&decoded)),
            format!("Bring the node back. {}", manual_release(node.name())),
        ),
        None => return Ok(None),
    };
    Ok(Some(Answer::held_up(node, format!("its agent does not report to the servers; {pod} {state}"), help)))
}

/// Returns the answer for the first terminating pod whose node cannot confirm its end.
pub fn first_unconfirmed(objects: &Objects, pods: &[Object]) -> Result<Option<Answer>> {
    let mut seen = HashSet::new();
    for pod in pods.iter().filter(|pod| pod.is_deleting()) {
        let name = text(&pod["spec"]["nodeName"]);
        if !name.is_empty()
            && seen.insert(name)
            && let Lookup::Found(node) = objects.get(NODE, "", name)?
            && let Some(answer) = on_unreachable_node(objects, pod, &node)?
        {
            return Ok(Some(answer.via(pod)));
        }
    }
    Ok(None)
}

/// Returns the answer for a fenced pod whose failover is blocked, without reading its node.
pub fn blocked(objects: &Objects, pod: &Object) -> Result<Option<Answer>> {
    let Some(unready) =
        pod.condition_with(FENCED_CONDITION, "True").and(pod.condition_with("Ready", "False"))
    else {
        return Ok(None);
    };
    let message = obstacle(objects, pod, text(&unready["lastTransitionTime"]))?;
    let node = text(&pod["spec"]["nodeName"]);
    Ok(message.map(|message| Answer::held_up(pod, blocked_state(&message), blocked_help(node))))
}

/// Returns why the servers do not release the pod. Events before `since` are about an earlier failure.
fn obstacle(objects: &Objects, pod: &Object, since: &str) -> Result<Option<String>> {
    objects.event(pod, |event| event["reason"] == "FailoverBlocked" && text(&event["lastTimestamp"]) >= since)
}

fn is_exclusive(objects: &Objects, pod: &Object, decoded: &Pod) -> Result<bool> {
    let mut claims = HashMap::new();
    for name in claim::names_in(pod) {
        if let Lookup::Found(claim) = objects.get(CLAIM, pod.namespace(), &name)? {
            claims.insert(name, Arc::new(claim.decode::<PersistentVolumeClaim>()?));
        }
    }
    Ok(must_run_once(decoded, |name| claims.get(name).cloned()))
}

fn schedule(terms: &Terms) -> String {
    let witnesses: Vec<&str> = terms.witnesses.iter().map(|witness| witness.node.as_str()).collect();
    format!(
        "is fenced: its termination begins {} s after the node's last contact, and it is replaced after {} s, \
         with the consent of {} of its witnesses ({})",
        terms.limits.stop_after_seconds,
        release_delay(terms.limits).as_millis().div_ceil(1000),
        terms.consents_needed(),
        witnesses.join(", ")
    )
}

fn unfenced_reason(pod: &Pod) -> String {
    match missing_fencing(pod) {
        Some(missing) => missing.reason,
        None if declared(pod).is_some() => "its node has a kubelet".to_owned(),
        None => format!("it did not ask for that with the annotation {FENCING}=true, or cannot be fenced"),
    }
}

fn blocked_state(message: &str) -> String {
    format!("is fenced, but its failover is blocked. {message}")
}

fn blocked_help(node: &str) -> String {
    format!("Restore the servers' connection to the node or to its witnesses. {}", manual_release(node))
}

fn manual_release(node: &str) -> String {
    format!(
        "Or power off its machine, and only then release its pods; those with local volumes need a restore: \
         kubectl taint node {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
    )
}
