//! Counting, creation and deletion of a Job's pods.

mod backoff;
mod conclusion;
mod count;
mod create;
mod indexes;
mod policy;

use crate::common::{
    objects::{ClaimedObjects, claim_objects, selector, time, uid},
    pods::{TRACKING_FINALIZER, is_active, is_deleting, is_ready, is_terminal, is_tracked, node_name, phase},
};
use api::accessors::Conditions;
pub(super) use backoff::RecentFailures;
use client::EventType;
use count::UncountedPods;
use indexes::Indexes;
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{Job, JobCondition, JobSpec, JobStatus},
    core::v1::Pod,
};
use std::{sync::Arc, time::Duration};

/// Planned actions, executed in this order (except the events).
#[derive(Debug)]
pub(crate) struct Plan {
    pub claimed: ClaimedObjects<Pod>,
    pub status: Option<JobStatus>,
    /// Pods whose finalizer is removed after the status was written: they are counted then, or never will be.
    pub release: Vec<Arc<Pod>>,
    pub delete: Vec<Arc<Pod>>,
    pub create: Vec<Pod>,
    /// Type, reason and message of each event.
    pub events: Vec<(EventType, String, String)>,
    pub again_after: Option<Duration>,
}

/// Plans the next step; `None` for a Job that is invalid or managed by another controller.
pub(crate) fn plan(
    job: &Job,
    pods: &[Arc<Pod>],
    failures: &mut RecentFailures,
    now: Timestamp,
) -> Option<Plan> {
    let spec = job.spec.as_ref()?;
    if spec.managed_by.as_deref().is_some_and(|by| by != "kubernetes.io/job-controller") {
        return None;
    }
    let selector = selector(spec.selector.as_ref()?).filter(|s| !s.is_empty())?;
    let mut claimed = claim_objects(&job.metadata, &selector, pods);
    claimed.finalizer = Some(TRACKING_FINALIZER);
    let mut step = Step::new(job, spec, claimed.owned.clone(), now);
    if step.has("Complete") || step.has("Failed") {
        step.finish_counting();
        // A finished Job changes no owners.
        claimed.adopt.clear();
        step.release.append(&mut claimed.release);
        return Some(step.into_plan(claimed));
    }
    if !claimed.adopt.is_empty() {
        // The adoption triggers the next reconciliation, which can count these pods.
        return Some(Plan { status: None, ..step.into_plan(claimed) });
    }
    let backoff = step.backoff(failures);
    step.start();
    step.count();
    match step.conclusion() {
        Some(conclusion) => step.conclude(&conclusion),
        None if step.is_deleting() => step.release_all(false),
        None => step.manage_pods(backoff),
    }
    Some(step.into_plan(claimed))
}

struct Step<'a> {
    job: &'a Job,
    spec: &'a JobSpec,
    pods: Vec<Arc<Pod>>,
    active: Vec<Arc<Pod>>,
    now: Timestamp,
    /// Its uids of uncounted pods are replaced by `uncounted` at the end.
    status: JobStatus,
    uncounted: UncountedPods,
    create: Vec<Pod>,
    delete: Vec<Arc<Pod>>,
    release: Vec<Arc<Pod>>,
    events: Vec<(EventType, String, String)>,
    again_after: Option<Duration>,
    /// Counted pods, and those in `uncounted`.
    succeeded: i32,
    failed: i32,
    indexes: Indexes,
}

impl<'a> Step<'a> {
    fn new(job: &'a Job, spec: &'a JobSpec, pods: Vec<Arc<Pod>>, now: Timestamp) -> Self {
        let active: Vec<Arc<Pod>> = pods.iter().filter(|pod| is_active(pod)).cloned().collect();
        let mut status = job.status.clone().unwrap_or_default();
        let uncounted = UncountedPods::read(job);
        status.active = Some(active.len() as i32).filter(|n| *n > 0);
        status.ready = Some(active.iter().filter(|pod| is_ready(pod)).count() as i32);
        status.terminating = Some(pods.iter().filter(|pod| is_terminating(pod)).count() as i32);
        Self {
            job,
            spec,
            pods,
            active,
            now,
            status,
            uncounted,
            create: Vec::new(),
            delete: Vec::new(),
            release: Vec::new(),
            events: Vec::new(),
            again_after: None,
            succeeded: 0,
            failed: 0,
            indexes: Indexes::default(),
        }
    }

    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    fn is_deleting(&self) -> bool {
        self.job.metadata.deletion_timestamp.is_some()
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend.unwrap_or(false)
    }

    /// Returns whether the pod must be replaced. That includes pods that are being deleted, unless the Job
    /// requires them to have terminated first.
    fn needs_replacement(&self, pod: &Pod) -> bool {
        let waits = self.spec.pod_replacement_policy.as_deref() == Some("Failed")
            || self.spec.pod_failure_policy.is_some();
        // No agent will report the end of a pod without a node.
        phase(pod) == "Failed" || (is_terminating(pod) && (!waits || node_name(pod).is_none()))
    }

    /// Returns whether the pod must not be replaced yet.
    fn occupies_slot(&self, pod: &Pod) -> bool {
        !is_terminal(pod) && !self.needs_replacement(pod)
    }

    fn tracked(&self) -> Vec<Arc<Pod>> {
        self.pods.iter().filter(|pod| is_tracked(pod)).cloned().collect()
    }

    /// Returns the condition `kind` if it is true.
    fn condition(&self, kind: &str) -> Option<&JobCondition> {
        self.status.condition_with(kind, "True")
    }

    fn has(&self, kind: &str) -> bool {
        self.condition(kind).is_some()
    }

    fn start(&mut self) {
        if self.status.start_time.is_none() && !self.is_suspended() {
            self.status.start_time = time(self.now);
        }
    }

    /// Creates and deletes pods to reach the required number; handles suspension.
    fn manage_pods(&mut self, backoff: Option<Duration>) {
        if self.is_suspended() {
            self.delete_superfluous(self.active.clone());
            if !self.has("Suspended") {
                self.set("Suspended", "True", "JobSuspended", "Job suspended");
                self.add_event(EventType::Normal, "Suspended", "Job suspended");
                self.status.start_time = None;
            }
            return;
        }
        if self.has("Suspended") {
            self.set("Suspended", "False", "JobResumed", "Job resumed");
            self.add_event(EventType::Normal, "Resumed", "Job resumed");
            self.status.start_time = time(self.now);
        }
        let desired = self.required_pods();
        let surplus = self.superfluous_pods(desired);
        if !surplus.is_empty() {
            self.delete_superfluous(surplus);
            return;
        }
        let taken = self.pods.iter().filter(|pod| self.occupies_slot(pod)).count();
        match (desired.saturating_sub(taken), backoff) {
            (0, _) => {}
            (_, Some(delay)) => self.reconcile_after(delay),
            (missing, None) => self.create_pods(missing),
        }
    }

    /// Returns the required number of active pods.
    fn required_pods(&self) -> usize {
        let parallel = usize::try_from(self.spec.parallelism.unwrap_or(1)).unwrap_or(0);
        match self.spec.completions {
            None if self.succeeded > 0 => self.active.len(),
            None => parallel,
            Some(completions) => usize::try_from(completions - self.succeeded).unwrap_or(0).min(parallel),
        }
    }

    /// Deletes superfluous pods. Their finalizer is removed first, because they do not count as failed.
    fn delete_superfluous(&mut self, pods: Vec<Arc<Pod>>) {
        self.release.extend(pods.iter().cloned());
        self.delete.extend(pods);
    }

    /// Records the ended pods, and returns the remaining backoff before the next pod.
    fn backoff(&self, failures: &mut RecentFailures) -> Option<Duration> {
        if self.spec.backoff_limit_per_index.is_some() {
            // Each index has its own backoff.
            return None;
        }
        // Deleted pods without the finalizer were recorded before, or were superfluous.
        for pod in self.pods.iter().filter(|pod| is_tracked(pod) || !is_deleting(pod)) {
            if phase(pod) == "Succeeded" {
                failures.add_success(pod);
            } else if self.needs_replacement(pod) {
                failures.add_failure(pod);
            }
        }
        failures.delay(self.now)
    }

    fn reconcile_after(&mut self, delay: Duration) {
        self.again_after = Some(self.again_after.map_or(delay, |now| now.min(delay)));
    }

    fn add_event(&mut self, kind: EventType, reason: &str, message: &str) {
        self.events.push((kind, reason.to_owned(), message.to_owned()));
    }

    fn set(&mut self, kind: &str, value: &str, reason: &str, message: &str) {
        let conditions = self.status.conditions.get_or_insert_default();
        conditions.retain(|c| c.type_ != kind);
        conditions.push(JobCondition {
            type_: kind.into(),
            status: value.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_probe_time: time(self.now),
            last_transition_time: time(self.now),
        });
    }

    fn into_plan(mut self, claimed: ClaimedObjects<Pod>) -> Plan {
        // The decisions have considered these pods. They keep their finalizer, and a later step records them.
        let excess = self.uncounted.split_off_excess(&UncountedPods::read(self.job));
        self.release.retain(|pod| !excess.contains(uid(&pod.metadata)));
        self.status.uncounted_terminated_pods = Some(self.uncounted.write());
        let status = (self.job.status.as_ref() != Some(&self.status)).then_some(self.status);
        Plan {
            claimed,
            status,
            release: self.release,
            delete: self.delete,
            create: self.create,
            events: self.events,
            again_after: self.again_after,
        }
    }
}

/// Returns whether the pod is being deleted and has not terminated yet.
fn is_terminating(pod: &Pod) -> bool {
    is_deleting(pod) && !is_terminal(pod)
}

#[cfg(test)]
mod tests;
