//! Counts every pod exactly once: its uid is added to the status before its finalizer is removed;
//! afterwards the uid is replaced by an increased count.

use super::{
    Step,
    backoff::finish_time,
    indexes::{Failures, format_indexes, index_of, parse_indexes},
    policy::{Action, on_failure},
};
use crate::common::{objects::uid, pods::phase};
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{Job, UncountedTerminatedPods},
    core::v1::Pod,
};
use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

/// Most uids in `uncountedTerminatedPods`, as in Kubernetes. They take about 20 kB.
const MAX_UNCOUNTED: usize = 500;

/// Uids of terminated pods that may still have their finalizer (`uncountedTerminatedPods`).
pub(super) struct UncountedPods {
    succeeded: BTreeSet<String>,
    failed: BTreeSet<String>,
}

impl UncountedPods {
    pub fn read(job: &Job) -> Self {
        let status = job.status.as_ref().and_then(|status| status.uncounted_terminated_pods.clone());
        let status = status.unwrap_or_default();
        let set = |list: Option<Vec<String>>| -> BTreeSet<String> { list.into_iter().flatten().collect() };
        Self { succeeded: set(status.succeeded), failed: set(status.failed) }
    }

    pub fn write(self) -> UncountedTerminatedPods {
        let list = |set: BTreeSet<String>| Some(Vec::from_iter(set)).filter(|list| !list.is_empty());
        UncountedTerminatedPods { succeeded: list(self.succeeded), failed: list(self.failed) }
    }

    /// Removes and returns the uids beyond [`MAX_UNCOUNTED`]. Those in `stored` stay: their finalizer may be gone.
    pub fn split_off_excess(&mut self, stored: &Self) -> HashSet<String> {
        let all = self.succeeded.iter().chain(&self.failed);
        let (old, new): (Vec<_>, Vec<_>) = all.partition(|uid| stored.has_uid(uid));
        let room = MAX_UNCOUNTED.saturating_sub(old.len());
        let excess: HashSet<String> = new.into_iter().skip(room).cloned().collect();
        for uids in [&mut self.succeeded, &mut self.failed] {
            uids.retain(|uid| !excess.contains(uid));
        }
        excess
    }

    fn has(&self, pod: &Pod) -> bool {
        self.has_uid(uid(&pod.metadata))
    }

    fn has_uid(&self, uid: &str) -> bool {
        self.succeeded.contains(uid) || self.failed.contains(uid)
    }
}

impl Step<'_> {
    /// Counts recorded pods whose finalizer was removed, records newly terminated pods, and releases recorded ones.
    pub(super) fn count(&mut self) {
        let tracked = self.tracked();
        self.flush_uncounted(&tracked);
        if self.is_indexed() {
            self.count_indexes(&tracked);
        }
        for pod in tracked {
            if phase(&pod) == "Succeeded" {
                self.record_success(&pod);
            } else if self.needs_replacement(&pod) && !self.awaits_replacement(&pod) {
                self.record_failure(&pod);
            } else {
                continue;
            }
            self.release.push(pod);
        }
        self.succeeded = self.status.succeeded.unwrap_or(0) + self.uncounted.succeeded.len() as i32;
        let held = self.indexes.last_failures.values();
        let unrecorded = held.filter(|pod| self.counts(pod) && !self.uncounted.has(pod)).count();
        self.failed = self.status.failed.unwrap_or(0) + (self.uncounted.failed.len() + unrecorded) as i32;
    }

    /// Replaces the uids of pods that are no longer `held` by an increased count.
    pub(super) fn flush_uncounted(&mut self, held: &[Arc<Pod>]) {
        let held: HashSet<&str> = held.iter().map(|pod| uid(&pod.metadata)).collect();
        for (uids, number) in [
            (&mut self.uncounted.succeeded, &mut self.status.succeeded),
            (&mut self.uncounted.failed, &mut self.status.failed),
        ] {
            let before = uids.len();
            uids.retain(|uid| held.contains(uid.as_str()));
            let counted = (before - uids.len()) as i32;
            *number = Some(number.unwrap_or(0) + counted).filter(|n| *n > 0);
        }
    }

    /// Successes of an Indexed Job are not recorded: an index that succeeded twice still counts once.
    fn record_success(&mut self, pod: &Pod) {
        if !self.is_indexed() && !self.uncounted.has(pod) {
            self.uncounted.succeeded.insert(uid(&pod.metadata).to_owned());
        }
    }

    pub(super) fn record_failure(&mut self, pod: &Pod) {
        if self.counts(pod) && !self.uncounted.has(pod) {
            self.uncounted.failed.insert(uid(&pod.metadata).to_owned());
        }
    }

    /// Returns whether the pod's failure counts as a failure of the Job.
    pub(super) fn counts(&self, pod: &Pod) -> bool {
        (!self.is_indexed() || self.index(pod).is_some()) && self.failure_action(pod) != Action::Ignore
    }

    /// Returns the action of the `podFailurePolicy` for a failed pod.
    pub(super) fn failure_action(&self, pod: &Pod) -> Action {
        on_failure(self.spec.pod_failure_policy.as_ref(), pod)
    }

    /// Returns the index of a pod, if it is within the Job's completions.
    pub(super) fn index(&self, pod: &Pod) -> Option<i32> {
        index_of(pod).filter(|index| (0..self.spec.completions.unwrap_or(0)).contains(index))
    }

    fn count_indexes(&mut self, tracked: &[Arc<Pod>]) {
        let known = self.status.completed_indexes.as_deref().unwrap_or("");
        let mut completed = parse_indexes(known, self.spec.completions.unwrap_or(0));
        let succeeded = tracked.iter().filter(|pod| phase(pod) == "Succeeded");
        completed.extend(succeeded.filter_map(|pod| self.index(pod)));
        self.status.succeeded = Some(completed.len() as i32).filter(|n| *n > 0);
        self.status.completed_indexes = Some(format_indexes(&completed)).filter(|text| !text.is_empty());
        self.indexes.completed = completed;
        if let Some(limit) = self.spec.backoff_limit_per_index {
            self.count_failed_indexes(tracked, limit);
        }
    }

    /// Determines the failed indexes, and the failed pods that need a replacement.
    fn count_failed_indexes(&mut self, tracked: &[Arc<Pod>], limit: i32) {
        let failed_pods = tracked.iter().filter(|pod| self.needs_replacement(pod));
        let failed_pods: Vec<(i32, &Arc<Pod>)> =
            failed_pods.filter_map(|pod| Some((self.index(pod)?, pod))).collect();
        let known = self.status.failed_indexes.as_deref().unwrap_or("");
        let mut failed = parse_indexes(known, self.spec.completions.unwrap_or(0));
        failed.extend(
            failed_pods.iter().filter(|(_, pod)| self.fails_index(pod, limit)).map(|(index, _)| *index),
        );
        // Another pod of the index may have succeeded.
        failed.retain(|index| !self.indexes.completed.contains(index));
        self.status.failed_indexes = Some(format_indexes(&failed));
        self.indexes.failed = failed;

        let mut decided: BTreeSet<i32> = self.active.iter().filter_map(|pod| self.index(pod)).collect();
        decided.extend(self.indexes.completed.union(&self.indexes.failed));
        for (index, pod) in failed_pods.into_iter().filter(|(index, _)| !decided.contains(index)) {
            let last = self.indexes.last_failures.entry(index).or_insert_with(|| pod.clone());
            if attempt(pod) > attempt(last) {
                *last = pod.clone();
            }
        }
    }

    /// Returns whether the failure of this pod fails its index permanently.
    fn fails_index(&self, pod: &Pod, limit: i32) -> bool {
        match self.failure_action(pod) {
            Action::FailIndex => true,
            Action::Ignore => false,
            Action::Count | Action::FailJob(_) => Failures::from_annotations(pod).counted >= limit,
        }
    }

    /// Returns whether the pod is still needed to pass its failure count to its replacement.
    fn awaits_replacement(&self, pod: &Pod) -> bool {
        let last = self.index(pod).and_then(|index| self.indexes.last_failures.get(&index));
        last.is_some_and(|last| uid(&last.metadata) == uid(&pod.metadata))
    }
}

/// Sort key for the pods of an index: later attempts have higher values.
fn attempt(pod: &Pod) -> (i32, Timestamp) {
    (Failures::from_annotations(pod).total(), finish_time(pod))
}
