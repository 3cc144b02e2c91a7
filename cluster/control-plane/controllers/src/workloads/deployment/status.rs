//! Status of a Deployment, and detection of stuck rollouts.

use super::{
    revision::HISTORY,
    rollout::{available, desired, resolve_fenceposts, size},
};
use crate::common::objects::{name, remaining, time};
use api::accessors::{Annotated, Conditions};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentCondition, DeploymentStatus, ReplicaSet};
use std::{sync::Arc, time::Duration};

/// Reasons of the condition Progressing.
pub(crate) const COMPLETE: &str = "NewReplicaSetAvailable";
const REPLICA_SET_UPDATED: &str = "ReplicaSetUpdated";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";
const RESUMED: &str = "DeploymentResumed";

/// Returns the progress deadline; `None` if there is none.
pub(crate) fn deadline(deployment: &Deployment) -> Option<Duration> {
    let seconds = deployment.spec.as_ref()?.progress_deadline_seconds?;
    (seconds != i32::MAX).then(|| api::formats::duration::seconds(seconds.into()))
}

/// Returns whether the condition Progressing is missing, or reports the completion of another ReplicaSet's rollout: the status
/// may not have been written after the creation of `set`. A rollback creates no ReplicaSet, and keeps the condition.
pub(crate) fn lacks_progress_of(status: &DeploymentStatus, set: &ReplicaSet) -> bool {
    status.condition("Progressing").is_none_or(|progress| {
        let named = progress
            .message
            .as_deref()
            .and_then(|text| text.strip_prefix("ReplicaSet \"")?.split('"').next());
        progress.reason.as_deref() == Some(COMPLETE)
            && set.metadata.annotation(HISTORY).is_none()
            && named.is_some_and(|named| named != name(&set.metadata))
    })
}

/// Sets a condition. It is left unchanged if status and reason are equal, and keeps its transition time if the
/// status is equal.
pub(crate) fn set(
    status: &mut DeploymentStatus,
    kind: &str,
    value: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    let old = status.condition(kind).cloned();
    if old.as_ref().is_some_and(|c| c.status == value && c.reason.as_deref() == Some(reason)) {
        return;
    }
    let since = old.filter(|c| c.status == value).and_then(|c| c.last_transition_time);
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|c| c.type_ != kind);
    conditions.push(DeploymentCondition {
        type_: kind.into(),
        status: value.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_update_time: time(now),
        last_transition_time: since.or_else(|| time(now)),
    });
}

fn remove(status: &mut DeploymentStatus, kind: &str) {
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|c| c.type_ != kind);
    }
}

fn sum(sets: &[Arc<ReplicaSet>], of: impl Fn(&ReplicaSet) -> i32) -> i32 {
    sets.iter().map(|set| of(set)).sum()
}

pub(crate) fn actual(set: &ReplicaSet) -> i32 {
    set.status.as_ref().map_or(0, |status| status.replicas)
}

/// Returns the counts of all ReplicaSets and the condition Available; other conditions as in `known`.
pub(crate) fn count(
    deployment: &Deployment,
    new: Option<&Arc<ReplicaSet>>,
    all: &[Arc<ReplicaSet>],
    known: &DeploymentStatus,
    now: Timestamp,
) -> DeploymentStatus {
    let usable = sum(all, available);
    let positive = |n: i32| (n != 0).then_some(n);
    let terminating = sum(all, |set| set.status.as_ref().and_then(|s| s.terminating_replicas).unwrap_or(0));
    let mut status = DeploymentStatus {
        observed_generation: deployment.metadata.generation,
        replicas: positive(sum(all, actual)),
        updated_replicas: positive(new.map_or(0, |set| actual(set))),
        ready_replicas: positive(sum(all, |set| {
            set.status.as_ref().and_then(|s| s.ready_replicas).unwrap_or(0)
        })),
        available_replicas: positive(usable),
        unavailable_replicas: positive((sum(all, size) - usable).max(0)),
        terminating_replicas: Some(terminating),
        collision_count: known.collision_count,
        conditions: known.conditions.clone(),
    };
    if usable >= desired(deployment) - resolve_fenceposts(deployment).1 {
        let message = "Deployment has minimum availability.";
        set(&mut status, "Available", "True", "MinimumReplicasAvailable", message, now);
    } else {
        let message = "Deployment does not have minimum availability.";
        set(&mut status, "Available", "False", "MinimumReplicasUnavailable", message, now);
    }
    status
}

/// Returns whether the rollout is complete.
pub(crate) fn is_complete(deployment: &Deployment, status: &DeploymentStatus) -> bool {
    let replicas = desired(deployment);
    status.updated_replicas.unwrap_or(0) == replicas
        && status.replicas.unwrap_or(0) == replicas
        && status.available_replicas.unwrap_or(0) == replicas
        && status.observed_generation >= deployment.metadata.generation
}

fn has_progressed(old: &DeploymentStatus, new: &DeploymentStatus) -> bool {
    let outdated = |s: &DeploymentStatus| s.replicas.unwrap_or(0) - s.updated_replicas.unwrap_or(0);
    new.updated_replicas > old.updated_replicas
        || outdated(new) < outdated(old)
        || new.ready_replicas > old.ready_replicas
        || new.available_replicas > old.available_replicas
}

fn has_timed_out(deployment: &Deployment, status: &DeploymentStatus, now: Timestamp) -> bool {
    let (Some(limit), Some(progress)) = (deadline(deployment), status.condition("Progressing")) else {
        return false;
    };
    match progress.reason.as_deref() {
        // A completed rollout cannot time out.
        Some(COMPLETE) => false,
        Some(TIMED_OUT) => true,
        _ => progress.last_update_time.as_ref().is_some_and(|t| remaining(t.0, limit, now).is_none()),
    }
}

/// Sets the conditions Progressing, with the state of the rollout, and ReplicaFailure, with the errors of
/// ReplicaSets.
pub(crate) fn update_progress(
    deployment: &Deployment,
    new: Option<&Arc<ReplicaSet>>,
    all: &[Arc<ReplicaSet>],
    status: &mut DeploymentStatus,
    now: Timestamp,
) {
    let subject = match new {
        Some(set) => format!("ReplicaSet {:?}", name(&set.metadata)),
        None => format!("Deployment {:?}", name(&deployment.metadata)),
    };
    let old = deployment.status.clone().unwrap_or_default();
    let was_complete = status.replicas == status.updated_replicas
        && status.condition("Progressing").is_some_and(|c| c.reason.as_deref() == Some(COMPLETE));
    if deadline(deployment).is_none() {
        remove(status, "Progressing");
    } else if !was_complete {
        if is_complete(deployment, status) {
            let message = format!("{subject} has successfully progressed.");
            set(status, "Progressing", "True", COMPLETE, &message, now);
        } else if has_progressed(&old, status) {
            let since = status.condition_with("Progressing", "True");
            let since = since.and_then(|c| c.last_transition_time.clone());
            remove(status, "Progressing");
            set(
                status,
                "Progressing",
                "True",
                REPLICA_SET_UPDATED,
                &format!("{subject} is progressing."),
                now,
            );
            let added = status.conditions.iter_mut().flatten().last();
            if let (Some(condition), Some(since)) = (added, since) {
                condition.last_transition_time = Some(since);
            }
        } else if has_timed_out(deployment, status, now) {
            let message = format!("{subject} has timed out progressing.");
            set(status, "Progressing", "False", TIMED_OUT, &message, now);
        }
    }
    let failures = |set: &ReplicaSet| {
        let conditions = set.status.as_ref().and_then(|s| s.conditions.clone()).unwrap_or_default();
        conditions.into_iter().find(|c| c.type_ == "ReplicaFailure" && c.status == "True")
    };
    match new.into_iter().chain(all).find_map(|set| failures(set)) {
        None => remove(status, "ReplicaFailure"),
        Some(failure) => {
            let reason = failure.reason.unwrap_or_default();
            let message = failure.message.unwrap_or_default();
            set(status, "ReplicaFailure", "True", &reason, &message, now);
        }
    }
}

/// Sets the condition Progressing when the rollout is paused or resumed.
pub(crate) fn update_paused(deployment: &Deployment, status: &mut DeploymentStatus, now: Timestamp) {
    if deadline(deployment).is_none() {
        return;
    }
    let paused = deployment.spec.as_ref().and_then(|spec| spec.paused).unwrap_or(false);
    let reason = status.condition("Progressing").and_then(|c| c.reason.clone());
    match (paused, reason.as_deref()) {
        (_, Some(TIMED_OUT)) => {}
        (true, reason) if reason != Some(PAUSED) => {
            set(status, "Progressing", "Unknown", PAUSED, "Deployment is paused", now);
        }
        (false, Some(PAUSED)) => set(status, "Progressing", "Unknown", RESUMED, "Deployment is resumed", now),
        _ => {}
    }
}

/// Returns the time until the progress deadline; `None` if it does not apply.
pub(crate) fn time_until_deadline(
    deployment: &Deployment,
    status: &DeploymentStatus,
    now: Timestamp,
) -> Option<Duration> {
    let limit = deadline(deployment)?;
    let progress = status.condition("Progressing")?;
    if is_complete(deployment, status) || matches!(progress.reason.as_deref(), Some(TIMED_OUT | COMPLETE)) {
        return None;
    }
    let since = progress.last_update_time.as_ref()?.0;
    Some(remaining(since, limit, now).unwrap_or(Duration::ZERO) + Duration::from_secs(1))
}
