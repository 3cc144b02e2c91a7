//! Pods, in the order of their life: deletion, end, scheduling, node, containers, readiness.

use anyhow::Result;
use api::accessors::Conditions;
use rules::volume_transfer::MOVE_FINALIZER;

use super::answer::Answer;
use super::objects::{CLAIM, Lookup, NODE, Object, Objects, items, text};
use super::{claim, container, failover, local_volume, node};

pub fn examine(objects: &Objects, pod: &Object) -> Result<Answer> {
    let own = by_own_state(objects, pod)?;
    let is_held_by_move = items(&pod["metadata"]["finalizers"]).any(|name| text(name) == MOVE_FINALIZER);
    let is_stuck_on_node = own.is_held_up() && pod["spec"]["nodeName"].is_string() && !pod.has_ended();
    for name in claim::names_in(pod).filter(|_| is_held_by_move || is_stuck_on_node) {
        if let Lookup::Found(claim) = objects.get(CLAIM, pod.namespace(), &name)?
            && let Some(answer) = local_volume::examine(objects, &claim)?
        {
            // The usual advice for a finalizer is to remove it.
            return Ok(if is_held_by_move { answer.via(pod) } else { own.and(answer) });
        }
    }
    Ok(own)
}

/// Returns the answer for one of the deleted pods that their nodes have yet to stop.
pub fn first_stopping(objects: &Objects, pods: &[Object]) -> Result<Option<Answer>> {
    if let Some(answer) = failover::first_unconfirmed(objects, pods)? {
        return Ok(Some(answer));
    }
    let is_stopping =
        |pod: &&Object| pod.is_deleting() && !pod.has_ended() && pod["spec"]["nodeName"].is_string();
    pods.iter().find(is_stopping).map(|pod| examine(objects, pod)).transpose()
}

fn by_own_state(objects: &Objects, pod: &Object) -> Result<Answer> {
    let status = &pod["status"];
    if let Some(answer) =
        Answer::for_finalizers(pod).filter(|_| pod.has_ended() || pod["spec"]["nodeName"].is_null())
    {
        return Ok(answer);
    }
    if status["phase"] == "Succeeded" {
        return Ok(Answer::fine(pod, "has completed"));
    }
    if status["phase"] == "Failed" && status["reason"].is_string() {
        let cause = format!("has failed ({}): {}", text(&status["reason"]), text(&status["message"]));
        return Ok(Answer::held_up(
            pod,
            cause,
            format!("It does not restart: {}", pod.kubectl("delete", "")),
        ));
    }
    let Some(node) = pod["spec"]["nodeName"].as_str() else { return unscheduled(objects, pod) };
    if pod.has_ended() {
        return on_node(objects, pod, node);
    }
    let found = objects.get(NODE, "", node)?;
    let problem = match &found {
        Lookup::Found(found) if !pod.is_deleting() => {
            node::failed_trial(found, pod["spec"]["hostNetwork"] != true)
        }
        _ => None,
    };
    if let Some(answer) = unavailable_node(objects, pod, node, found)? {
        return Ok(answer);
    }
    let own = on_node(objects, pod, node)?;
    Ok(match problem {
        Some(problem) => own.and(problem.via(pod)),
        None => own,
    })
}

fn on_node(objects: &Objects, pod: &Object, node: &str) -> Result<Answer> {
    if pod.is_deleting() {
        let cause =
            format!("its containers may take until {} to stop", text(&pod["metadata"]["deletionTimestamp"]));
        return Ok(Answer::held_up(
            pod,
            cause,
            format!("To stop them now: {}", pod.kubectl("delete", "--now")),
        ));
    }
    if pod.condition_with("Ready", "True").is_some() {
        let fine = || Answer::fine(pod, format!("is running and ready on {node}"));
        return Ok(failover::unfenced(pod)?.unwrap_or_else(fine));
    }
    if let Some(answer) = container::examine_all(objects, pod)? {
        return Ok(answer);
    }
    let mut gates = items(&pod["spec"]["readinessGates"]).map(|gate| text(&gate["conditionType"]));
    Ok(match gates.find(|gate| pod.condition_with(gate, "True").is_none()) {
        Some(gate) => Answer::held_up(
            pod,
            format!("waits for its readiness gate {gate}"),
            format!("Check the controller that sets this condition: {}", pod.kubectl("describe", "")),
        ),
        None => Answer::held_up(
            pod,
            format!("is starting on {node}"),
            format!("Wait: {}", pod.kubectl("get", "--watch")),
        ),
    })
}

fn unavailable_node(objects: &Objects, pod: &Object, name: &str, found: Lookup) -> Result<Option<Answer>> {
    Ok(match found {
        Lookup::Found(node) => {
            let needs_agent = pod.is_deleting() || pod.condition_with("Ready", "True").is_none();
            let stalled = node::stalled(&node).filter(|_| needs_agent).or_else(|| node::without_agent(&node));
            let exclusive = failover::on_unreachable_node(objects, pod, &node)?;
            exclusive.or_else(|| node::not_ready(&node)).or(stalled).map(|answer| answer.via(pod))
        }
        Lookup::Missing => {
            let help = format!("A pod cannot change its node: {}", pod.kubectl("delete", "--force"));
            Some(Answer::held_up(pod, format!("its node {name} does not exist"), help))
        }
        // Users of one namespace cannot read nodes. The pod's own status may still have the answer.
        Lookup::Forbidden(_) => failover::blocked(objects, pod)?,
    })
}

fn unscheduled(objects: &Objects, pod: &Object) -> Result<Answer> {
    let spec = &pod["spec"];
    let gates: Vec<_> = items(&spec["schedulingGates"]).map(|gate| text(&gate["name"])).collect();
    if !gates.is_empty() {
        let patch = pod.kubectl("patch", r#"--type=merge -p '{"spec":{"schedulingGates":null}}'"#);
        let help = format!("Check the controller of the gate, or: {patch}");
        return Ok(Answer::held_up(pod, format!("waits for its scheduling gate {}", gates.join(", ")), help));
    }
    let mut size_advice = None;
    for name in claim::names_in(pod) {
        match objects.get(CLAIM, pod.namespace(), &name)? {
            Lookup::Found(claim) => {
                if let Some(answer) = claim::unusable(objects, &claim)? {
                    return Ok(answer.via(pod));
                }
                size_advice = size_advice.or(super::volume_size::scheduling_advice(objects, pod, &claim)?);
            }
            Lookup::Missing => {
                let help = format!("Create it, or use another one: {}", pod.kubectl_nearby("get pvc"));
                return Ok(Answer::held_up(
                    pod,
                    format!("its PersistentVolumeClaim {name} does not exist"),
                    help,
                ));
            }
            Lookup::Forbidden(_) => {}
        }
    }
    let Some(condition) = pod.condition_with("PodScheduled", "False") else {
        let cause = format!("the scheduler {} has not handled it", text(&spec["schedulerName"]));
        return Ok(Answer::held_up(
            pod,
            cause,
            "Check that this scheduler runs: kubectl -n kube-system get leases",
        ));
    };
    if let Some(node) = pod["status"]["nominatedNodeName"].as_str() {
        let help = format!("Wait: kubectl get pods -A --field-selector spec.nodeName={node} --watch");
        return Ok(Answer::held_up(pod, format!("waits for the room that is kept for it on {node}"), help));
    }
    let advice = objects.event(pod, |event| event["reason"] == "SchedulingAdvice")?;
    let message = text(&condition["message"]);
    // The rest is about preemption.
    let filters = message.split(" preemption: ").next().unwrap_or(message);
    let cause = format!("cannot be scheduled: {}", filters.trim_end_matches("no new claims to deallocate,"));
    let help = size_advice
        .unwrap_or_else(|| format!("{} Details: kubectl describe nodes", advice.unwrap_or_default()));
    Ok(Answer::held_up(pod, cause, help))
}
