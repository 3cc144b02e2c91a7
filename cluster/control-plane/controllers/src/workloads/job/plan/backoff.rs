//! Delay before a Job replaces failed pods.

use crate::common::objects::{creation_time, remaining, uid};
use api::accessors::Conditions;
use base::Backoff;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use std::{collections::BTreeSet, time::Duration};

/// Backoff before a failed pod is replaced, doubled with each further failure.
const BACKOFF: Backoff = Backoff::exact(Duration::from_secs(10), Duration::from_secs(600));
/// Number of failures at which [`BACKOFF`] reaches its limit.
const MAX_FAILURES: usize = 7;

/// Failures of a Job since its last success. The record outlives the pods, but not the term of leadership.
#[derive(Default)]
pub(crate) struct RecentFailures {
    /// Finish time and uid of each pod.
    pods: BTreeSet<(Timestamp, String)>,
    last_success: Option<Timestamp>,
}

impl RecentFailures {
    pub(super) fn add_success(&mut self, pod: &Pod) {
        self.last_success = self.last_success.max(Some(finish_time(pod)));
    }

    /// Adds a failed pod, unless it is recorded.
    pub(super) fn add_failure(&mut self, pod: &Pod) {
        let uid = uid(&pod.metadata);
        if self.pods.iter().all(|(_, known)| known != uid) {
            self.pods.insert((finish_time(pod), uid.to_owned()));
        }
        if self.pods.len() > MAX_FAILURES {
            self.pods.pop_first();
        }
    }

    /// Returns the remaining backoff.
    pub(super) fn delay(&self, now: Timestamp) -> Option<Duration> {
        let in_a_row = self.pods.iter().filter(|(at, _)| Some(*at) > self.last_success).count();
        let (last, _) = self.pods.last().filter(|_| in_a_row > 0)?;
        remaining(*last, backoff_after(in_a_row as i32), now)
    }
}

/// Returns the backoff after this many consecutive failures.
pub(super) fn backoff_after(failures: i32) -> Duration {
    BACKOFF.delay_after(failures.max(0).unsigned_abs())
}

/// Returns when the pod ended: its last container or sidecar terminated, it became unready, or it was deleted.
pub(super) fn finish_time(pod: &Pod) -> Timestamp {
    let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let is_sidecar = |name: &str| {
        let mut specs = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        specs.any(|c| c.name == name && c.restart_policy.as_deref() == Some("Always"))
    };
    let init = pod.status.iter().flat_map(|status| status.init_container_statuses.iter().flatten());
    let times: Option<Vec<Timestamp>> = containers
        .chain(init.filter(|c| is_sidecar(&c.name)))
        .map(|c| c.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref().map(|time| time.0))
        .collect();
    let stopped = || {
        let unready = pod.condition_with("Ready", "False")?;
        unready.last_transition_time.as_ref().map(|time| time.0)
    };
    let deleted = || {
        let grace = SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
        pod.metadata.deletion_timestamp.as_ref()?.0.checked_sub(grace).ok()
    };
    let last = times.and_then(|times| times.into_iter().max());
    last.or_else(stopped).or_else(deleted).unwrap_or_else(|| creation_time(&pod.metadata))
}
