//! Nodes: readiness, pressure, and what keeps a drain from ending.

use anyhow::Result;
use api::accessors::Conditions;
use api::well_known::FENCED_CONDITION;
use kube::api::ListParams;
use rules::fencing::conditions::REQUESTED;
use rules::trials::{MACHINE_PROBLEM, POD_NETWORK_PROBLEM, REMEDY_SEPARATOR};

use super::answer::Answer;
use super::failover;
use super::objects::{BUDGET, Object, Objects, POD, text};

pub fn examine(objects: &Objects, node: &Object) -> Result<Answer> {
    if let Some(answer) = waiting_pod(objects, node)? {
        return Ok(answer);
    }
    if let Some(answer) = Answer::for_finalizers(node)
        .or_else(|| not_ready(node))
        .or_else(|| stalled(node))
        .or_else(|| without_agent(node))
    {
        return Ok(answer);
    }
    for (kind, help) in [
        ("DiskPressure", "Free space on the disk of its data directory. On its machine: df -h"),
        ("MemoryPressure", "Limit the pods that use the most memory: kubectl top pods -A --sort-by=memory"),
        ("PIDPressure", "Find the program with the most processes on its machine: ps -eLf"),
        ("NetworkUnavailable", "Check the pods of the network plugin: kubectl get pods -A -o wide"),
    ] {
        if let Some(condition) = node.condition_with(kind, "True") {
            return Ok(Answer::held_up(node, format!("has {kind}: {}", text(&condition["message"])), help));
        }
    }
    if node["spec"]["unschedulable"] != true {
        return failed_trial(node, true).map_or_else(|| schedulable(objects, node), Ok);
    }
    let on_node = ListParams::default().fields(&format!("spec.nodeName={}", node.name()));
    let pods = objects.list(POD, "", &on_node)?;
    let budgets = objects.list(BUDGET, "", &ListParams::default())?;
    for budget in budgets.iter().filter(|budget| budget["status"]["disruptionsAllowed"] == 0) {
        let is_protected = |pod: &&Object| {
            pod.namespace() == budget.namespace()
                && !pod.has_ended()
                && pod.matches(&budget["spec"]["selector"])
        };
        if let Some(pod) = pods.iter().find(is_protected) {
            let help = format!(
                "Add ready replicas on other nodes, or relax the budget: {}",
                budget.kubectl("edit", "")
            );
            return Ok(Answer::held_up(
                budget,
                format!("allows no eviction of {pod}, so a drain waits"),
                help,
            )
            .via(node));
        }
    }
    if let Some(answer) = failed_trial(node, true) {
        return Ok(answer);
    }
    Ok(Answer::held_up(
        node,
        "is cordoned: it gets no new pods",
        format!("When it is ready for them: kubectl uncordon {}", node.name()),
    ))
}

/// Returns the answer for an unreachable node with a pod that asks for fencing. Pods that lack it come first.
fn waiting_pod(objects: &Objects, node: &Object) -> Result<Option<Answer>> {
    if node.is_deleting() || node.condition_with("Ready", "Unknown").is_none() {
        return Ok(None);
    }
    let Some(pods) = objects.pods_on(node)? else { return Ok(None) };
    let asking =
        pods.iter().filter(|pod| !pod.has_ended() && pod.condition_with(REQUESTED, "True").is_some());
    match asking.min_by_key(|pod| pod.condition_with(FENCED_CONDITION, "True").is_some()) {
        Some(pod) => failover::on_unreachable_node(objects, pod, node),
        None => Ok(None),
    }
}

fn schedulable(objects: &Objects, node: &Object) -> Result<Answer> {
    let Some(pods) = objects.pods_on(node)? else {
        return Ok(Answer::fine(node, "is ready; checking its fencing needs the permission to list pods"));
    };
    Ok(match failover::first_unfenced(&pods)? {
        Some(answer) => answer.via(node),
        None => Answer::fine(node, "is ready"),
    })
}

/// Returns the answer for a node that is still ready, but whose disk, agent or runtime does not work.
pub fn stalled(node: &Object) -> Option<Answer> {
    let ready =
        node.condition_with("Ready", "True").filter(|ready| ready["reason"] == rules::nodes::STALLED)?;
    let cause = format!("cannot start or stop pods: {}", text(&ready["message"]));
    Some(Answer::held_up(
        node,
        cause,
        "On its machine: dmesg; journalctl -u trireme-agent || tail /var/log/trireme-agent.log",
    ))
}

/// Returns the answer for a node that is still ready, but has the taint of missing heartbeats.
pub fn without_agent(node: &Object) -> Option<Answer> {
    node.condition_with("Ready", "True").filter(|ready| ready["reason"] != rules::nodes::STALLED)?;
    node["spec"]["taints"].as_array()?.iter().find(|taint| taint["key"] == "node.kubernetes.io/not-ready")?;
    let cause = "its agent has stopped sending heartbeats, so the status of its pods may be outdated";
    Some(Answer::held_up(node, cause.to_owned(), "On its machine: trireme status"))
}

/// Returns the answer for a node on which a trial fails.
pub fn failed_trial(node: &Object, uses_pod_network: bool) -> Option<Answer> {
    let reported = text(&node.condition_with("Ready", "True")?["lastHeartbeatTime"]);
    let mut kinds = uses_pod_network.then_some(POD_NETWORK_PROBLEM).into_iter().chain([MACHINE_PROBLEM]);
    kinds.find_map(|kind| {
        // A kubelet that has replaced the agent leaves the condition as it was.
        let problem =
            node.condition_with(kind, "True").filter(|own| text(&own["lastHeartbeatTime"]) >= reported)?;
        Some(with_remedy(node, &format!("has {kind}"), text(&problem["message"])))
    })
}

/// Returns the answer for a running pod on whose node a trial fails.
pub fn first_with_failed_trial(objects: &Objects, pods: &[Object]) -> Result<Option<Answer>> {
    let mut nodes = objects.visible_nodes()?;
    nodes.retain(|node| failed_trial(node, true).is_some());
    Ok(pods.iter().filter(|pod| !pod.has_ended() && !pod.is_deleting()).find_map(|pod| {
        let node = nodes.iter().find(|node| pod["spec"]["nodeName"] == node.name())?;
        Some(failed_trial(node, pod["spec"]["hostNetwork"] != true)?.via(pod))
    }))
}

fn with_remedy(node: &Object, state: &str, message: &str) -> Answer {
    let (cause, remedy) = message.split_once(REMEDY_SEPARATOR).unwrap_or((message, "trireme check"));
    Answer::held_up(node, format!("{state}: {cause}"), format!("On the machine of {}: {remedy}", node.name()))
}

/// Returns the answer for a node that is not ready.
pub fn not_ready(node: &Object) -> Option<Answer> {
    if node.condition_with("Ready", "True").is_some() {
        return None;
    }
    let cause = match node.condition_with("Ready", "False") {
        Some(condition) if text(&condition["message"]).contains(REMEDY_SEPARATOR) => {
            return Some(with_remedy(node, "is not ready", text(&condition["message"])));
        }
        Some(condition) => format!("is not ready: {}", text(&condition["message"])),
        None => "its agent does not report to the servers".to_owned(),
    };
    Some(Answer::held_up(
        node,
        cause,
        "On its machine: trireme status; journalctl -u trireme-agent || tail /var/log/trireme-agent.log",
    ))
}
