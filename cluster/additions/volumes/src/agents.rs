//! Requests to agents and about pods. All are idempotent, and the size and the duration of their responses are limited.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use client::{Api, Cache, ObjectKey, url_encode};
use controllers::common::api_errors::{error_message, has_status_code, ignore_not_found};
use futures::StreamExt;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use kube::api::{DeleteParams, ObjectMeta, PostParams};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use rules::eviction::STOPPED_CAUSE;
use rules::volume_transfer::{Place, SourceRequest, volume_of_directory};
use serde_json::{Value, json};

use crate::identity::Identity;
use crate::kinds::{JobSpec, VolumeJob};
use crate::protocol::{JobRequest, JobStatus};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const PARALLEL_NODES: usize = 64;

#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// Lists the directories of a node.
    List(String),
    /// Asks whether a node has or keeps the data of a directory.
    Report(Place),
    Identify(Place, Box<Identity>),
    Source(Place, SourceRequest),
    Unseal(Place, String),
    /// Starts a job, or reads its state. The number is the quota of the new directory, in bytes.
    Job(Place, Box<JobRequest>, Option<u64>),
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

/// Outcome of a call.
#[derive(Clone, Debug)]
pub enum Answer {
    Body(Value),
    /// The agent has no such route.
    Unsupported(String),
    /// The call may have had its effect all the same.
    Failed(String),
}

/// Gives jobs to the nodes as VolumeJobs. While a node or a server runs release 0.4, it sends them as requests instead.
pub struct Agents {
    pub jobs: Cache<VolumeJob>,
    /// Returns whether a server of release 0.4 is a member.
    has_earlier_server: Box<dyn Fn() -> bool + Send + Sync>,
    /// Nodes whose last list has said that they watch their jobs.
    watching: Mutex<HashSet<String>>,
}

impl Agents {
    pub fn new(client: &kube::Client, has_earlier_server: Box<dyn Fn() -> bool + Send + Sync>) -> Agents {
        Agents {
            jobs: Cache::start(Api::all(client.clone())),
            has_earlier_server,
            watching: Mutex::default(),
        }
    }

    /// Returns whether the jobs of a node are objects, whose changes report their progress.
    pub fn uses_objects(&self, node: &str) -> bool {
        self.watching.lock().contains(node) && !(self.has_earlier_server)()
    }

    /// Makes a call. A [`Call::List`] of its node must precede a job.
    pub async fn send(&self, client: &kube::Client, call: &Call) -> Answer {
        if let Call::Job(place, request, quota) = call
            && self.uses_objects(&place.node)
        {
            return match read_job(client, new_job(place, request, *quota)).await {
                Ok(status) => Answer::Body(json!(status)),
                Err(error) => {
                    Answer::Failed(format!("job of node {}: {}", place.node, error_message(&error)))
                }
            };
        }
        let answer = send(client, call).await;
        if let (Call::List(node), Answer::Body(list)) = (call, &answer) {
            let mut watching = self.watching.lock();
            watching.remove(node);
            watching.extend((list["watchesJobs"] == true).then(|| node.clone()));
        }
        answer
    }
}

fn new_job(place: &Place, request: &JobRequest, quota_bytes: Option<u64>) -> VolumeJob {
    let volume = volume_of_directory(&place.directory);
    let hash = hex::encode(digest(&SHA256, json!([place, request]).to_string().as_bytes()));
    let name = format!("{}-{hash:.12}", format!("{volume:.200}").trim_end_matches(['.', '-']));
    let spec = JobSpec {
        node_name: place.node.clone(),
        volume_name: volume.to_owned(),
        directory: place.directory.clone(),
        quota_bytes,
        request: Some(request.clone()),
    };
    VolumeJob {
        metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
        spec,
        ..VolumeJob::default()
    }
}

/// Creates the job unless it exists, and returns its state. A failed one is deleted, so that the next call repeats it.
async fn read_job(client: &kube::Client, job: VolumeJob) -> kube::Result<JobStatus> {
    let jobs = Api::<VolumeJob>::all(client.clone());
    let name = job.metadata.name.as_deref().unwrap_or_default();
    let waiting = JobStatus::Running { step: format!("waiting for node {}", job.spec.node_name), bytes: 0 };
    let Some(found) = jobs.get_opt(name).await? else {
        return match jobs.create(&PostParams::default(), &job).await {
            Err(error) if !has_status_code(&error, 409) => Err(error),
            _ => Ok(waiting),
        };
    };
    let status = found.status.report().unwrap_or(waiting);
    if matches!(status, JobStatus::Failed { .. }) {
        ignore_not_found(jobs.delete(name, &DeleteParams::default()).await)?;
    }
    Ok(status)
}

/// Asks nodes for their directories.
pub async fn list_all(client: &kube::Client, nodes: Vec<String>) -> BTreeMap<String, Answer> {
    let list = |node: String| async move { (node.clone(), send(client, &Call::List(node)).await) };
    futures::stream::iter(nodes).map(list).buffer_unordered(PARALLEL_NODES).collect().await
}

/// Makes a call as a request.
pub async fn send(client: &kube::Client, call: &Call) -> Answer {
    let (subject, method, path, body) = describe(call);
    let (code, bytes) = match tokio::time::timeout(TIMEOUT, exchange(client, method, path, body)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => return Answer::Failed(format!("{subject}: {}", error_message(&error))),
        Err(_) => return Answer::Failed(format!("{subject}: the request timed out")),
    };
    let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let mut causes = body["details"]["causes"].as_array().into_iter().flatten();
    match call {
        _ if code.is_success() => Answer::Body(body),
        Call::Stop { .. } if code == 404 || causes.any(|own| own["reason"] == STOPPED_CAUSE) => {
            Answer::Body(Value::Null)
        }
        Call::List(_) | Call::Identify(..) if matches!(code.as_u16(), 400 | 404 | 405) => {
            Answer::Unsupported(format!(
                "{subject} has a kubelet, or a release that does not back up or transfer volumes"
            ))
        }
        _ => {
            let text = String::from_utf8_lossy(&bytes);
            Answer::Failed(format!("{subject}: {}", body["message"].as_str().unwrap_or(text.trim())))
        }
    }
}

async fn exchange(
    client: &kube::Client,
    method: Method,
    path: String,
    body: Value,
) -> kube::Result<(StatusCode, bytes::Bytes)> {
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", "application/json");
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let (head, body) =
        client.send(request.body(body.into()).map_err(kube::Error::HttpError)?).await?.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(kube::Error::Service)?;
    Ok((head.status, body.to_bytes()))
}

/// Returns the subject for messages, the method, the path and the body.
fn describe(call: &Call) -> (String, Method, String, Value) {
    let of_node = |node: &str, method: Method, path: String, body: Value| {
        (
            format!("node {node}"),
            method,
            format!("/api/v1/nodes/{}/proxy/localVolumes/{path}", url_encode(node)),
            body,
        )
    };
    let at = |place: &Place, method: Method, rest: &str, body: Value| {
        of_node(&place.node, method, format!("{}{rest}", url_encode(&place.directory)), body)
    };
    match call {
        Call::List(node) => of_node(node, Method::PUT, "-/directories".to_owned(), Value::Null),
        Call::Report(place) => at(place, Method::GET, "/kept", Value::Null),
        Call::Identify(place, identity) => at(place, Method::PUT, "/identity", json!(identity)),
        Call::Source(place, request) => at(place, Method::PUT, "/source", json!(request)),
        Call::Unseal(place, id) => {
            at(place, Method::DELETE, &format!("/source?transfer={}", url_encode(id)), Value::Null)
        }
        Call::Job(place, request, quota) => {
            let query = quota.map(|bytes| format!("?quota={bytes}")).unwrap_or_default();
            at(place, Method::PUT, &format!("/job{query}"), json!(request))
        }
        Call::CancelJobs(place) => at(place, Method::DELETE, "/job", Value::Null),
        Call::Retire { place, keeps_data } => {
            at(place, Method::DELETE, &format!("?keep={keeps_data}"), Value::Null)
        }
        Call::Stop { pod, uid, manner } => {
            let subject = format!("pod {}", pod.name);
            let path = format!("/api/v1/namespaces/{}/pods/{}", pod.namespace, pod.name);
            let mut options = json!({"preconditions": {"uid": uid}});
            if *manner == Manner::Force {
                options["gracePeriodSeconds"] = json!(0);
            }
            if *manner != Manner::Evict {
                return (subject, Method::DELETE, path, options);
            }
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction",
                "metadata": {"name": pod.name.to_string()}, "deleteOptions": options});
            (subject, Method::POST, format!("{path}/eviction"), eviction)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Task;

    #[test]
    fn a_job_carries_the_quota_of_its_directory() {
        for (quota, query) in [(None, ""), (Some(1024), "?quota=1024")] {
            let place = Place { node: "n".into(), directory: "d".into() };
            let request =
                JobRequest { id: "1".into(), task: Task::Recover { directory: "c".into() }, identity: None };
            assert_eq!(new_job(&place, &request, quota).spec.quota_bytes, quota);
            let (_, _, path, _) = describe(&Call::Job(place, Box::new(request), quota));
            assert_eq!(path, format!("/api/v1/nodes/n/proxy/localVolumes/d/job{query}"));
        }
    }
}
