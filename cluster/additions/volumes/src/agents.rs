//! Requests to agents and about pods. All are idempotent, and the size and the duration of their responses are limited.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use client::{Api, ObjectKey, url_encode};
use controllers::common::api_errors::{error_message, has_status_code, ignore_not_found};
use futures::StreamExt;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::ResourceExt;
use kube::api::{DeleteParams, ObjectMeta, PostParams};
use ring::digest::{SHA256, digest};
use rules::eviction::STOPPED_CAUSE;
use rules::volume_transfer::{Place, SourceRequest, volume_of_directory};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::identity::Identity;
use crate::kinds::{JobSpec, VolumeJob};
use crate::protocol::{DataReport, DirectoryList, JobRequest, JobStatus, SourceStatus};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const PARALLEL_NODES: usize = 64;

/// Failure of a call. Its callee is a phrase such as `node n1` or `pod db-0`.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{callee} has a kubelet, which does not back up or transfer volumes")]
    Kubelet { callee: String },
    /// The call may have had its effect all the same.
    #[error("{callee}: {reason}")]
    Failed { callee: String, reason: String },
}

/// A change whose response has no content.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Lifts the seal of the transfer with this ID.
    Unseal(Place, String),
    CancelJobs(Place),
    Retire {
        place: Place,
        keeps_data: bool,
    },
    Stop {
        pod: ObjectKey,
        uid: String,
        manner: Manner,
    },
}

/// Way to stop a pod.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Manner {
    Evict,
    Delete,
    /// Deletes it without a confirmation from its node.
    Force,
}

/// A job, and the directory that it reads or creates.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    pub place: Place,
    pub request: JobRequest,
    /// Quota of a new directory.
    pub quota_bytes: Option<u64>,
}

/// Asks a node for its directories.
pub async fn list(client: &kube::Client, node: &str) -> Result<DirectoryList, CallError> {
    let response = ask_node(client, node, Method::PUT, "-/directories", Value::Null).await?;
    response.unless_kubelet()?.decode()
}

pub async fn list_all(
    client: &kube::Client,
    nodes: Vec<String>,
) -> BTreeMap<String, Result<DirectoryList, CallError>> {
    let list_one = |node: String| async move { (node.clone(), list(client, &node).await) };
    futures::stream::iter(nodes).map(list_one).buffer_unordered(PARALLEL_NODES).collect().await
}

/// Asks whether a node has or keeps the data of a directory.
pub async fn report(client: &kube::Client, place: &Place) -> Result<DataReport, CallError> {
    ask_about(client, place, Method::GET, "/kept", Value::Null).await?.decode()
}

/// Records the owner and the origin of a directory on its node.
pub async fn identify(client: &kube::Client, place: &Place, identity: &Identity) -> Result<(), CallError> {
    ask_about(client, place, Method::PUT, "/identity", json!(identity)).await?.unless_kubelet()?.check()
}

/// Declares a directory the source of a transfer.
pub async fn open_source(
    client: &kube::Client,
    place: &Place,
    request: &SourceRequest,
) -> Result<SourceStatus, CallError> {
    ask_about(client, place, Method::PUT, "/source", json!(request)).await?.decode()
}

pub async fn execute(client: &kube::Client, command: &Command) -> Result<(), CallError> {
    let (place, suffix) = match command {
        Command::Unseal(place, id) => (place, format!("/source?transfer={}", url_encode(id))),
        Command::CancelJobs(place) => (place, "/job".to_owned()),
        Command::Retire { place, keeps_data } => (place, format!("?keep={keeps_data}")),
        Command::Stop { pod, uid, manner } => return stop(client, pod, uid, *manner).await,
    };
    ask_about(client, place, Method::DELETE, &suffix, Value::Null).await?.check()
}

/// Creates the VolumeJob unless it exists, and returns its state. A failed one is deleted, so that the next call repeats it.
///
/// A [`list`] of the node must precede this, because a node without volumes begins to watch its jobs only then.
pub async fn poll_job(client: &kube::Client, assignment: &Assignment) -> Result<JobStatus, CallError> {
    read_or_create(client, new_job(assignment)).await.map_err(|error| CallError::Failed {
        callee: format!("node {}", assignment.place.node),
        reason: format!("cannot read or create its VolumeJob: {}", error_message(&error)),
    })
}

fn new_job(Assignment { place, request, quota_bytes }: &Assignment) -> VolumeJob {
    let volume = volume_of_directory(&place.directory);
    let hash = hex::encode(digest(&SHA256, json!([place, request]).to_string().as_bytes()));
    let name = format!("{}-{hash:.12}", format!("{volume:.200}").trim_end_matches(['.', '-']));
    let spec = JobSpec {
        node_name: place.node.clone(),
        volume_name: volume.to_owned(),
        directory: place.directory.clone(),
        quota_bytes: *quota_bytes,
        request: Some(request.clone()),
    };
    VolumeJob {
        metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
        spec,
        ..VolumeJob::default()
    }
}

async fn read_or_create(client: &kube::Client, job: VolumeJob) -> kube::Result<JobStatus> {
    let (jobs, name) = (Api::<VolumeJob>::all(client.clone()), job.name_any());
    let waiting = JobStatus::Running { step: format!("waiting for node {}", job.spec.node_name), bytes: 0 };
    let Some(existing) = jobs.get_opt(&name).await? else {
        return match jobs.create(&PostParams::default(), &job).await {
            Err(error) if !has_status_code(&error, 409) => Err(error),
            _ => Ok(waiting),
        };
    };
    let status = existing.status.report().unwrap_or(waiting);
    if matches!(status, JobStatus::Failed { .. }) {
        ignore_not_found(jobs.delete(&name, &DeleteParams::default()).await)?;
    }
    Ok(status)
}

/// Succeeds also if the pod is gone or stopped already.
async fn stop(client: &kube::Client, pod: &ObjectKey, uid: &str, manner: Manner) -> Result<(), CallError> {
    let callee = format!("pod {}", pod.name);
    let path = format!("/api/v1/namespaces/{}/pods/{}", pod.namespace, pod.name);
    let mut options = json!({"preconditions": {"uid": uid}});
    if manner == Manner::Force {
        options["gracePeriodSeconds"] = json!(0);
    }
    let response = if manner == Manner::Evict {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"name": pod.name.to_string()}, "deleteOptions": options});
        send(client, callee, Method::POST, format!("{path}/eviction"), eviction).await?
    } else {
        send(client, callee, Method::DELETE, path, options).await?
    };
    let causes = response.status().details.and_then(|details| details.causes).unwrap_or_default();
    let is_stopped = causes.iter().any(|cause| cause.reason.as_deref() == Some(STOPPED_CAUSE));
    if is_stopped || response.code == StatusCode::NOT_FOUND { Ok(()) } else { response.check() }
}

/// Sends a request about a directory. `suffix` follows its name in the URL.
async fn ask_about(
    client: &kube::Client,
    place: &Place,
    method: Method,
    suffix: &str,
    body: Value,
) -> Result<Response, CallError> {
    ask_node(client, &place.node, method, &format!("{}{suffix}", url_encode(&place.directory)), body).await
}

async fn ask_node(
    client: &kube::Client,
    node: &str,
    method: Method,
    path: &str,
    body: Value,
) -> Result<Response, CallError> {
    let path = format!("/api/v1/nodes/{}/proxy/localVolumes/{path}", url_encode(node));
    send(client, format!("node {node}"), method, path, body).await
}

async fn send(
    client: &kube::Client,
    callee: String,
    method: Method,
    path: String,
    body: Value,
) -> Result<Response, CallError> {
    match tokio::time::timeout(TIMEOUT, exchange(client, method, path, body)).await {
        Ok(Ok((code, body))) => Ok(Response { callee, code, body }),
        Ok(Err(error)) => Err(CallError::Failed { callee, reason: error_message(&error) }),
        Err(_) => Err(CallError::Failed { callee, reason: "the request timed out".to_owned() }),
    }
}

async fn exchange(
    client: &kube::Client,
    method: Method,
    path: String,
    body: Value,
) -> kube::Result<(StatusCode, Bytes)> {
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", "application/json");
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let (head, body) =
        client.send(request.body(body.into()).map_err(kube::Error::HttpError)?).await?.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(kube::Error::Service)?;
    Ok((head.status, body.to_bytes()))
}

struct Response {
    callee: String,
    code: StatusCode,
    body: Bytes,
}

impl Response {
    /// Returns the `Status` in an error of the API. Agents send plain text instead, for which it is empty.
    fn status(&self) -> Status {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Fails if the node lacks the route.
    fn unless_kubelet(self) -> Result<Response, CallError> {
        match self.code.as_u16() {
            400 | 404 | 405 => Err(CallError::Kubelet { callee: self.callee }),
            _ => Ok(self),
        }
    }

    fn check(&self) -> Result<(), CallError> {
        if self.code.is_success() {
            return Ok(());
        }
        let reason =
            self.status().message.unwrap_or_else(|| String::from_utf8_lossy(&self.body).trim().to_owned());
        Err(CallError::Failed { callee: self.callee.clone(), reason })
    }

    fn decode<T: DeserializeOwned>(self) -> Result<T, CallError> {
        self.check()?;
        serde_json::from_slice(&self.body).map_err(|error| CallError::Failed {
            callee: self.callee,
            reason: format!("invalid response: {error}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Task;

    /// Servers of two releases must give one job the same name, or a change of the leader would run it twice.
    #[test]
    fn a_job_has_a_stable_name_and_the_quota_of_its_directory() {
        let place = Place { node: "n".into(), directory: "d--1".into() };
        let request =
            JobRequest { id: "1".into(), task: Task::Recover { directory: "c".into() }, identity: None };
        let job = new_job(&Assignment { place, request, quota_bytes: Some(1024) });
        assert_eq!((job.name_any().as_str(), job.spec.quota_bytes), ("d-7b701cc6797f", Some(1024)));
    }
}
