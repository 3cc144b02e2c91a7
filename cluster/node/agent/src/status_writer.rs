//! Writes a pod's status to the API: only when it changed, only the newest, and the final delete after the last status.

use std::sync::Arc;
use std::time::Duration;

use api::accessors::Conditions;
use base::Backoff;
use client::Api;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::pod::{conditions, spec};

/// Delay for changes that are not urgent, because more may follow.
const SETTLE_DELAY: Duration = Duration::from_millis(100);
/// Delay for intermediate steps in the termination of a deleted pod. The next step mostly follows within this time, and
/// clients wait only for the last.
const TERMINATING_DELAY: Duration = Duration::from_millis(400);
/// Delay for the first status of a pod if it only reports that containers are being created. When many pods start at
/// once, the first status written is then mostly that they run.
const CREATING_DELAY: Duration = Duration::from_secs(2);
/// Delay for the state between two instances when the agent itself replaces one by the other.
const REPLACING_DELAY: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(5));

/// Pending write of a pod's status.
#[derive(Clone, Debug, Default)]
pub struct PendingStatus {
    pub status: Option<Arc<PodStatus>>,
    /// Newest version of the object from the watch: other clients may have changed fields that the agent owns.
    pub seen: Option<Arc<Pod>>,
    /// A container is being replaced.
    pub replacing: bool,
    /// The object is being deleted.
    pub ending: bool,
    /// Delete the object once the status is written.
    pub delete: bool,
}

/// Writes the status of one pod in the background, until dropped.
pub struct StatusWriter {
    pending: watch::Sender<PendingStatus>,
    task: AbortHandle,
}

impl StatusWriter {
    /// `gone` is notified when the pod is gone from the API.
    pub fn start(client: kube::Client, pod: Arc<Pod>, gone: mpsc::UnboundedSender<()>) -> StatusWriter {
        let (pending, receiver) = watch::channel(PendingStatus::default());
        let task = tokio::spawn(run(client, pod, receiver, gone)).abort_handle();
        StatusWriter { pending, task }
    }

    /// Changes what is to be written.
    pub fn update(&self, change: impl FnOnce(&mut PendingStatus)) {
        self.pending.send_modify(change);
    }
}

impl Drop for StatusWriter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Writes the status of one pod until `pending` is closed or the pod is gone from the API; the latter is reported to
/// `gone`.
async fn run(
    client: kube::Client,
    pod: Arc<Pod>,
    mut pending: watch::Receiver<PendingStatus>,
    gone: mpsc::UnboundedSender<()>,
) {
    let api: Api<Pod> = Api::namespaced(client, spec::namespace(&pod));
    let mut written = pod.status.clone().unwrap_or_default();
    let mut version = resource_version(&pod);
    let mut watched = version;
    let mut backoff = BACKOFF;
    // Time since which a change has been held back.
    let mut held: Option<Instant> = None;
    loop {
        let next = pending.borrow_and_update().clone();
        if let Some(seen) = &next.seen {
            let seen_version = resource_version(seen);
            // A restore brings back an earlier version, without the later writes.
            if seen_version > version || seen_version < watched {
                written = seen.status.clone().unwrap_or_default();
                version = seen_version;
            }
            watched = seen_version;
        }
        let due = next.status.as_deref().filter(|s| differs(s, &written)).cloned();
        let outcome = match (&due, next.delete) {
            (Some(new), _) => {
                let held_for = held.get_or_insert_with(Instant::now).elapsed();
                let wait = delay(&next, &written, new).saturating_sub(held_for);
                if !wait.is_zero() && another_change(&mut pending, wait).await {
                    continue;
                }
                write(&api, &pod, &written, new).await.map(|answer| {
                    held = None;
                    written = new.clone();
                    version = resource_version(&answer);
                })
            }
            (None, true) => delete(&api, &pod).await.map_or_else(Err, |()| Err(Failure::Gone)),
            (None, false) => {
                held = None;
                if pending.changed().await.is_err() {
                    return;
                }
                continue;
            }
        };
        match outcome {
            Ok(()) => backoff.reset(),
            Err(Failure::Gone) => {
                // The worker may have ended.
                let _ = gone.send(());
                return;
            }
            Err(Failure::Retry(error)) => {
                tracing::warn!(pod = %spec::display(&pod), %error, "pod status not written");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Longest time for which a change is held back.
fn delay(next: &PendingStatus, old: &PodStatus, new: &PodStatus) -> Duration {
    match next {
        PendingStatus { delete: true, .. } => Duration::ZERO,
        PendingStatus { replacing: true, .. } => REPLACING_DELAY,
        PendingStatus { ending: true, .. } => TERMINATING_DELAY,
        _ if is_urgent(old, new) => Duration::ZERO,
        _ if old.start_time.is_none() && is_creating(new) => CREATING_DELAY,
        _ => SETTLE_DELAY,
    }
}

/// Returns whether the status only reports that containers are being created: no errors, and no container that ran.
fn is_creating(status: &PodStatus) -> bool {
    let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let mut waiting = all.map(|c| c.state.as_ref().and_then(|state| state.waiting.as_ref()));
    waiting.all(|waiting| {
        let reason = waiting.map(|waiting| waiting.reason.as_deref().unwrap_or_default());
        matches!(reason, Some("" | "ContainerCreating" | "PodInitializing"))
    })
}

/// Resource version as a number, to compare versions of an object; `None` if the server's versions are not numbers.
fn resource_version(pod: &Pod) -> Option<u64> {
    pod.metadata.resource_version.as_ref()?.parse().ok()
}

/// Returns whether the agent's fields differ in the API's representation, which has times in whole seconds.
fn differs(a: &PodStatus, b: &PodStatus) -> bool {
    a != b && owned_fields(a) != owned_fields(b)
}

/// Fields that only the agent writes, in canonical order.
fn owned_fields(status: &PodStatus) -> Value {
    let mut status = status.clone();
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|c| conditions::is_owned(&c.type_));
        conditions.sort_by(|a, b| a.type_.cmp(&b.type_));
    }
    status.nominated_node_name = None;
    status.resize = None;
    status.resource_claim_statuses = None;
    status.extended_resource_claim_status = None;
    status.node_allocatable_resource_claim_statuses = None;
    serde_json::to_value(status).unwrap_or_default()
}

/// Waits for another change. Returns whether there was one.
async fn another_change(pending: &mut watch::Receiver<PendingStatus>, wait: Duration) -> bool {
    matches!(tokio::time::timeout(wait, pending.changed()).await, Ok(Ok(())))
}

/// Returns whether clients wait for this change: the phase, readiness, or the end of a container.
fn is_urgent(old: &PodStatus, new: &PodStatus) -> bool {
    let ready = |s: &PodStatus| s.condition("Ready").map(|c| c.status.clone());
    let ends = |s: &PodStatus| {
        let all = s.container_statuses.iter().chain(&s.init_container_statuses).flatten();
        all.filter(|c| c.state.as_ref().is_some_and(|s| s.terminated.is_some())).count()
    };
    let first = old.phase.is_none() || old.start_time.is_none();
    let phase_changed = old.phase != new.phase && !(first && new.phase.as_deref() == Some("Pending"));
    let ready_changed = ready(old) != ready(new) && !(first && ready(new).as_deref() == Some("False"));
    phase_changed || ready_changed || ends(old) != ends(new)
}

enum Failure {
    /// The object is gone, or replaced by another of the same name.
    Gone,
    Retry(kube::Error),
}

/// Returns whether a patch was refused because the pod of its name has another UID.
fn is_for_other_pod(status: &kube::core::Status) -> bool {
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.field == "metadata.uid")
}

fn failure(error: kube::Error) -> Failure {
    match &error {
        kube::Error::Api(status) if status.code == 404 => Failure::Gone,
        // The precondition of a delete has failed. Kubernetes gives that no cause, and names are in lower case.
        kube::Error::Api(status) if status.code == 409 && status.message.contains("UID") => Failure::Gone,
        kube::Error::Api(status) if is_for_other_pod(status) => Failure::Gone,
        _ => Failure::Retry(error),
    }
}

async fn write(api: &Api<Pod>, pod: &Pod, old: &PodStatus, new: &PodStatus) -> Result<Pod, Failure> {
    let patch = patch(pod, old, new);
    let done = api.patch_status(spec::name(pod), &PatchParams::default(), &Patch::Strategic(patch)).await;
    done.map_err(failure)
}

async fn delete(api: &Api<Pod>, pod: &Pod) -> Result<(), Failure> {
    let preconditions = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
    let params = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(preconditions),
        ..DeleteParams::default()
    };
    api.delete(spec::name(pod), &params).await.map(drop).map_err(failure)
}

/// Strategic merge patch with only the fields that the agent owns (conditions merge by type).
fn patch(pod: &Pod, old: &PodStatus, new: &PodStatus) -> Value {
    let mut status = serde_json::to_value(new).unwrap_or_default();
    let before = serde_json::to_value(old).unwrap_or_default();
    if let (Some(now), Some(before)) = (status.as_object_mut(), before.as_object()) {
        const OWNED: [&str; 10] = [
            "reason",
            "message",
            "podIP",
            "podIPs",
            "containerStatuses",
            "initContainerStatuses",
            "ephemeralContainerStatuses",
            "observedGeneration",
            "allocatedResources",
            "resources",
        ];
        for field in OWNED.into_iter().filter(|f| before.contains_key(*f)) {
            now.entry(field).or_insert(Value::Null);
        }
        for (list, key) in [("podIPs", "ip"), ("hostIPs", "ip")] {
            delete_removed_entries(now.get_mut(list), before.get(list), key, |_| true);
        }
        if let (Some(Value::Array(now)), Some(Value::Array(before))) =
            (now.get_mut("conditions"), before.get("conditions"))
        {
            for condition in now {
                if let Some(old) = before.iter().find(|b| b["type"] == condition["type"]) {
                    null_removed_keys(condition, old);
                }
            }
        }
        delete_removed_entries(
            now.get_mut("conditions"),
            before.get("conditions"),
            "type",
            conditions::is_owned,
        );
        for map in ["allocatedResources", "resources"] {
            if let (Some(now), Some(before)) = (now.get_mut(map), before.get(map)) {
                null_removed_keys(now, before);
            }
        }
    }
    json!({"metadata": {"uid": pod.metadata.uid}, "status": status})
}

/// Maps are merged, too: a removed key must be set to null.
fn null_removed_keys(now: &mut Value, before: &Value) {
    let (Value::Object(now), Value::Object(before)) = (now, before) else { return };
    for (name, before) in before {
        null_removed_keys(now.entry(name).or_insert(Value::Null), before);
    }
}

/// Entries removed from a merged list must be deleted by key.
fn delete_removed_entries(
    now: Option<&mut Value>,
    before: Option<&Value>,
    key: &str,
    is_owned: impl Fn(&str) -> bool,
) {
    let (Some(Value::Array(now)), Some(Value::Array(before))) = (now, before) else { return };
    let removed: Vec<Value> = before
        .iter()
        .filter(|b| !now.iter().any(|n| n.get(key) == b.get(key)))
        .filter(|b| b.get(key).and_then(Value::as_str).is_some_and(&is_owned))
        .map(|b| json!({"$patch": "delete", key: b.get(key)}))
        .collect();
    now.extend(removed);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(value: Value) -> PodStatus {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn removed_fields_are_patched_with_null() {
        let old = status(json!({"phase": "Failed", "reason": "x", "podIPs": [{"ip": "1.1.1.1"}],
            "resources": {"requests": {"cpu": "2", "memory": "1"}, "limits": {"cpu": "2"}},
            "conditions": [{"type": "PodResizePending", "status": "True"}, {"type": "others", "status": "True"}]}));
        let new = status(json!({"phase": "Running", "podIPs": [{"ip": "2.2.2.2"}], "conditions": [],
            "resources": {"requests": {"cpu": "1"}}}));
        let patch = patch(&Pod::default(), &old, &new);
        assert_eq!(patch["status"]["reason"], Value::Null);
        assert_eq!(
            patch["status"]["podIPs"],
            json!([{"ip": "2.2.2.2"}, {"$patch": "delete", "ip": "1.1.1.1"}])
        );
        assert_eq!(patch["status"]["conditions"], json!([{"$patch": "delete", "type": "PodResizePending"}]));
        assert_eq!(
            patch["status"]["resources"],
            json!({"requests": {"cpu": "1", "memory": null}, "limits": null})
        );
        assert!(patch["status"].get("nominatedNodeName").is_none());
        let unready = json!([{"type": "Ready", "status": "False", "reason": "x", "message": "y"}]);
        let ready = json!([{"type": "Ready", "status": "True"}]);
        let patch = super::patch(
            &Pod::default(),
            &status(json!({"conditions": unready})),
            &status(json!({"conditions": ready})),
        );
        let cleared = json!([{"type": "Ready", "status": "True", "reason": null, "message": null}]);
        assert_eq!(patch["status"]["conditions"], cleared, "the reason of before is no reason now");
    }

    #[test]
    fn fields_of_other_writers_are_not_patched() {
        let ready = json!({"type": "Ready", "status": "True"});
        let own = status(json!({"phase": "Running", "conditions": [ready]}));
        let cases = [
            (
                json!({"phase": "Running", "nominatedNodeName": "n", "conditions": [{"type": "gate", "status": "True"}, ready]}),
                false,
            ),
            (json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}]}), true),
            (json!({"phase": "Running", "message": "x", "conditions": [ready]}), true),
        ];
        for (seen, expected) in cases {
            assert_eq!(differs(&own, &status(seen.clone())), expected, "{seen}");
        }
    }

    #[test]
    fn important_changes_are_written_without_delay() {
        let ready = |v: &str| json!([{"type": "Ready", "status": v}]);
        let base = status(
            json!({"phase": "Running", "startTime": "2026-01-01T00:00:00Z", "conditions": ready("False")}),
        );
        let cases = [
            (json!({"phase": "Running", "conditions": ready("True")}), true),
            (json!({"phase": "Succeeded", "conditions": ready("False")}), true),
            (json!({"phase": "Running", "podIP": "1.1.1.1", "conditions": ready("False")}), false),
        ];
        for (new, urgent) in cases {
            assert_eq!(is_urgent(&base, &status(new.clone())), urgent, "{new}");
        }
        let first = status(json!({"phase": "Pending", "conditions": ready("False")}));
        assert!(!is_urgent(&PodStatus::default(), &first));
        let running = status(json!({"phase": "Running", "conditions": ready("True")}));
        let waiting = |reason: &str| {
            let container = json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
                "state": {"waiting": {"reason": reason}}});
            status(
                json!({"phase": "Pending", "conditions": ready("False"), "containerStatuses": [container]}),
            )
        };
        let running_pod = PendingStatus::default();
        let ending = PendingStatus { ending: true, ..PendingStatus::default() };
        let last = PendingStatus { delete: true, ..ending.clone() };
        let cases = [
            (&running_pod, PodStatus::default(), &first, CREATING_DELAY),
            (&running_pod, PodStatus::default(), &waiting("ContainerCreating"), CREATING_DELAY),
            (&running_pod, PodStatus::default(), &waiting("ErrImagePull"), SETTLE_DELAY),
            (&running_pod, PodStatus::default(), &running, Duration::ZERO),
            (&ending, running.clone(), &first, TERMINATING_DELAY),
            (&last, running.clone(), &first, Duration::ZERO),
        ];
        for (next, old, new, expected) in cases {
            assert_eq!(delay(next, &old, new), expected, "{next:?}");
        }
    }

    #[test]
    fn only_errors_about_the_uid_mean_that_a_pod_is_gone() {
        for (code, message, field, is_gone) in [
            (409, "the UID in the precondition (a) does not match the UID in record (b)", "", true),
            (422, "field is immutable", "metadata.uid", true),
            (409, "pods \"guide\": the object has been modified", "", false),
            (422, "Pod \"guide\" is invalid", "status.podIPs", false),
        ] {
            let cause = serde_json::json!({"reason": "", "message": "", "field": field});
            let status =
                serde_json::json!({"code": code, "message": message, "details": {"causes": [cause]}});
            let error = kube::Error::Api(serde_json::from_value(status).unwrap());
            assert_eq!(matches!(failure(error), Failure::Gone), is_gone, "{message}");
        }
    }
}
