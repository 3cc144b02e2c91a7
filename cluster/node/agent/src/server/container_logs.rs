//! `GET /containerLogs/NAMESPACE/POD/CONTAINER`.

use std::path::PathBuf;

use http::{Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use tokio::sync::mpsc;

use super::Server;
use super::response::{Body, ContainerPath, Query, stream, text};
use crate::containers::container_spec;
use crate::logs::{self, Options, Streams};
use crate::pod::backoff::after;
use crate::pod::container_id::bare_id;
use crate::pod::spec;
use crate::pod::workers::WorkerHandle;

/// Pieces of a log buffered for a slow reader.
const BACKLOG: usize = 16;

pub async fn serve(server: &Server, path: &ContainerPath, query: &Query) -> Response<Body> {
    let ContainerPath { namespace, pod, container, .. } = path;
    let Some(worker) = server.workers.find(namespace, pod, None) else {
        return text(StatusCode::NOT_FOUND, &format!("pod \"{pod}\" not found"));
    };
    let options = match options(query) {
        Ok(options) => options,
        Err(message) => return text(StatusCode::UNPROCESSABLE_ENTITY, &message),
    };
    let view = worker.view.borrow().clone();
    let id = match choose(&view.status, pod, container, query.flag(&["previous"])) {
        Ok(id) => id,
        Err(message) => return text(StatusCode::BAD_REQUEST, &message),
    };
    let Some(path) = log_path(server, &worker, container, &id).filter(|path| path.exists()) else {
        let id = view.state.id_prefix.full_id(&id);
        return text(StatusCode::BAD_REQUEST, &format!("unable to retrieve container logs for {id}"));
    };
    let slot = options.follow.then(|| server.limits.session(&format!("{namespace}/{pod}"))).transpose();
    let slot = match slot {
        Ok(slot) => slot,
        Err(limit) => return limit.response(),
    };
    let (out, pieces) = mpsc::channel(BACKLOG);
    tokio::spawn(async move {
        // Log followers may stay connected for long.
        let _slot = slot;
        if let Err(error) = logs::stream(&path, options, ended(worker, id), out).await {
            tracing::warn!(%error, "log not sent completely");
        }
    });
    stream(pieces)
}

/// Resolves when the instance `id` has ended.
async fn ended(worker: WorkerHandle, id: String) {
    let mut view = worker.view;
    // An error means that the worker has ended, and with it the container.
    let _ = view.wait_for(|v| v.state.by_id(&id).is_none()).await;
}

/// Parses the same parameters as the API. Numbers that are too large mean no limit.
fn options(query: &Query) -> Result<Options, String> {
    let number = |name: &str, minimum: u64| -> Result<Option<u64>, String> {
        let Some(text) = query.get(name) else { return Ok(None) };
        if text.is_empty() || !text.trim_start_matches('-').bytes().all(|b| b.is_ascii_digit()) {
            return Err(format!("{name}: \"{text}\" is not a number"));
        }
        let value = if text.starts_with('-') { None } else { Some(text.parse().unwrap_or(u64::MAX)) };
        let invalid = || format!("{name}: Invalid value: {text}: must be greater than or equal to {minimum}");
        value.filter(|value| *value >= minimum).map(Some).ok_or_else(invalid)
    };
    let tail = match query.get("tailLines").or(query.get("tail")) {
        None | Some("all" | "-1") => None,
        Some(_) => number("tailLines", 0)?.or(number("tail", 0)?),
    };
    let since = match (number("sinceSeconds", 1)?, query.get("sinceTime")) {
        (Some(_), Some(_)) => {
            return Err("at most one of `sinceTime` or `sinceSeconds` may be specified".to_owned());
        }
        (Some(s), None) => Some(after(Timestamp::now(), i64::try_from(s).map_or(i64::MIN, |s| -s))),
        (None, Some(t)) => Some(t.parse().map_err(|_| format!("sinceTime: \"{t}\" is not a time"))?),
        (None, None) => None,
    };
    Ok(Options {
        follow: query.flag(&["follow"]),
        tail,
        since,
        timestamps: query.flag(&["timestamps"]),
        limit_bytes: number("limitBytes", 1)?,
        streams: match query.get("stream") {
            Some("Stdout") => Streams::Stdout,
            Some("Stderr") => Streams::Stderr,
            _ => Streams::All,
        },
    })
}

/// Selects the instance whose log is requested: the running one, the last one that ended, or the one before.
fn choose(status: &PodStatus, pod: &str, container: &str, previous: bool) -> Result<String, String> {
    let lists =
        [&status.container_statuses, &status.init_container_statuses, &status.ephemeral_container_statuses];
    let found = lists.into_iter().flat_map(|l| l.iter().flatten()).find(|s| s.name == container);
    let Some(found) = found else {
        return Err(format!("container \"{container}\" in pod \"{pod}\" is not available"));
    };
    let last =
        found.last_state.as_ref().and_then(|s| s.terminated.as_ref()).and_then(|t| t.container_id.as_deref());
    let last = last.filter(|id| !id.is_empty()).map(bare_id).map(str::to_owned);
    if previous {
        return last.ok_or_else(|| {
            format!("previous terminated container \"{container}\" in pod \"{pod}\" not found")
        });
    }
    let state = found.state.clone().unwrap_or_default();
    if state.running.is_some() {
        return Ok(id_of(found));
    }
    if let Some(terminated) = &state.terminated {
        let own =
            terminated.container_id.as_deref().map(bare_id).filter(|id| !id.is_empty()).map(str::to_owned);
        return own
            .or(last)
            .ok_or_else(|| format!("container \"{container}\" in pod \"{pod}\" is terminated"));
    }
    if let Some(last) = last {
        return Ok(last);
    }
    let reason = state.waiting.and_then(|w| w.reason).unwrap_or_default();
    let why = match reason.as_str() {
        "ErrImagePull" => "image can't be pulled".to_owned(),
        "ImagePullBackOff" => "trying and failing to pull image".to_owned(),
        other => other.to_owned(),
    };
    Err(format!("container \"{container}\" in pod \"{pod}\" is waiting to start: {why}"))
}

fn id_of(status: &ContainerStatus) -> String {
    bare_id(status.container_id.as_deref().unwrap_or_default()).to_owned()
}

/// Log file of an instance, from the runtime. If the runtime no longer has the instance, derives the file from the
/// attempt number.
fn log_path(server: &Server, worker: &WorkerHandle, container: &str, id: &str) -> Option<PathBuf> {
    if let Some(known) = server.runtime.container(id) {
        return Some(known.log_path);
    }
    let view = worker.view.borrow();
    let c = &view.state.containers[view.state.by_name(container)?];
    let is_last = c.last.as_ref().is_some_and(|t| t.id == id);
    let attempt = if is_last { c.attempt.checked_sub(1)? } else { c.attempt };
    let dir = container_spec::log_dir(&server.log_dir, &view.state.pod);
    let path = dir.join(container).join(format!("{attempt}.log"));
    tracing::debug!(pod = %spec::display(&view.state.pod), container, attempt, "container unknown to the runtime");
    Some(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn large_numbers_of_seconds_select_the_whole_log() {
        for (seconds, everything) in [(1, false), (60, false), (i64::MAX as u64, true), (u64::MAX, true)] {
            let query = Query::of(&format!("/?sinceSeconds={seconds}").parse().unwrap());
            let since = options(&query).unwrap().since.unwrap();
            assert_eq!(since == Timestamp::MIN, everything, "{seconds}");
        }
    }

    #[test]
    fn numbers_are_validated_like_in_the_api() {
        let parse = |query: &str| options(&Query::of(&format!("/?{query}").parse().unwrap()));
        let huge = "99999999999999999999999999";
        let all = parse(&format!("tailLines={huge}&limitBytes={huge}&sinceSeconds={huge}")).unwrap();
        let expected = (Some(u64::MAX), Some(u64::MAX), Some(Timestamp::MIN));
        assert_eq!((all.tail, all.limit_bytes, all.since), expected);
        assert_eq!(parse("tailLines=0").unwrap().tail, Some(0));
        for (query, why) in [
            ("tailLines=-2", "greater than or equal to 0"),
            ("limitBytes=0", "greater than or equal to 1"),
            ("limitBytes=-9223372036854775808", "greater than or equal to 1"),
            ("sinceSeconds=-1", "greater than or equal to 1"),
            ("sinceSeconds=1.5", "not a number"),
            ("sinceSeconds=x", "not a number"),
            ("sinceSeconds=1&sinceTime=2026-01-01T00:00:00Z", "at most one"),
            ("sinceTime=-9999999-01-01T00:00:00Z", "not a time"),
        ] {
            assert!(parse(query).unwrap_err().contains(why), "{query}");
        }
    }

    #[test]
    fn instance_whose_log_is_requested() {
        let status = |state: Value, last: Value| -> PodStatus {
            serde_json::from_value(
                json!({"containerStatuses": [{"name": "a", "image": "", "imageID": "", "ready": true,
                "restartCount": 1, "containerID": "trireme://now", "state": state, "lastState": last}]}),
            )
            .unwrap()
        };
        let running = json!({"running": {}});
        let ended =
            |id: &str| json!({"terminated": {"exitCode": 0, "containerID": format!("trireme://{id}")}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let cases = [
            (status(running.clone(), json!({})), false, Ok("now")),
            (status(running.clone(), ended("old")), true, Ok("old")),
            (status(ended("end"), ended("old")), false, Ok("end")),
            (status(waiting("CrashLoopBackOff"), ended("old")), false, Ok("old")),
            (
                status(waiting("ContainerCreating"), json!({})),
                false,
                Err("container \"a\" in pod \"p\" is waiting to start: ContainerCreating"),
            ),
            (
                status(waiting("ErrImagePull"), json!({})),
                false,
                Err("container \"a\" in pod \"p\" is waiting to start: image can't be pulled"),
            ),
            (
                status(running, json!({})),
                true,
                Err("previous terminated container \"a\" in pod \"p\" not found"),
            ),
        ];
        for (status, previous, expected) in cases {
            assert_eq!(choose(&status, "p", "a", previous).as_deref().map_err(String::as_str), expected);
        }
        assert!(choose(&PodStatus::default(), "p", "b", false).is_err());
    }
}
