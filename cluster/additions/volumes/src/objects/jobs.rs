//! Deletes the VolumeJobs whose backup or transfer has ended. That also cancels them on their nodes.

use std::sync::Arc;
use std::time::Duration;

use client::{Api, ObjectKey};
use controllers::common::api_errors::ignore_not_found;
use controllers::{Controller, ControllerContext, mapped_keys};
use futures::StreamExt;
use kube::ResourceExt;
use kube::api::DeleteParams;
use rules::volume_transfer::Transfer;

use crate::backups::ServerState;
use crate::kinds::VolumeJob;
use crate::protocol::JobRequest;

struct Jobs {
    state: Arc<ServerState>,
    api: Api<VolumeJob>,
}

/// The keys are the names of volumes.
pub(super) async fn run(context: &ControllerContext, state: &Arc<ServerState>) {
    let created = mapped_keys(&state.jobs, |change| {
        let (None, Some(job)) = (&change.old, &change.new) else { return None };
        Some(ObjectKey::new("", &*job.spec.volume_name))
    });
    let volumes = mapped_keys(&state.caches.volumes, |change| {
        let open =
            |volume: &Option<Arc<_>>| Some(Transfer::read(volume.as_deref()?).filter(Transfer::is_open)?.id);
        (open(&change.old) != open(&change.new)).then(|| change.key.clone())
    });
    let records = state.records.changes().filter_map(|states| {
        let idle = states.last().filter(|record| record.activity.is_none());
        std::future::ready(idle.map(|record| ObjectKey::new("", &*record.volume)))
    });
    let jobs = Jobs { state: state.clone(), api: Api::all(context.client.clone()) };
    context.run(jobs, vec![created, volumes, records.boxed()]).await;
}

impl Controller for Jobs {
    fn name(&self) -> &'static str {
        "volume-jobs"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let mut jobs = self.state.jobs.list();
        jobs.retain(|job| job.spec.volume_name == *key.name);
        if jobs.is_empty() || !api::formats::names::subdomain(&key.name).is_empty() {
            return Ok(None);
        }
        // A job is created after its run has begun, so the runs are read after the jobs.
        let transfer =
            self.state.volume(&key.name).await?.as_ref().and_then(Transfer::read).filter(Transfer::is_open);
        let backup = self.state.records.read(&key.name).await?.activity;
        let runs = [transfer.map(|transfer| transfer.id), backup.map(|activity| activity.id)];
        for job in jobs {
            let run = job.spec.request.as_ref().map(JobRequest::run_id);
            if !runs.iter().flatten().any(|id| Some(id.as_str()) == run) {
                ignore_not_found(self.api.delete(&job.name_any(), &DeleteParams::default()).await)?;
            }
        }
        Ok(None)
    }
}
