//! Interpretation of a pod's state by controllers that count pods.

use crate::common::objects::{MAX_NAME_LEN, controller_of, creation_time, labels, remaining};
use api::accessors::{Annotated, Conditions};
use api::annotations::{EXTRA_REPLICA_FOR, FENCING, REPLACEMENT_REQUESTED};
use api::well_known::FENCED_CONDITION;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ObjectMeta;
use rules::fencing::conditions::REQUESTED;
use rules::fencing::must_run_once;
use std::time::Duration;

pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or("Pending")
}

/// Returns whether all containers have terminated permanently.
pub fn is_terminal(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Maximum number of pods created or deleted for one owner in one reconciliation.
pub(crate) const BURST_REPLICAS: usize = 500;
/// Maximum size of the copies of a spec in one plan, as JSON.
const BURST_BYTES: usize = 8 << 20;
/// Delay before a pod that its node rejected is replaced: the next one would probably be rejected, too.
const REJECTED_POD_BACKOFF: Duration = Duration::from_secs(10);

/// Returns the maximum number of pods in one plan for an owner with this spec: fewer if the spec is large.
pub(crate) fn burst_size(spec: &impl serde::Serialize) -> usize {
    let bytes = serde_json::to_vec(spec).map_or(BURST_BYTES, |json| json.len());
    (BURST_BYTES / bytes).clamp(1, BURST_REPLICAS)
}

/// Returns the time until a pod that failed before it had a container may be replaced; `None` if it may be now.
pub(crate) fn replacement_backoff(pod: &Pod, now: Timestamp) -> Option<Duration> {
    let has_run = pod.status.as_ref().is_some_and(|s| s.container_statuses.iter().flatten().next().is_some());
    match phase(pod) == "Failed" && !has_run && !is_deleting(pod) {
        true => remaining(creation_time(&pod.metadata), REJECTED_POD_BACKOFF, now),
        false => None,
    }
}

pub fn is_deleting(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns whether the pod counts as a replica: neither terminated nor being deleted.
pub fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !is_deleting(pod)
}

pub fn is_ready(pod: &Pod) -> bool {
    pod.is_true("Ready")
}

/// Returns since when the pod has been ready; `None` if it is not.
pub(crate) fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let ready = pod.condition_with("Ready", "True")?;
    Some(ready.last_transition_time.as_ref().map_or_else(|| creation_time(&pod.metadata), |t| t.0))
}

/// Returns whether the pod has been ready for at least `min_ready_seconds`.
pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    match ready_since(pod) {
        None => false,
        Some(_) if min_ready_seconds <= 0 => true,
        Some(since) => now.duration_since(since).as_secs() >= i64::from(min_ready_seconds),
    }
}

/// Returns the time until the next ready pod of `pods` becomes available.
pub(crate) fn next_available<'a>(
    pods: impl Iterator<Item = &'a Pod>,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Option<Duration> {
    let needed = api::formats::duration::seconds(min_ready_seconds.into());
    pods.filter_map(|pod| crate::common::objects::remaining(ready_since(pod)?, needed, now)).min()
}

pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|n| !n.is_empty())
}

/// Returns whether the pod has a node, and anything in it that could lead to fencing.
pub(crate) fn may_be_fenced(pod: &Pod) -> bool {
    let is_annotated = pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(FENCING));
    node_name(pod).is_some()
        && (is_annotated || pod.condition(REQUESTED).is_some() || must_run_once(pod, |_| None))
}

/// Returns the node of a pod if that has declared that it fences the pod.
pub(crate) fn fenced_by(pod: &Pod) -> Option<&str> {
    pod.condition_with(FENCED_CONDITION, "True").and(node_name(pod))
}

/// Returns the name of the pod on a failed node for which this one is an extra replica.
pub(crate) fn extra_replica_for(pod: &Pod) -> Option<&str> {
    pod.metadata.annotation(EXTRA_REPLICA_FOR)
}

/// Returns the value under which the extra replicas of a pod are indexed.
pub(crate) fn original_key(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// Returns whether a container is in a crash loop, or lacks a part of its configuration.
pub fn cannot_start(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let mut reasons = containers.filter_map(|one| one.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    reasons.any(|reason| matches!(reason, "CrashLoopBackOff" | "CreateContainerConfigError"))
}

/// Returns the highest restart count of the pod's containers.
pub fn restart_count(pod: &Pod) -> i32 {
    let statuses = pod.status.as_ref().and_then(|s| s.container_statuses.as_ref());
    statuses.into_iter().flatten().map(|c| c.restart_count).max().unwrap_or(0)
}

/// Returns a new pod from `template`, controlled by `owner`; the API completes its name.
pub(crate) fn from_template(
    template: &PodTemplateSpec,
    prefix: &str,
    namespace: &str,
    owner: OwnerReference,
) -> Pod {
    let mut meta = template.metadata.clone().unwrap_or_default();
    // Pods with these annotations do not count as replicas, so each would cause another one.
    if let Some(annotations) = &mut meta.annotations {
        annotations.remove(REPLACEMENT_REQUESTED);
        annotations.remove(EXTRA_REPLICA_FOR);
    }
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(if prefix.len() < MAX_NAME_LEN {
                format!("{prefix}-")
            } else {
                prefix.to_owned()
            }),
            namespace: Some(namespace.to_owned()),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// Finalizer of a pod that its Job has not counted yet.
pub(crate) const TRACKING_FINALIZER: &str = rules::eviction::JOB_FINALIZER;
pub(crate) const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
pub(crate) const JOB_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";

/// Returns whether the pod still has the finalizer of a Job.
pub(crate) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == TRACKING_FINALIZER)
}

/// Returns the name and the uid of the pod's Job. Both are empty if only the finalizer is left of it, as after a Job with
/// `manualSelector`.
pub(crate) fn job_of(pod: &Pod) -> Option<(&str, &str)> {
    let Some(owner) = controller_of(&pod.metadata) else {
        // The garbage collector may have removed the owner reference already: use the labels instead.
        let label = |key: &str| labels(&pod.metadata).get(key).map(String::as_str);
        return label(JOB_NAME_LABEL).zip(label(JOB_UID_LABEL)).or(is_tracked(pod).then_some(("", "")));
    };
    (owner.kind == "Job").then_some((owner.name.as_str(), owner.uid.as_str()))
}
