//! CronJobs: create a Job at each scheduled time.

mod plan;
mod times;

use crate::{
    api_errors::{error_message, has_status_code, ignore_not_found},
    caches::BY_CONTROLLER,
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
    objects::{api_in, controller_key, controller_of, name, namespace, uid, uid_precondition, update_status},
};
use client::{EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::ObjectReference,
};
use kube::{
    Api, Resource, ResourceExt,
    api::{DeleteParams, PostParams, PropagationPolicy},
};
use plan::{Plan, plan};
use std::{sync::Arc, time::Duration};

pub(crate) async fn run(context: ControllerContext) {
    let jobs = mapped_keys(&context.caches.jobs, |change| {
        change.both().filter_map(|job| controller_key(&**job, "CronJob")).collect::<Vec<_>>()
    });
    let recorder = context.recorder("cronjob-controller");
    let sources = vec![changed_keys(&context.caches.cron_jobs), jobs];
    run_controller(context.clone(), CronJobController { context, recorder }, sources).await;
}

struct CronJobController {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for CronJobController {
    fn name(&self) -> &'static str {
        "cronjob"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(cron) = caches.cron_jobs.get(&key.namespace, &key.name) else { return Ok(None) };
        let jobs = caches.jobs.by_index(BY_CONTROLLER, uid(&cron.metadata));
        let plan = plan(&cron, &jobs, Timestamp::now());
        self.act(&cron, &plan).await?;
        Ok(plan.again_after)
    }
}

impl CronJobController {
    async fn act(&self, cron: &CronJob, plan: &Plan) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let jobs: Api<Job> = api_in(&self.context.client, namespace(&cron.metadata));
        for (kind, reason, message) in &plan.events {
            self.recorder.event_for(cron, *kind, reason, message.clone());
        }
        let has_succeeded =
            |job: &&Arc<Job>| job.status.as_ref().is_some_and(|status| status.completion_time.is_some());
        // Successful Jobs are deleted last: until the status is written, only they have the time of the last success.
        let (successful, others): (Vec<_>, Vec<_>) = plan.delete.iter().partition(has_succeeded);
        self.delete(cron, &jobs, &others).await?;
        let mut status = plan.status.clone();
        if let (Some(job), Some(status)) = (&plan.create, &mut status)
            && let Some(created) = self.create(cron, &jobs, job).await?
        {
            let reference =
                ObjectReference { resource_version: created.resource_version(), ..created.object_ref(&()) };
            status.active.get_or_insert_default().push(reference);
        }
        if let Some(status) = status {
            let api: Api<CronJob> = api_in(&self.context.client, namespace(&cron.metadata));
            update_status(&api, &caches.cron_jobs, &CronJob { status: Some(status), ..cron.clone() }).await?;
        }
        self.delete(cron, &jobs, &successful).await
    }

    async fn delete(
        &self,
        cron: &CronJob,
        jobs: &Api<Job>,
        surplus: &[&Arc<Job>],
    ) -> Result<(), kube::Error> {
        for job in surplus {
            let policy = Some(PropagationPolicy::Background);
            let params = DeleteParams { propagation_policy: policy, ..uid_precondition(&job.metadata) };
            if ignore_not_found(jobs.delete(name(&job.metadata), &params).await)?.is_some() {
                let message = format!("Deleted job {}", name(&job.metadata));
                self.recorder.event_for(cron, EventType::Normal, "SuccessfulDelete", message);
            }
        }
        Ok(())
    }

    /// Creates a Job and returns it. Its name contains the scheduled time: a Job that exists was created before the
    /// status could be written, or is not controlled by `cron` and returned as `None`.
    async fn create(&self, cron: &CronJob, jobs: &Api<Job>, job: &Job) -> Result<Option<Job>, kube::Error> {
        let caches = &self.context.caches;
        match jobs.create(&PostParams::default(), job).await {
            Ok(created) => {
                let message = format!("Created job {}", name(&created.metadata));
                self.recorder.event_for(cron, EventType::Normal, "SuccessfulCreate", message);
                caches.jobs.record_write(created.clone());
                Ok(Some(created))
            }
            Err(error) if has_status_code(&error, 409) => {
                let existing = jobs.get(name(&job.metadata)).await?;
                let is_own = controller_of(&existing.metadata).is_some_and(|o| o.uid == uid(&cron.metadata));
                Ok(Some(existing).filter(|_| is_own))
            }
            Err(error) => {
                let message = format!("Error creating job: {}", error_message(&error));
                self.recorder.event_for(cron, EventType::Warning, "FailedCreate", message);
                Err(error)
            }
        }
    }
}
