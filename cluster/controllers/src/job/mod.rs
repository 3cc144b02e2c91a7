//! Jobs: run pods until enough of them have succeeded.
//!
//! Every pod of a Job has a finalizer until it was counted, so that each is counted exactly once: first its uid is
//! added to `uncountedTerminatedPods` in the status, then the finalizer is removed, then the uid is replaced by an
//! increased count.

mod orphans;
mod plan;

use crate::{
    api_errors::{error_message, ignore_not_found},
    batch::slow_start_batch,
    caches::BY_JOB,
    context::ControllerContext,
    controller::{Controller, changed_keys, keys_of_changes, run_controller},
    indexes::claimable,
    objects::{
        adopt_and_release, api_in, name, namespace, owner_reference, selector, uid_precondition,
        update_status,
    },
    pods::{TRACKING_FINALIZER, is_deleting, job_of},
    sabotage::{self, Sabotage},
};
use client::{EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api,
    api::{Patch, PatchParams, PostParams},
};
use orphans::orphans;
use plan::{Plan, plan};
use std::time::Duration;

pub(crate) async fn run(context: ControllerContext) {
    let pods = keys_of_changes(context.caches.pods.changes_from_index(BY_JOB), |change| {
        let key = |pod: &Pod| Some(ObjectKey::new(namespace(&pod.metadata), job_of(pod)?.0));
        change.both().filter_map(|pod| key(pod)).collect::<Vec<_>>()
    });
    let recorder = context.recorder("job-controller");
    let sources = vec![changed_keys(&context.caches.jobs), pods];
    run_controller(context.clone(), JobController { context, recorder }, sources).await;
}

struct JobController {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for JobController {
    fn name(&self) -> &'static str {
        "job"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let tracked = caches.pods.by_index(BY_JOB, &key.to_string());
        let job = caches.jobs.get(&key.namespace, &key.name);
        let job = job.filter(|job| job.metadata.deletion_timestamp.is_none());
        for pod in orphans(&key.name, job.as_deref(), &tracked) {
            self.release(pod).await?;
        }
        let Some(job) = job else { return Ok(None) };
        let selector = job.spec.as_ref().and_then(|spec| selector(spec.selector.as_ref()?));
        let pods = claimable(&caches.pods, &job.metadata, selector.as_ref());
        let Some(plan) = plan(&job, &pods, Timestamp::now()) else { return Ok(None) };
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
            let deleted =
                ignore_not_found(pods.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await)?;
            if let Some(deleted) = deleted.and_then(|d| d.left()).filter(is_deleting) {
                caches.pods.record_write(deleted);
            }
            let message = format!("Deleted pod: {}", name(&pod.metadata));
            self.recorder.event_for(job, EventType::Normal, "SuccessfulDelete", message);
        }
        slow_start_batch(plan.create.len(), |index| self.create(job, &pods, &plan.create[index])).await
    }

    async fn create(&self, job: &Job, pods: &Api<Pod>, pod: &Pod) -> Result<(), kube::Error> {
        match pods.create(&PostParams::default(), pod).await {
            Ok(created) => {
                let message = format!("Created pod: {}", name(&created.metadata));
                self.recorder.event_for(job, EventType::Normal, "SuccessfulCreate", message);
                self.context.caches.pods.record_write(created);
                Ok(())
            }
            Err(error) => {
                self.recorder.event_for(
                    job,
                    EventType::Warning,
                    "FailedCreate",
                    format!("Error creating: {}", error_message(&error)),
                );
                Err(error)
            }
        }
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
