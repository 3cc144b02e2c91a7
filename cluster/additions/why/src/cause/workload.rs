//! Deployments, ReplicaSets, StatefulSets, DaemonSets and Jobs: pods that are refused, and pods that are held up.

use anyhow::Result;
use api::accessors::Conditions;
use kube::api::ListParams;

use super::answer::Answer;
use super::objects::{DAEMON_SET, DEPLOYMENT, JOB, Kind, Object, Objects, POD, REPLICA_SET, items, text};
use super::{failover, node, pod, rollout};
use terminal::plural::counted;

/// Number of unready pods that are examined for a cause.
const EXAMINED_PODS: usize = 10;

pub fn examine(objects: &Objects, workload: &Object) -> Result<Answer> {
    Ok(rollout::with_waiting_roll(workload, examine_state(objects, workload)?))
}

fn examine_state(objects: &Objects, workload: &Object) -> Result<Answer> {
    if let Some(answer) = awaited_pod(objects, workload)? {
        return Ok(answer.via(workload));
    }
    if let Some(answer) = Answer::for_finalizers(workload).or_else(|| paused(workload)) {
        return Ok(answer);
    }
    if workload.kind == JOB && workload.condition_with("Complete", "True").is_some() {
        return Ok(Answer::fine(workload, "has completed"));
    }
    let cause = match workload.kind == DEPLOYMENT {
        true => in_replica_sets(objects, workload)?,
        false => in_pods(objects, workload)?,
    };
    if let Some(answer) = cause {
        return Ok(answer);
    }
    let describe = format!("Details: {}", workload.kubectl("describe", ""));
    if let Some(failed) = workload.condition_with("Failed", "True") {
        return Ok(Answer::held_up(workload, format!("has failed: {}", text(&failed["message"])), describe));
    }
    let (desired, ready) = counts(workload);
    let pods = counted(desired, "pod", "pods");
    let state = format!("{ready} of {pods} {} ready", if ready == 1 || desired == 1 { "is" } else { "are" });
    if ready < desired {
        return Ok(Answer::held_up(workload, state, describe));
    }
    Ok(match in_ready_pods(objects, workload)?.or_else(|| rollout::unfinished(workload, desired)) {
        Some(answer) => answer,
        None if ready > desired => {
            Answer::held_up(workload, format!("is scaling down from {ready} to {pods}"), describe)
        }
        None => Answer::fine(workload, state),
    })
}

/// Returns the answer for a terminating pod for which a foreground deletion waits, or a rollout if its node is unreachable.
fn awaited_pod(objects: &Objects, workload: &Object) -> Result<Option<Answer>> {
    let is_in_foreground =
        items(&workload["metadata"]["finalizers"]).any(|name| name == "foregroundDeletion");
    let has_no_new_pod = workload["status"]["updatedReplicas"].as_i64().unwrap_or(0) == 0;
    let is_recreating =
        workload["spec"]["strategy"]["type"] == "Recreate" && has_no_new_pod && counts(workload).0 > 0;
    if !is_in_foreground && !is_recreating {
        return Ok(None);
    }
    let first = if is_in_foreground { pod::first_stopping } else { failover::first_unconfirmed };
    first(objects, &selected(objects, POD, workload)?)
}

/// Returns the answer for the first of the pods that is held up.
pub fn first_held_up(objects: &Objects, pods: &[Object]) -> Result<Option<Answer>> {
    let is_suspect = |pod: &&Object| {
        pod.condition_with("Ready", "True").is_none() && pod["status"]["phase"] != "Succeeded"
    };
    let mut suspects: Vec<_> = pods.iter().filter(is_suspect).collect();
    suspects.sort_by_key(|pod| (pod.has_ended(), pod.is_deleting()));
    for pod in suspects.into_iter().take(EXAMINED_PODS) {
        let answer = pod::examine(objects, pod)?;
        if answer.is_held_up() {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}

/// Returns the answer for the first pod that lacks the fencing it asks for, or whose node fails a trial.
fn in_ready_pods(objects: &Objects, workload: &Object) -> Result<Option<Answer>> {
    if workload.kind != DEPLOYMENT {
        let pods = owned(objects, POD, workload)?;
        let answer = node::first_with_failed_trial(objects, &pods)?.or(failover::first_unfenced(&pods)?);
        return Ok(answer.map(|answer| answer.via(workload)));
    }
    for set in owned(objects, REPLICA_SET, workload)?.iter().filter(|set| set["spec"]["replicas"] != 0) {
        if let Some(answer) = in_ready_pods(objects, set)? {
            return Ok(Some(answer.via(workload)));
        }
    }
    Ok(None)
}

fn paused(workload: &Object) -> Option<Answer> {
    let spec = &workload["spec"];
    let (cause, command) = match () {
        () if spec["paused"] == true => ("its rollout is paused", workload.kubectl("rollout resume", "")),
        () if spec["suspend"] == true => {
            ("is suspended", workload.kubectl("patch", r#"-p '{"spec":{"suspend":false}}'"#))
        }
        () => return None,
    };
    Some(Answer::held_up(workload, cause, format!("Continue it: {command}")))
}

/// Returns the numbers of desired and of ready pods.
fn counts(workload: &Object) -> (i64, i64) {
    let status = &workload["status"];
    let (desired, ready) = match workload.kind {
        DAEMON_SET => (&status["desiredNumberScheduled"], &status["numberReady"]),
        JOB => (&status["active"], &status["ready"]),
        _ => (&workload["spec"]["replicas"], &status["readyReplicas"]),
    };
    (desired.as_i64().unwrap_or(0), ready.as_i64().unwrap_or(0))
}

fn selected(objects: &Objects, kind: Kind, owner: &Object) -> Result<Vec<Object>> {
    let params = ListParams::default().labels(&api::selector::format_value(&owner["spec"]["selector"]));
    objects.list(kind, owner.namespace(), &params)
}

fn owned(objects: &Objects, kind: Kind, owner: &Object) -> Result<Vec<Object>> {
    let mut found = selected(objects, kind, owner)?;
    found.retain(|object| object.is_owned_by(owner));
    Ok(found)
}

/// Examines the newest ReplicaSet first.
fn in_replica_sets(objects: &Objects, deployment: &Object) -> Result<Option<Answer>> {
    let mut sets = owned(objects, REPLICA_SET, deployment)?;
    let revision = |set: &Object| {
        text(&set["metadata"]["annotations"]["deployment.kubernetes.io/revision"]).parse::<u64>().ok()
    };
    sets.sort_by_key(|set| std::cmp::Reverse(revision(set)));
    for set in sets.iter().filter(|set| set["spec"]["replicas"] != 0) {
        if let Some(answer) = in_pods(objects, set)? {
            return Ok(Some(answer.via(deployment)));
        }
    }
    Ok(None)
}

fn in_pods(objects: &Objects, owner: &Object) -> Result<Option<Answer>> {
    let pods = owned(objects, POD, owner)?;
    let (desired, ready) = counts(owner);
    let existing = pods.iter().filter(|pod| !pod.has_ended()).count() as i64;
    let is_idle_job = owner.kind == JOB && existing == 0;
    if existing < desired || is_idle_job {
        // Events outlive their cause: the newest one about the creation of pods counts.
        let newest = objects.newest_event(owner, |event| {
            matches!(text(&event["reason"]), "FailedCreate" | "SuccessfulCreate")
        })?;
        let failed = newest.filter(|event| event["reason"] == "FailedCreate");
        let failure = owner
            .condition_with("ReplicaFailure", "True")
            .map(|condition| text(&condition["message"]).to_owned());
        if let Some(message) = failure.or(failed.map(|event| text(&event["message"]).to_owned())) {
            return Ok(Some(refused(owner, &message)));
        }
    }
    // During a surge, the status of a DaemonSet counts only the old pod of a node.
    let is_surging =
        owner.kind == DAEMON_SET && existing > desired && rollout::unfinished(owner, desired).is_some();
    // Failed pods that have been replaced are no cause.
    if ready >= desired && !is_idle_job && !is_surging {
        return Ok(None);
    }
    Ok(first_held_up(objects, &pods)?.map(|answer| answer.via(owner)))
}

/// Returns the answer for a controller whose pods the API refuses with `message`.
fn refused(owner: &Object, message: &str) -> Answer {
    let namespace = owner.namespace();
    let has = |part: &str| message.contains(part);
    let help = if has("quota") {
        format!("Change the pod's resources, or raise the quota: kubectl -n {namespace} describe quota")
    } else if has("webhook") {
        "Check the webhook and its Service: kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations".into()
    } else if has("PodSecurity") {
        format!(
            "Change the securityContext, or the namespace's level: kubectl get namespace {namespace} --show-labels"
        )
    } else if has("AdmissionPolicy") {
        "Change the pod, or the policy: kubectl describe validatingadmissionpolicies".into()
    } else if has("serviceaccount") {
        let account = text(&owner["spec"]["template"]["spec"]["serviceAccountName"]);
        format!("Create it: kubectl -n {namespace} create serviceaccount {account}")
    } else if has("usage per") {
        format!("Change the pod's resources: kubectl -n {namespace} describe limitranges")
    } else {
        format!("Details: {}", owner.kubectl("describe", ""))
    };
    Answer::held_up(owner, format!("cannot create pods: {message}"), help)
}
