//! Runs the job of a backup on an agent. The size and the duration of its responses are limited.

use std::io;
use std::time::Duration;

use client::kube::client::Body;
use http::Method;
use http_body_util::BodyExt;
use rules::volume_backups::{Activity, VolumeRecord};
use rules::volume_jobs::{JobOutcome, JobRequest, JobStatus, RepositoryRef, Task};
use rules::volume_transfer::Place;
use tokio::time::{Instant, timeout};

use super::error::VolumeError;
use super::records::Lock;
use super::site::Site;

/// Precedes the ID of a run where a job names its server. The job of an earlier run therefore cannot write during a later one.
pub(super) const RUN_PREFIX: &str = "run_";
const POLL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which an agent that has accepted the job may be unreachable.
const MAX_SILENCE: Duration = Duration::from_secs(60);
const MAX_STALL: Duration = Duration::from_secs(3600);
const MAX_DURATION: Duration = Duration::from_secs(48 * 3600);
/// Interval at which the record gets the progress.
const PROGRESS: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_TEXT_CHARS: usize = 500;

fn shorten(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_TEXT_CHARS).collect()
}

pub(super) async fn run(site: &Site, lock: &Lock, place: &Place) -> Result<JobOutcome, VolumeError> {
    let repository = RepositoryRef { server: format!("{RUN_PREFIX}{}", lock.id), name: lock.volume.clone() };
    let body = serde_json::to_vec(&JobRequest { id: lock.id.clone(), task: Task::Backup { repository } })?;
    let failed = |reason: &str| VolumeError::Node { node: place.node.clone(), reason: shorten(reason) };
    let begun = Instant::now();
    let (mut progressed, mut recorded) = (begun, begun);
    let mut answered: Option<Instant> = None;
    let mut activity = lock.activity(&site.options.server, Some(&place.node));
    while progressed.elapsed() < MAX_STALL && begun.elapsed() < MAX_DURATION {
        match send(site, place, Method::PUT, body.clone()).await {
            Ok(JobStatus::Done(outcome)) => return Ok(outcome),
            Ok(JobStatus::Failed { reason }) => return Err(failed(&reason)),
            Ok(JobStatus::Running { step, bytes }) => {
                answered = Some(Instant::now());
                let current = Activity { step: shorten(&step), bytes, ..activity.clone() };
                if current != activity {
                    (activity, progressed) = (current, Instant::now());
                }
            }
            Err(_) if answered.is_some_and(|at| at.elapsed() < MAX_SILENCE) => {}
            Err(error) => return Err(failed(&error.to_string())),
        }
        if recorded.elapsed() >= PROGRESS {
            recorded = Instant::now();
            let show = |record: &mut VolumeRecord| record.activity = Some(activity.clone());
            match site.records.update(lock, show).await {
                Ok(_) => {}
                Err(VolumeError::Api(error)) => {
                    tracing::debug!(%error, "cannot record the progress of a backup")
                }
                Err(error) => return Err(error),
            }
        }
        tokio::time::sleep(POLL).await;
    }
    if let Err(error) = send::<serde_json::Value>(site, place, Method::DELETE, Vec::new()).await {
        tracing::warn!(%error, node = place.node, "cannot cancel a backup");
    }
    Err(failed("the backup made no progress for an hour, or took more than two days"))
}

async fn send<T: serde::de::DeserializeOwned>(
    site: &Site,
    place: &Place,
    method: Method,
    body: Vec<u8>,
) -> io::Result<T> {
    let path = format!(
        "/api/v1/nodes/{}/proxy/localVolumes/{}/job",
        client::url_encode(&place.node),
        client::url_encode(&place.directory)
    );
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", "application/json");
    let request = request.body(Body::from(body)).map_err(io::Error::other)?;
    let response = timeout(REQUEST_TIMEOUT, site.client.send(request)).await?.map_err(io::Error::other)?;
    let code = response.status();
    let mut body = response.into_body();
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let mut bytes = Vec::new();
    while let Some(frame) = tokio::time::timeout_at(deadline, body.frame()).await? {
        bytes.extend_from_slice(&frame.map_err(io::Error::other)?.into_data().unwrap_or_default());
        if bytes.len() > MAX_RESPONSE_BYTES {
            return Err(io::Error::other("the response is too large"));
        }
    }
    if code.is_success() {
        return Ok(serde_json::from_slice(&bytes)?);
    }
    let status: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
    Err(io::Error::other(match status["message"].as_str() {
        Some(message) => message.to_owned(),
        None if code == 404 => "it runs a kubelet, or a release that does not back up volumes".to_owned(),
        None => format!("{code}: {}", String::from_utf8_lossy(&bytes)),
    }))
}
