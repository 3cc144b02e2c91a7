//! Deletes finished Jobs after their `ttlSecondsAfterFinished`.

use crate::{
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name, remaining, version_precondition},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
};
use client::{Api, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::api::{DeleteParams, PropagationPolicy};
use std::time::Duration;

pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![changed_keys(&context.caches.jobs)];
    run_controller(context.clone(), TtlAfterFinishedController { context }, sources).await;
}

struct TtlAfterFinishedController {
    context: ControllerContext,
}

impl Controller for TtlAfterFinishedController {
    fn name(&self) -> &'static str {
        "ttl-after-finished"
    }

    fn is_deleted(&self, key: &ObjectKey) -> bool {
        self.context.caches.jobs.get(&key.namespace, &key.name).is_none()
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(job) = self.context.caches.jobs.get(&key.namespace, &key.name) else { return Ok(None) };
        match plan(&job, Timestamp::now()) {
            None => Ok(None),
            Some(delay) if !delay.is_zero() => Ok(Some(delay)),
            Some(_) => {
                let api: Api<Job> = api_in(&self.context.client, &key.namespace);
                let policy = Some(PropagationPolicy::Foreground);
                let params =
                    DeleteParams { propagation_policy: policy, ..version_precondition(&job.metadata) };
                ignore_not_found(api.delete(name(&job.metadata), &params).await)?;
                Ok(None)
            }
        }
    }
}

/// Returns the time until the Job is deleted; `None` if it is kept.
fn plan(job: &Job, now: Timestamp) -> Option<Duration> {
    let ttl = job.spec.as_ref()?.ttl_seconds_after_finished?;
    if job.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let finished = |kind: &str| matches!(kind, "Complete" | "Failed");
    let condition = conditions.iter().find(|c| finished(&c.type_) && c.status == "True")?;
    let since = condition.last_transition_time.as_ref()?.0;
    Some(remaining(since, api::formats::duration::seconds(ttl.into()), now).unwrap_or(Duration::ZERO))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};
    use serde_json::json;

    #[test]
    fn only_finished_jobs_are_deleted() {
        let job = |kind: &str, ttl: i32| -> Job {
            object(json!({ "spec": { "ttlSecondsAfterFinished": ttl, "template": {} },
                "status": { "conditions": [{ "type": kind, "status": "True", "lastTransitionTime": START }] } }))
        };
        assert_eq!(plan(&job("Suspended", 5), at(9)), None);
        assert_eq!(plan(&job("Complete", 5), at(3)), Some(Duration::from_secs(2)));
        assert_eq!(plan(&job("Failed", 5), at(5)), Some(Duration::ZERO));
        assert_eq!(plan(&Job::default(), at(5)), None);
        assert!(
            plan(&job("Complete", i32::MAX), at(5)).is_some_and(|left| left > Duration::from_secs(1 << 30))
        );
    }
}
