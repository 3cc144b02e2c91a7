//! Nodes: readiness, pressure, and what keeps a drain from ending.

use api::accessors::Conditions;
use api::well_known::FENCED_CONDITION;
use rules::fencing::conditions::REQUESTED;
use rules::trials::{MACHINE_PROBLEM, POD_NETWORK_PROBLEM, REMEDY_SEPARATOR};

use super::{deletion, failover};
use crate::answer::Answer;
use crate::kinds::{BUDGET, NODE, POD};
use crate::object::{Object, items, text};
use crate::snapshot::{Filter, Read, Snapshot};

/// Examines a node with the pods on it.
pub fn examine(snapshot: &Snapshot, node: &Object) -> Read<Answer> {
    let own = deletion::finalizers(snapshot, node).unwrap_or_else(|| by_own_state(node));
    let pods = match snapshot.select(POD, "", Filter::Field("spec.nodeName", node.name())) {
        Ok(pods) => pods,
        Err(unread) => return if own.is_healthy() { Err(unread) } else { Ok(own) },
    };
    if let Some(answer) = waiting_pod(snapshot, node, &pods)? {
        return Ok(answer);
    }
    let unfenced = failover::first_unfenced(&pods).map(|found| found.map(|answer| answer.via(node)));
    Ok(own.and(Answer::worst(node, [blocked_drain(snapshot, node, &pods), unfenced])))
}

/// Examines only the Node object.
pub fn by_own_state(node: &Object) -> Answer {
    let found = not_ready(node).or_else(|| stalled(node)).or_else(|| without_agent(node));
    if let Some(answer) = found.or_else(|| under_pressure(node)).or_else(|| failed_trial(node, true)) {
        return answer;
    }
    let checked = ["it reports, and is ready", "no pressure, and no failed trial"];
    if node["spec"]["unschedulable"] != true {
        return Answer::healthy(node, "is ready", &checked);
    }
    let help = format!("When it is ready for them: kubectl uncordon {}", node.name());
    Answer::healthy(node, "is cordoned: it gets no new pods", &checked).with_help(help)
}

fn under_pressure(node: &Object) -> Option<Answer> {
    let remedies = [
        ("DiskPressure", "Free space on the disk of its data directory. On its machine: df -h"),
        ("MemoryPressure", "Limit the pods that use the most memory: kubectl top pods -A --sort-by=memory"),
        ("PIDPressure", "Find the program with the most processes on its machine: ps -eLf"),
        ("NetworkUnavailable", "Check the pods of the network plugin: kubectl get pods -A -o wide"),
    ];
    remedies.into_iter().find_map(|(kind, help)| {
        let condition = node.condition_with(kind, "True")?;
        Some(Answer::broken(node, format!("has {kind}: {}", text(&condition["message"])), help))
    })
}

/// Returns the answer for a cordoned node with a pod that its budget protects.
fn blocked_drain(snapshot: &Snapshot, node: &Object, pods: &[&Object]) -> Read<Option<Answer>> {
    if node["spec"]["unschedulable"] != true {
        return Ok(None);
    }
    let budgets = snapshot.list(BUDGET, "")?;
    Ok(budgets.into_iter().filter(|budget| budget["status"]["disruptionsAllowed"] == 0).find_map(|budget| {
        let pod = pods.iter().find(|pod| {
            pod.namespace() == budget.namespace()
                && !pod.has_ended()
                && pod.matches(&budget["spec"]["selector"])
        })?;
        let help =
            format!("Add ready replicas on other nodes, or relax the budget: {}", budget.kubectl("edit", ""));
        Some(
            Answer::unknown(budget, format!("allows no eviction of {pod}, so a drain waits"), help).via(node),
        )
    }))
}

/// Returns the answer for an unreachable node with a pod that asks for fencing. Pods that lack it come first.
fn waiting_pod(snapshot: &Snapshot, node: &Object, pods: &[&Object]) -> Read<Option<Answer>> {
    if node.is_deleting() || node.condition_with("Ready", "Unknown").is_none() {
        return Ok(None);
    }
    let asking =
        pods.iter().filter(|pod| !pod.has_ended() && pod.condition_with(REQUESTED, "True").is_some());
    match asking.min_by_key(|pod| pod.condition_with(FENCED_CONDITION, "True").is_some()) {
        Some(pod) => failover::on_unreachable_node(snapshot, pod, node),
        None => Ok(None),
    }
}

/// Returns the answer for a node that is still ready, but whose disk, agent or runtime does not work.
pub fn stalled(node: &Object) -> Option<Answer> {
    let ready =
        node.condition_with("Ready", "True").filter(|ready| ready["reason"] == rules::nodes::STALLED)?;
    let cause = format!("cannot start or stop pods: {}", text(&ready["message"]));
    Some(Answer::broken(
        node,
        cause,
        "On its machine: dmesg; journalctl -u trireme-agent || tail /var/log/trireme-agent.log",
    ))
}

/// Returns the answer for a node that is still ready, but has the taint of missing heartbeats.
pub fn without_agent(node: &Object) -> Option<Answer> {
    let ready =
        node.condition_with("Ready", "True").filter(|ready| ready["reason"] != rules::nodes::STALLED)?;
    let taint =
        items(&node["spec"]["taints"]).find(|taint| taint["key"] == "node.kubernetes.io/not-ready")?;
    if text(&taint["timeAdded"]) <= text(&ready["lastTransitionTime"]) {
        let help = "If this lasts, check that the controllers run: trireme why -A";
        return Some(Answer::unknown(node, "has become ready, but still has the taint not-ready", help));
    }
    let cause = "its agent has stopped sending heartbeats, so the status of its pods may be outdated";
    let is_tunneled = node["metadata"]["labels"][rules::nodes::TUNNELED_LABEL] == "true";
    let help = if is_tunneled {
        "Check its uplink. On its machine: trireme status"
    } else {
        "On its machine: trireme status"
    };
    Some(Answer::broken(node, cause.to_owned(), help))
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

/// Returns the answer for the first of the running pods whose status cannot be trusted, or on whose node a trial fails.
pub fn first_with_problem(snapshot: &Snapshot, pods: &[&Object]) -> Read<Option<Answer>> {
    let problem = |pod: &Object| {
        let node = snapshot.get(NODE, "", text(&pod["spec"]["nodeName"]))?;
        let trial = |node| failed_trial(node, pod["spec"]["hostNetwork"] != true);
        let found =
            node.and_then(|node| not_ready(node).or_else(|| without_agent(node)).or_else(|| trial(node)));
        Ok(found.map(|answer| answer.via(pod)))
    };
    // All nodes are asked for before the first failure returns.
    let found = Vec::from_iter(pods.iter().filter(|pod| !pod.is_deleting()).map(|pod| problem(pod)));
    found.into_iter().find_map(Read::transpose).transpose()
}

fn with_remedy(node: &Object, state: &str, message: &str) -> Answer {
    let (cause, remedy) = message.split_once(REMEDY_SEPARATOR).unwrap_or((message, "trireme check"));
    Answer::broken(node, format!("{state}: {cause}"), format!("On the machine of {}: {remedy}", node.name()))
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
    Some(Answer::broken(
        node,
        cause,
        "On its machine: trireme status; journalctl -u trireme-agent || tail /var/log/trireme-agent.log",
    ))
}
