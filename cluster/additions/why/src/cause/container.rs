//! Containers of a pod that has a node: images, configuration, volumes, exits, probes.

use api::accessors::Conditions;
use api::json::{Value, json};

use crate::answer::Answer;
use crate::kinds::POD;
use crate::object::{Object, containers, items, text, time};
use crate::snapshot::{Filter, Snapshot};

pub const NO_IMAGE: &str = "cannot get the image";
const LOG_LINES: usize = 10;
const LOG_LINE_CHARACTERS: usize = 300;
/// Time for which a new container may fail its readiness probe.
const START_SECONDS: i64 = 30;
/// Time after repeated exits for which a running container is in doubt.
const RESTART_SECONDS: i64 = 60;
/// Reasons of the events about a pod's volumes and network.
const PREPARATION_FAILURES: [&str; 3] = ["FailedMount", "FailedMapVolume", "FailedCreatePodSandBox"];
/// Time within which a node repeats such an event while its cause lasts.
const RETRY_SECONDS: i64 = 600;

/// Returns the answer for a ready pod with a container that has ended repeatedly, and a moment ago.
pub fn restarting(snapshot: &Snapshot, pod: &Object) -> Option<Answer> {
    let status = items(&pod["status"]["containerStatuses"]).find(|status| {
        let ended = &status["lastState"]["terminated"];
        // A restart of the node says nothing about the container.
        ended["reason"] != "ContainerStatusUnknown"
            && status["restartCount"].as_i64() > Some(1)
            && snapshot.is_recent(time(&ended["finishedAt"]), RESTART_SECONDS)
    })?;
    let container = Container { pod, status, label: format!("container {}", text(&status["name"])) };
    let answer = container.exit(snapshot, &status["lastState"]["terminated"], true);
    Some(answer.with_note("It runs again").unless_transient(true))
}

/// Returns the answer for the first container that is held up. Init containers come first.
pub fn examine_all(snapshot: &Snapshot, pod: &Object) -> Option<Answer> {
    let init = items(&pod["status"]["initContainerStatuses"]).map(|status| ("init container", status));
    let main = items(&pod["status"]["containerStatuses"]).map(|status| ("container", status));
    let is_done = |status: &Value| status["ready"] == true || status["state"]["terminated"]["exitCode"] == 0;
    let mut unready = init.chain(main).filter(|(role, status)| {
        !is_done(status)
            || (*role == "container" && status["ready"] != true && pod["spec"]["restartPolicy"] == "Always")
    });
    let Some((role, status)) = unready.next() else { return creation_failure(snapshot, pod) };
    let container = Container { pod, status, label: format!("{role} {}", text(&status["name"])) };
    let state = &status["state"];
    if let Some(answer) = container.start_failure().or_else(|| container.restart_failure(snapshot)) {
        Some(answer)
    } else if state["terminated"].is_object() {
        Some(container.exit(snapshot, &state["terminated"], false))
    } else if state["waiting"]["reason"] == "CrashLoopBackOff" {
        Some(container.exit(snapshot, &status["lastState"]["terminated"], true))
    } else if state["running"].is_object() {
        Some(container.running(snapshot))
    } else {
        creation_failure(snapshot, pod)
    }
}

/// Returns the newest warning of the node about volumes, devices or the network of the pod.
fn creation_failure(snapshot: &Snapshot, pod: &Object) -> Option<Answer> {
    let unrelated = ["FailedScheduling", "FailedToRetrieveImagePullSecret", "LifecycleHTTPFallback"];
    let is_of_node = |event: &Value| {
        event["type"] == "Warning" && unrelated.iter().all(|reason| event["reason"] != *reason)
    };
    let message = snapshot.event(pod, is_of_node)?;
    Some(Answer::broken(pod, format!("cannot start: {message}"), help_for(pod, message)))
}

fn help_for(pod: &Object, message: &str) -> String {
    let lower = message.to_lowercase();
    let kind =
        ["configmap", "secret"].into_iter().find(|kind| lower.contains(kind) && !lower.contains(" exceed "));
    match kind {
        Some(kind) => format!(
            "Create or complete it, and the pod starts: {}",
            pod.kubectl_nearby(&format!("get {kind}s"))
        ),
        None if lower.contains("not attached to this node") => {
            "Check that the CSI driver's attacher runs, and that no other node has the volume: kubectl get volumeattachments".into()
        }
        None => format!("Details: {}", pod.kubectl("describe", "")),
    }
}

struct Container<'a> {
    pod: &'a Object,
    status: &'a Value,
    /// Such as `init container setup`.
    label: String,
}

impl Container<'_> {
    /// Returns why a container that has ended cannot start again, as after a reboot without one of its disks.
    fn restart_failure(&self, snapshot: &Snapshot) -> Option<Answer> {
        let ended = &self.status["state"]["terminated"];
        if !ended.is_object() || self.pod.has_ended() {
            return None;
        }
        let since = time(&ended["finishedAt"]).or(time(&ended["startedAt"]));
        let is_since_end = |event: &Value| {
            let at = time(&event["lastTimestamp"]);
            PREPARATION_FAILURES.contains(&text(&event["reason"]))
                && at >= since
                && snapshot.is_recent(at, RETRY_SECONDS)
        };
        let message = snapshot.event(self.pod, is_since_end)?;
        Some(Answer::broken(self.pod, format!("cannot start again: {message}"), help_for(self.pod, message)))
    }

    fn start_failure(&self) -> Option<Answer> {
        let pod = self.pod;
        let waiting = &self.status["state"]["waiting"];
        let message = text(&waiting["message"]);
        let image = text(&self.status["image"]);
        let (cause, help) = match text(&waiting["reason"]) {
            "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" => {
                let command = match pod["metadata"]["ownerReferences"].is_array() {
                    // The image belongs into the template of the owner.
                    true => pod.kubectl("describe", ""),
                    false => pod.kubectl("set image", &format!("{}=IMAGE", text(&self.status["name"]))),
                };
                // The status has one reason for all failed pulls, so only the message tells them apart.
                let suspects = match message.contains(" is unreachable: ") {
                    true => "and the node's network, proxy and CAs",
                    false => "imagePullSecrets and imagePullPolicy",
                };
                let help = format!("Check the name, {suspects}: {command}");
                (format!("{} {NO_IMAGE} {image}: {message}", self.label), help)
            }
            "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError" => {
                (format!("{} cannot be created: {message}", self.label), help_for(pod, message))
            }
            _ => return None,
        };
        Some(Answer::broken(pod, cause, help))
    }

    fn exit(&self, snapshot: &Snapshot, terminated: &Value, is_previous: bool) -> Answer {
        let log_options = if is_previous { "--previous" } else { "" };
        let pod = self.pod;
        let label = &self.label;
        let describe = pod.kubectl("describe", "");
        let (cause, help) = match text(&terminated["reason"]) {
            "OOMKilled" => {
                (format!("{label} ran out of memory"), format!("Raise resources.limits.memory: {describe}"))
            }
            "StartError" => (
                format!("{label} cannot start: {}", text(&terminated["message"])),
                format!("Check its command and mounts: {describe}"),
            ),
            _ => match self
                .probe_failure(snapshot, &["Liveness", "Startup"])
                .filter(|_| is_killed(terminated))
            {
                Some(failure) => (format!("{label} is killed by its probe: {failure}"), self.probe_help()),
                None => {
                    let code = &terminated["exitCode"];
                    let restarts = &self.status["restartCount"];
                    let cause = format!("{label} exited with code {code} (restarts: {restarts})");
                    let read_log = format!("Read its log: {}", self.logs(log_options));
                    let restriction = self.event(snapshot, |event| event["reason"] == "CannotSwitchUser");
                    (cause, restriction.map_or(read_log.clone(), |text| format!("{text}. {read_log}")))
                }
            },
        };
        let answer = Answer::broken(pod, cause, help);
        if terminated["reason"] == "StartError" || !snapshot.has_logs {
            return answer;
        }
        match snapshot.log(pod, text(&self.status["name"]), is_previous, LOG_LINES) {
            Ok("") => answer.with_note("Its log is empty"),
            Ok(log) => Answer { log: log.lines().take(LOG_LINES).map(log_line).collect(), ..answer },
            Err(unread) => answer.with_note(&format!("Its log is not shown: {unread}")),
        }
    }

    fn running(&self, snapshot: &Snapshot) -> Answer {
        let label = &self.label;
        let started = &self.status["state"]["running"]["startedAt"];
        let Some(failure) = self.probe_failure(snapshot, &["Readiness", "Startup"]) else {
            let cause = format!("waits for {label}, which runs since {}", text(started));
            return Answer::unknown(self.pod, cause, format!("Read its log: {}", self.logs("--follow")));
        };
        let spec = containers(&self.pod["spec"]).find(|spec| spec["name"] == self.status["name"]);
        let delay = spec.and_then(|spec| spec["readinessProbe"]["initialDelaySeconds"].as_i64()).unwrap_or(0);
        let is_starting =
            self.status["started"] == false || snapshot.is_recent(time(started), delay + START_SECONDS);
        Answer::broken(self.pod, format!("{label} is not ready: {failure}"), self.probe_help())
            .unless_transient(is_starting || has_ready_twin(snapshot, self.pod))
    }

    fn probe_failure<'s>(&self, snapshot: &'s Snapshot, probes: &[&str]) -> Option<&'s str> {
        self.event(snapshot, |event| {
            event["reason"] == "Unhealthy"
                && probes.iter().any(|probe| text(&event["message"]).starts_with(probe))
        })
    }

    /// Returns the message of this container's newest event that matches.
    fn event<'s>(&self, snapshot: &'s Snapshot, matches: impl Fn(&Value) -> bool) -> Option<&'s str> {
        let own = format!("{{{}}}", text(&self.status["name"]));
        snapshot.event(self.pod, |event| {
            text(&event["involvedObject"]["fieldPath"]).ends_with(&own) && matches(event)
        })
    }

    fn probe_help(&self) -> String {
        format!("Check the probe's target and timing, and the log: {}", self.logs(""))
    }

    fn logs(&self, options: &str) -> String {
        self.pod.kubectl("logs", &format!("-c {} {options}", text(&self.status["name"])))
    }
}

/// Returns whether another pod of the same ReplicaSet is ready. It takes the requests, and shows that a replacement would work.
fn has_ready_twin(snapshot: &Snapshot, pod: &Object) -> bool {
    let Some(owner) = pod.controller().filter(|owner| owner["kind"] == "ReplicaSet") else { return false };
    let selector = json!({"matchLabels": pod["metadata"]["labels"]});
    let pods = snapshot.select(POD, pod.namespace(), Filter::Selector(&selector)).unwrap_or_default();
    pods.iter().any(|other| other.is_true("Ready") && other.controller() == Some(owner))
}

/// Returns whether the exit code is usual after SIGTERM or SIGKILL.
fn is_killed(terminated: &Value) -> bool {
    matches!(terminated["exitCode"].as_i64(), Some(0 | 137 | 143))
}

/// Removes colours and control characters from a line, and shortens it. Its indentation remains.
fn log_line(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|character: char| character.is_ascii_digit() || character == ';');
        plain.push_str(rest.strip_prefix('m').unwrap_or(part));
    }
    if let Some((end, _)) = plain.char_indices().nth(LOG_LINE_CHARACTERS) {
        plain.replace_range(end.., "...");
    }
    plain.replace(terminal::output::controls_layout, " ")
}
