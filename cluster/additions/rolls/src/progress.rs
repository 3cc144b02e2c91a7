//! Decides from the pods of a workload whether its last roll has finished, is in progress, or is stuck.
//!
//! A roll has finished when its new pods are available. It does not wait for pods below a StatefulSet's partition, or for a DaemonSet's
//! pods on failed nodes. It is stuck when no old pod has ended and no further new pod has become ready or available for this long:
//!
//! | state of the new pods | time |
//! |---|---|
//! | one is not ready, and has crashed or lacks a key of its configuration | 10 s |
//! | one is not ready | 60 s, plus the time of its startup probe and the initial delay of its readiness probe |
//! | all are ready, or none exists | 60 s, plus the grace period of terminating pods |
//!
//! `minReadySeconds` is added while a pod waits for it. The 10 s and 60 s double with each stuck roll in a row. A new leader starts anew.

use api::formats::duration::seconds;
use controllers::common::pods::{
    cannot_start, is_active, is_available, is_deleting, is_ready, is_terminal, restart_count,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodTemplateSpec};
use rules::rolls::stamp;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Time without progress after which a roll is stuck, beyond the delays that the workload declares.
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// The same if a new pod is failing.
const FAILING_STUCK_AFTER: Duration = Duration::from_secs(10);
/// Default of [`Goal::deadline`], which is also that of a Deployment.
const DEADLINE: Duration = Duration::from_secs(600);

/// End state of a roll.
pub(super) struct Goal<'a> {
    pub template: &'a PodTemplateSpec,
    pub stamp: String,
    /// Number of available pods with the stamp.
    pub pods: usize,
    /// Set if no pod without the stamp may stay.
    pub replaces_all: bool,
    pub min_ready_seconds: i32,
    /// Upper limit of the backoff.
    pub deadline: Duration,
}

impl<'a> Goal<'a> {
    /// Returns `None` if the workload was never rolled, or has no pods to replace.
    pub fn new(template: &'a PodTemplateSpec, pods: i32, min_ready_seconds: Option<i32>) -> Option<Self> {
        Some(Self {
            template,
            stamp: stamp(template.metadata.as_ref()?)?,
            pods: usize::try_from(pods).ok().filter(|pods| *pods > 0)?,
            replaces_all: false,
            min_ready_seconds: min_ready_seconds.unwrap_or(0),
            deadline: DEADLINE,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    InProgress,
    /// With the time since it got stuck.
    Stuck(Duration),
    Finished,
}

/// Observations of one roll. A new leader begins them anew.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub state: State,
    stamp: String,
    /// Fewest old pods, most ready new pods and most available new pods so far. Only a better number is progress, so pods
    /// that flap or are created again and again cannot delay a change forever.
    best: (usize, usize, usize),
    advanced_at: Instant,
    /// Factor of the time limits. It doubles with each stuck roll in a row, so that pods that are merely slow get enough time.
    backoff: u32,
}

/// Returns the progress of the roll to `goal`. `last` is the previous result, which may be of an earlier roll.
pub(super) fn observe(
    last: Option<&Progress>,
    goal: &Goal,
    pods: &[Arc<Pod>],
    clock: Timestamp,
    now: Instant,
) -> Progress {
    let running = pods.iter().map(|pod| &**pod).filter(|pod| !is_terminal(pod));
    let (mut new, old): (Vec<&Pod>, Vec<&Pod>) =
        running.partition(|pod| stamp(&pod.metadata).as_ref() == Some(&goal.stamp));
    new.retain(|pod| !is_deleting(pod));
    let ready = new.iter().filter(|pod| is_ready(pod)).count();
    let available = new.iter().filter(|pod| is_available(pod, goal.min_ready_seconds, clock)).count();
    let has_old = old.iter().any(|pod| is_active(pod));
    let mut next = Progress {
        state: State::InProgress,
        stamp: goal.stamp.clone(),
        best: (old.len(), ready, available),
        advanced_at: now,
        backoff: 1,
    };
    match last {
        Some(last) if last.stamp != goal.stamp => {
            if matches!(last.state, State::Stuck(time) if time < DEADLINE) {
                next.backoff = last.backoff.saturating_mul(2);
            }
        }
        Some(last) if last.state != State::Finished => {
            next.best = (last.best.0.min(old.len()), last.best.1.max(ready), last.best.2.max(available));
            next.advanced_at = if next.best == last.best { last.advanced_at } else { now };
            next.backoff = last.backoff;
        }
        // Later failures and scaling are no part of the roll. With old pods it can continue, as when a partition is lowered.
        Some(last) if !has_old => return last.clone(),
        _ => {}
    }
    let must_remove_old = goal.replaces_all && has_old;
    if available >= goal.pods && !must_remove_old {
        return Progress { state: State::Finished, ..next };
    }
    let (limit, declared) = if new.iter().any(|pod| is_failing(pod)) {
        (FAILING_STUCK_AFTER, 0)
    } else if ready < new.len() {
        (STUCK_AFTER, startup_seconds(goal.template))
    } else {
        (
            STUCK_AFTER,
            old.iter().filter_map(|pod| pod.metadata.deletion_grace_period_seconds).max().unwrap_or(0),
        )
    };
    let min_ready = if available < ready { goal.min_ready_seconds } else { 0 };
    let limit =
        limit.saturating_mul(next.backoff).min(goal.deadline) + seconds(declared) + seconds(min_ready.into());
    next.state = (now - next.advanced_at).checked_sub(limit).map_or(State::InProgress, State::Stuck);
    next
}

/// Returns whether the pod is not ready, and a container has restarted or lacks a part of its configuration.
fn is_failing(pod: &Pod) -> bool {
    !is_ready(pod) && (restart_count(pod) > 0 || cannot_start(pod))
}

/// Returns the time that the probes allow a pod for its start.
fn startup_seconds(template: &PodTemplateSpec) -> i64 {
    let of_container = |container: &Container| {
        let probes = container.startup_probe.iter().chain(&container.readiness_probe);
        let delay = probes.filter_map(|probe| probe.initial_delay_seconds).max().unwrap_or(0);
        let attempts = container.startup_probe.as_ref().map_or(0, |probe| {
            i64::from(probe.period_seconds.unwrap_or(10)) * i64::from(probe.failure_threshold.unwrap_or(3))
        });
        i64::from(delay) + attempts
    };
    let Some(spec) = &template.spec else { return 0 };
    let main = spec.containers.iter().map(of_container).max().unwrap_or(0);
    spec.init_containers.iter().flatten().map(of_container).fold(main, i64::saturating_add)
}
