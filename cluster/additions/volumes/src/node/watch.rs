//! Runs the VolumeJobs of this node, and writes their statuses. The deletion of one cancels it.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::Backoff;
use client::{Api, Cache};
use futures::StreamExt;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::jobs::VolumeJobs;
use crate::kinds::VolumeJob;
use crate::protocol::JobStatus;

/// Shortest time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub async fn run(jobs: &Arc<VolumeJobs>, client: &kube::Client, node: &str) {
    let api = Api::<VolumeJob>::all(client.clone());
    // An outdated list could have a job that has ended.
    let cache = Cache::builder(api.clone()).fields(&format!("spec.nodeName={node}")).consistent().start();
    let mut changes = cache.changes();
    let mut running = HashMap::<String, DropGuard>::new();
    while let Some(change) = changes.next().await {
        let uid = |job: &Option<Arc<VolumeJob>>| job.as_ref()?.uid();
        if let Some(deleted) = uid(&change.old).filter(|old| Some(old) != uid(&change.new).as_ref()) {
            running.remove(&deleted);
        }
        let Some((uid, object)) = uid(&change.new).zip(change.new.clone()) else { continue };
        if !object.status.progress.has_ended() && !running.contains_key(&uid) {
            let deleted = CancellationToken::new();
            running.insert(uid, deleted.clone().drop_guard());
            tokio::spawn(serve(jobs.clone(), api.clone(), Arc::unwrap_or_clone(object), deleted));
        }
    }
}

async fn serve(
    jobs: Arc<VolumeJobs>,
    api: Api<VolumeJob>,
    mut object: VolumeJob,
    deleted: CancellationToken,
) {
    let request = object.spec.request.clone().ok_or_else(|| io::Error::other("the job has no request"));
    let job = match request
        .and_then(|request| jobs.start(&object.spec.directory, request, object.spec.quota_bytes))
    {
        Ok(job) => job,
        Err(error) => {
            let failure = JobStatus::Failed { reason: error.to_string(), is_damage: false };
            return deleted.run_until_cancelled(report(&api, &mut object, failure)).await.unwrap_or_default();
        }
    };
    let mut status = job.watch();
    let follow = async {
        let is_running = |status: &JobStatus| matches!(status, JobStatus::Running { .. });
        let mut reported = None;
        while reported.as_ref().is_none_or(is_running) {
            let current = status.borrow_and_update().clone();
            if !is_running(&current) {
                // The object has the result from now on, and a later one with this request is a new attempt.
                jobs.forget(&job);
            }
            if reported.replace(current.clone()).as_ref() != Some(&current) {
                report(&api, &mut object, current).await;
            }
            let _has_ended =
                tokio::time::timeout(PROGRESS_INTERVAL, status.wait_for(|latest| !is_running(latest)))
                    .await
                    .is_ok();
        }
    };
    deleted.run_until_cancelled(follow).await;
    jobs.forget(&job);
}

/// Repeats the write until it succeeds.
async fn report(api: &Api<VolumeJob>, object: &mut VolumeJob, status: JobStatus) {
    object.status = object.status.next(status);
    let patch = Patch::Merge(json!({"metadata": {"uid": object.uid()}, "status": object.status}));
    let mut delays = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(5));
    while let Err(error) = api.patch_status(&object.name_any(), &PatchParams::default(), &patch).await {
        tracing::debug!(%error, job = object.name_any(), "status of a volume job not written");
        tokio::time::sleep(delays.next_delay()).await;
    }
}
