//! Containers of a pod that has a node: images, configuration, volumes, exits, probes.

use anyhow::Result;
use api::json::Value;

use super::answer::Answer;
use super::objects::{Object, Objects, items, text};

/// Returns the answer for the first container that is held up. Init containers come first.
pub fn examine_all(objects: &Objects, pod: &Object) -> Result<Option<Answer>> {
    let init = items(&pod["status"]["initContainerStatuses"]).map(|status| ("init container", status));
    let main = items(&pod["status"]["containerStatuses"]).map(|status| ("container", status));
    let is_done = |status: &Value| status["ready"] == true || status["state"]["terminated"]["exitCode"] == 0;
    let mut unready = init.chain(main).filter(|(role, status)| {
        !is_done(status)
            || (*role == "container" && status["ready"] != true && pod["spec"]["restartPolicy"] == "Always")
    });
    let Some((role, status)) = unready.next() else { return creation_failure(objects, pod) };
    let container = Container { pod, status, label: format!("{role} {}", text(&status["name"])) };
    let state = &status["state"];
    if let Some(answer) = container.start_failure() {
        Ok(Some(answer))
    } else if state["terminated"].is_object() {
        container.exit(objects, &state["terminated"], false).map(Some)
    } else if state["waiting"]["reason"] == "CrashLoopBackOff" {
        container.exit(objects, &status["lastState"]["terminated"], true).map(Some)
    } else if state["running"].is_object() {
        container.running(objects).map(Some)
    } else {
        creation_failure(objects, pod)
    }
}

/// Returns the newest warning of the node about volumes, devices or the network of the pod.
fn creation_failure(objects: &Objects, pod: &Object) -> Result<Option<Answer>> {
    let unrelated = ["FailedScheduling", "FailedToRetrieveImagePullSecret", "LifecycleHTTPFallback"];
    let is_of_node = |event: &Value| {
        event["type"] == "Warning" && unrelated.iter().all(|reason| event["reason"] != *reason)
    };
    let warning = objects.event(pod, is_of_node)?;
    Ok(warning
        .map(|message| Answer::held_up(pod, format!("cannot start: {message}"), help_for(pod, &message))))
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
                (format!("{} cannot get the image {image}: {message}", self.label), help)
            }
            "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError" => {
                (format!("{} cannot be created: {message}", self.label), help_for(pod, message))
            }
            _ => return None,
        };
        Some(Answer::held_up(pod, cause, help))
    }

    fn exit(&self, objects: &Objects, terminated: &Value, is_previous: bool) -> Result<Answer> {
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
                .probe_failure(objects, &["Liveness", "Startup"])?
                .filter(|_| is_killed(terminated))
            {
                Some(failure) => (format!("{label} is killed by its probe: {failure}"), self.probe_help()),
                None => {
                    let code = &terminated["exitCode"];
                    let restarts = &self.status["restartCount"];
                    let cause = format!("{label} exited with code {code} (restarts: {restarts})");
                    let read_log = format!("Read its log: {}", self.logs(log_options));
                    let restriction = self.event(objects, |event| event["reason"] == "CannotSwitchUser")?;
                    (cause, restriction.map_or(read_log.clone(), |text| format!("{text}. {read_log}")))
                }
            },
        };
        let answer = Answer::held_up(pod, cause, help);
        if terminated["reason"] == "StartError" {
            return Ok(answer);
        }
        Ok(answer.with_log(objects.log_tail(pod, text(&self.status["name"]), is_previous)))
    }

    fn running(&self, objects: &Objects) -> Result<Answer> {
        let label = &self.label;
        Ok(match self.probe_failure(objects, &["Readiness", "Startup"])? {
            Some(failure) => {
                Answer::held_up(self.pod, format!("{label} is not ready: {failure}"), self.probe_help())
            }
            None => {
                let cause = format!(
                    "waits for {label}, which runs since {}",
                    text(&self.status["state"]["running"]["startedAt"])
                );
                Answer::held_up(self.pod, cause, format!("Read its log: {}", self.logs("--follow")))
            }
        })
    }

    fn probe_failure(&self, objects: &Objects, probes: &[&str]) -> Result<Option<String>> {
        self.event(objects, |event| {
            event["reason"] == "Unhealthy"
                && probes.iter().any(|probe| text(&event["message"]).starts_with(probe))
        })
    }

    /// Returns the message of this container's newest event that matches.
    fn event(&self, objects: &Objects, matches: impl Fn(&Value) -> bool) -> Result<Option<String>> {
        let own = format!("{{{}}}", text(&self.status["name"]));
        objects.event(self.pod, |event| {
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

/// Returns whether the exit code is usual after SIGTERM or SIGKILL.
fn is_killed(terminated: &Value) -> bool {
    matches!(terminated["exitCode"].as_i64(), Some(0 | 137 | 143))
}
