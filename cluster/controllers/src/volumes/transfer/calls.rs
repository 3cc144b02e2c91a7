//! Requests of transfers to agents and about pods. All are idempotent.

use crate::api_errors::{error_message, has_status_code};
use client::ObjectKey;
use client::url_encode;
use http::Method;
use rules::{
    eviction::STOPPED_CAUSE,
    volume_jobs::{JobRequest, SourceRequest},
    volume_transfer::Place,
};
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Call {
    /// Lists the directories of a node.
    List(String),
    Source(Place, SourceRequest),
    Unseal(Place, String),
    /// Starts or polls a job. The number is the quota of the new directory, in bytes.
    Job(Place, JobRequest, Option<u64>),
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
pub(super) enum Manner {
    Evict,
    Delete,
    /// Deletes it without a confirmation from its node.
    Force,
}

/// Outcome of a call.
#[derive(Clone, Debug)]
pub(super) enum Answer {
    Body(Value),
    /// The agent has no such route.
    Unsupported(String),
    /// The call may have had its effect all the same.
    Failed(String),
}

pub(super) async fn send(client: &kube::Client, call: &Call) -> Answer {
    let (subject, method, path, body) = describe(call);
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", "application/json");
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let response =
        async { client.request::<Value>(request.body(body).map_err(kube::Error::HttpError)?).await };
    let error = match tokio::time::timeout(TIMEOUT, response).await {
        Ok(Ok(body)) => return Answer::Body(body),
        Ok(Err(error)) => error,
        Err(_) => return Answer::Failed(format!("{subject}: the request timed out")),
    };
    match call {
        Call::Stop { .. } if is_stopped(&error) => Answer::Body(Value::Null),
        Call::List(_) if has_status_code(&error, 400) || has_status_code(&error, 404) => Answer::Unsupported(
            format!("{subject} has a kubelet, or a release that does not transfer volumes"),
        ),
        _ => Answer::Failed(format!("{subject}: {}", error_message(&error))),
    }
}

/// Returns whether the pod is gone, or was evicted.
fn is_stopped(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    status.code == 404
        || status.details.iter().flat_map(|own| &own.causes).any(|own| own.reason == STOPPED_CAUSE)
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
    use rules::volume_jobs::{RepositoryRef, Task};

    #[test]
    fn a_job_carries_the_quota_of_its_directory() {
        for (quota, query) in [(None, ""), (Some(1024), "?quota=1024")] {
            let place = Place { node: "n".into(), directory: "d".into() };
            let repository = RepositoryRef { server: "s".into(), name: "r".into() };
            let task = Task::Restore { repository, snapshot: "1".into() };
            let (_, _, path, _) = describe(&Call::Job(place, JobRequest { id: "1".into(), task }, quota));
            assert_eq!(path, format!("/api/v1/nodes/n/proxy/localVolumes/d/job{query}"));
        }
    }
}
