//! Jobs: run pods until enough of them have succeeded.
//!
//! Every pod of a Job has a finalizer until it was counted, so that each is counted exactly once: first its uid is
//! added to `uncountedTerminatedPods` in the status, then the finalizer is removed, then the uid is replaced by an
//! increased count.

mod orphans;
mod plan;

use super::pod_creation::create_pod;
use crate::{
    caches::BY_JOB,
    common::{
        api_errors::{error_message, ignore_not_found},
        batch::slow_start_batch,
        indexes::{claimable, selecting},
        objects::{
            adopt_and_release, api_in, controller_of, labels, name, namespace, owner_reference, selector,
            uid, uid_precondition, update_status,
        },
        pods::{TRACKING_FINALIZER, is_deleting, job_of},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, keys_of_changes, pod_keys, run_controller},
    sabotage::{self, Sabotage},
};
use client::{Api, Cache, Change, EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::api::{Patch, PatchParams};
use orphans::orphans;
use parking_lot::Mutex;
use plan::{Plan, RecentFailures, plan};
use std::{collections::HashMap, time::Duration};

pub(crate) async fn run(context: ControllerContext) {
    let pods = keys_of_changes(context.caches.pods.changes_from_index(BY_JOB), |change| {
        let key = |pod: &Pod| Some(ObjectKey::new(namespace(&pod.metadata), job_of(pod)?.0));
        change.both().filter_map(|pod| key(pod)).collect::<Vec<_>>()
    });
    let recorder = context.recorder("job-controller");
    let jobs = context.caches.jobs.clone();
    let adopters = pod_keys(&context.caches.pods, move |change| adopting_jobs(&jobs, change));
    let sources = vec![changed_keys(&context.caches.jobs), pods, adopters];
    let controller = JobController { context: context.clone(), recorder, failures: Mutex::default() };
    run_controller(context, controller, sources).await;
}

/// Returns the Jobs that select a pod without a controller, if the pod is new or has changed its labels or owners.
fn adopting_jobs(jobs: &Cache<Job>, change: &Change<Pod>) -> Vec<ObjectKey> {
    let Some(new) = change.new.as_deref().map(|pod| &pod.metadata) else { return Vec::new() };
    let is_same = |old: &Pod| old.metadata.labels == new.labels && controller_of(&old.metadata).is_none();
    if controller_of(new).is_some() || change.old.as_deref().is_some_and(is_same) {
        return Vec::new();
    }
    let key = |job: &Job| {
        let selector = selector(job.spec.as_ref()?.selector.as_ref()?)?;
        selector.matches_labels(labels(new)).then(|| ObjectKey::from_object(job))
    };
    selecting(jobs, new).iter().filter_map(|job| key(job)).collect()
}

struct JobController {
    context: ControllerContext,
    recorder: Recorder,
    /// Uid and failures of each Job.
    failures: Mutex<HashMap<ObjectKey, (String, RecentFailures)>>,
}

impl Controller for JobController {
    fn name(&self) -> &'static str {
        "job"
    }

    fn is_deleted(&self, key: &ObjectKey) -> bool {
        self.context.caches.jobs.get(&key.namespace, &key.name).is_none()
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let tracked = caches.pods.by_index(BY_JOB, &key.to_string());
        let job = caches.jobs.get(&key.namespace, &key.name);
        for pod in orphans(&key.name, job.as_deref(), &tracked) {
            self.release(pod).await?;
        }
        let known = self.failures.lock().remove(key);
        let Some(job) = job else { return Ok(None) };
        let job_uid = uid(&job.metadata);
        let (_, mut failures) = known.filter(|(owner, _)| owner == job_uid).unwrap_or_default();
        let selector = job.spec.as_ref().and_then(|spec| selector(spec.selector.as_ref()?));
        let pods = claimable(&caches.pods, &job.metadata, selector.as_ref());
        let Some(plan) = plan(&job, &pods, &mut failures, Timestamp::now()) else { return Ok(None) };
        self.failures.lock().insert(key.clone(), (job_uid.to_owned(), failures));
        self.act(&job, &plan).await?;
        Ok(plan.again_after)
    }
}

impl JobController {
    async fn act(&self, job: &Job, plan: &Plan) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let pods: Api<Pod> = api_in(&self.context.client, namespace(&job.metadata));
        // Pods that are no longer selected lose their owner next; after that nothing would remove the finalizer.
        for pod in &plan.claimed.release {
            self.release(pod).await?;
        }
        adopt_and_release(&pods, &caches.pods, &owner_reference(job), &plan.claimed).await?;
        for pod in plan.release.iter().filter(|_| sabotage::is(Sabotage::JobPodsReleasedFirst)) {
            self.release(pod).await?;
        }
        if let Some(status) = &plan.status {
            let api: Api<Job> = api_in(&self.context.client, namespace(&job.metadata));
            update_status(&api, &caches.jobs, &Job { status: Some(status.clone()), ..job.clone() }).await?;
        }
        for (kind, reason, message) in &plan.events {
            self.recorder.event_for(job, *kind, reason, message.clone());
        }
        for pod in &plan.release {
            self.release(pod).await?;
        }
        for pod in &plan.delete {
            let deleted = pods.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await;
            let deleted = ignore_not_found(deleted).inspect_err(|error| {
                let message = format!("Error deleting: {}", error_message(error));
                self.recorder.event_for(job, EventType::Warning, "FailedDelete", message);
            })?;
            if let Some(deleted) = deleted.flatten().filter(is_deleting) {
                caches.pods.record_write(deleted);
            }
            let message = format!("Deleted pod: {}", name(&pod.metadata));
            self.recorder.event_for(job, EventType::Normal, "SuccessfulDelete", message);
        }
        slow_start_batch(plan.create.len(), |index| self.create(job, &pods, &plan.create[index])).await
    }

    async fn create(&self, job: &Job, pods: &Api<Pod>, pod: &Pod) -> Result<(), kube::Error> {
        let created = create_pod(pods, &self.recorder, &client::reference_to(job), pod).await?;
        self.context.caches.pods.record_write(created);
        Ok(())
    }

    /// Removes the finalizer of a pod that was counted, or never will be.
    async fn release(&self, pod: &Pod) -> Result<(), kube::Error> {
        let Some(finalizers) = &pod.metadata.finalizers else { return Ok(()) };
        if !finalizers.iter().any(|f| f == TRACKING_FINALIZER) {
            return Ok(());
        }
        let left: Vec<&String> = finalizers.iter().filter(|f| *f != TRACKING_FINALIZER).collect();
        let patch = serde_json::json!({ "metadata": { "uid": pod.metadata.uid,
            "resourceVersion": pod.metadata.resource_version, "finalizers": left } });
        let pods: Api<Pod> = api_in(&self.context.client, namespace(&pod.metadata));
        let patched = pods.patch(name(&pod.metadata), &PatchParams::default(), &Patch::Merge(patch)).await;
        if let Some(patched) = ignore_not_found(patched)?
            && !(is_deleting(&patched) && left.is_empty())
        {
            self.context.caches.pods.record_write(patched);
        }
        Ok(())
    }
}
