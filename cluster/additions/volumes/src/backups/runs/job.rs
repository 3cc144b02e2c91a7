//! Gives the job of a backup to a node, and follows it.

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use rules::volume_transfer::{Place, is_ready};
use tokio::time::{Instant, timeout};

use crate::agents::{self, Assignment, CallError, Command};
use crate::backups::lock::Lock;
use crate::backups::state::ServerState;
use crate::error::VolumeError;
use crate::kinds::{Activity, CANCEL_REQUEST, Record};
use crate::protocol::{JobOutcome, JobRequest, JobStatus, RepositoryRef, Task};
use crate::settings::Mode;

/// Precedes the ID of a run where a job names its server. The job of an earlier run therefore cannot write during a later one.
pub(crate) const RUN_PREFIX: &str = "run_";
/// Time for which an agent that has accepted the job may be unreachable.
const MAX_SILENCE: Duration = Duration::from_secs(60);
const MAX_STALL: Duration = Duration::from_secs(3600);
const MAX_DURATION: Duration = Duration::from_secs(48 * 3600);
/// Interval at which the record gets the progress.
const PROGRESS: Duration = Duration::from_secs(5);
const MAX_TEXT_CHARS: usize = 500;

fn shorten(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_TEXT_CHARS).collect()
}

pub(crate) async fn run(
    state: &ServerState,
    lock: &Lock,
    volume: &PersistentVolume,
    place: &Place,
) -> Result<JobOutcome, VolumeError> {
    let is_live = state.caches.mode_of(volume) == Mode::Live;
    let repository = RepositoryRef { server: format!("{RUN_PREFIX}{}", lock.id), name: lock.volume.clone() };
    let request =
        JobRequest { id: lock.id.clone(), task: Task::Backup { repository, is_live }, identity: None };
    let list = agents::list(&state.client, &place.node).await.map_err(|error| call_failure(place, error))?;
    if list.is_given_up(volume, place) {
        return Err(VolumeError::Sealed);
    }
    let result = follow(state, lock, &Assignment { place: place.clone(), request, quota_bytes: None }).await;
    // The controller deletes a VolumeJob when its run has ended.
    if matches!(result, Err(VolumeError::Cancelled | VolumeError::Stalled))
        && let Err(error) = agents::execute(&state.client, &Command::CancelJobs(place.clone())).await
    {
        tracing::warn!(%error, "cannot cancel a backup");
    }
    result.map(|outcome| JobOutcome { warning: shorten(&outcome.warning), ..outcome })
}

fn call_failure(place: &Place, error: CallError) -> VolumeError {
    match error {
        CallError::Kubelet { .. } => failure(place, "it has a kubelet, which does not back up volumes"),
        CallError::Failed { reason, .. } => failure(place, &reason),
    }
}

fn failure(place: &Place, reason: &str) -> VolumeError {
    VolumeError::Node { node: place.node.clone(), reason: shorten(reason) }
}

async fn follow(
    state: &ServerState,
    lock: &Lock,
    assignment: &Assignment,
) -> Result<JobOutcome, VolumeError> {
    let place = &assignment.place;
    let mut changes = state.jobs.later_changes().filter(|change| {
        std::future::ready(change.new.as_ref().is_some_and(|job| job.spec.volume_name == lock.volume))
    });
    let begun = Instant::now();
    let (mut progressed, mut recorded, mut answered) = (begun, begun, begun);
    let mut activity = lock.activity(&state.options.server, Some(&place.node));
    while progressed.elapsed() < MAX_STALL && begun.elapsed() < MAX_DURATION {
        while changes.next().now_or_never().flatten().is_some() {}
        let is_node_ready = state.caches.nodes.get("", &place.node).is_some_and(|node| is_ready(&node));
        match agents::poll_job(&state.client, assignment).await {
            Ok(JobStatus::Done(outcome)) => return Ok(outcome),
            Ok(JobStatus::Failed { reason, .. }) => return Err(failure(place, &reason)),
            Ok(JobStatus::Running { step, bytes }) if is_node_ready => {
                answered = Instant::now();
                let current = Activity { step: shorten(&step), bytes, ..activity.clone() };
                if current != activity {
                    (activity, progressed) = (current, answered);
                }
            }
            _ if answered.elapsed() < MAX_SILENCE => {}
            Ok(JobStatus::Running { .. }) => return Err(failure(place, "it is not ready")),
            Err(error) => return Err(call_failure(place, error)),
        }
        let volume = state.caches.volumes.get("", &lock.volume);
        if volume.is_some_and(|volume| volume.annotations().get(CANCEL_REQUEST) == Some(&lock.id)) {
            return Err(VolumeError::Cancelled);
        }
        if recorded.elapsed() >= PROGRESS {
            recorded = Instant::now();
            show(state, lock, &activity).await?;
        }
        let _is_news = timeout(PROGRESS, changes.next()).await.is_ok();
    }
    Err(VolumeError::Stalled)
}

/// Records the progress. Fails only if the lock is lost.
async fn show(state: &ServerState, lock: &Lock, activity: &Activity) -> Result<(), VolumeError> {
    match lock.update(&state.records, |record: &mut Record| record.activity = Some(activity.clone())).await {
        Err(VolumeError::Api(error)) => {
            tracing::debug!(%error, "cannot record the progress of a backup");
            Ok(())
        }
        other => other.map(drop),
    }
}
