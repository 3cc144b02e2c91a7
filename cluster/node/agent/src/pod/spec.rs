//! Accessors for pod specifications. Pure.

use std::time::Duration;

use api::accessors::Annotated;
use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, EphemeralContainer, Pod, PodSpec, Probe};

/// Role of a container in its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Runs to completion before the next container starts.
    Init,
    /// Init container with `restartPolicy: Always`: runs beside all later containers.
    Sidecar,
    Main,
    Ephemeral,
}

impl Role {
    /// Returns the value of the label `container_type`.
    pub fn metric_label(self) -> &'static str {
        match self {
            Role::Init => "init_container",
            Role::Ephemeral => "ephemeral_container",
            Role::Main | Role::Sidecar => "container",
        }
    }

    /// Returns whether probes and hooks apply.
    pub fn is_service(self) -> bool {
        matches!(self, Role::Sidecar | Role::Main)
    }
}

/// Returns whether an init container is a sidecar.
pub fn is_sidecar(init: &Container) -> bool {
    init.restart_policy.as_deref() == Some("Always")
}

/// All containers: init containers and sidecars in order, then main ones, then ephemeral ones.
pub fn all_containers(pod: &Pod) -> Vec<(Role, Container)> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let mut all = Vec::new();
    for c in spec.init_containers.iter().flatten() {
        all.push((if is_sidecar(c) { Role::Sidecar } else { Role::Init }, c.clone()));
    }
    all.extend(spec.containers.iter().map(|c| (Role::Main, c.clone())));
    all.extend(spec.ephemeral_containers.iter().flatten().map(|c| (Role::Ephemeral, as_container(c))));
    all
}

fn as_container(e: &EphemeralContainer) -> Container {
    Container {
        name: e.name.clone(),
        image: e.image.clone(),
        image_pull_policy: e.image_pull_policy.clone(),
        command: e.command.clone(),
        args: e.args.clone(),
        working_dir: e.working_dir.clone(),
        env: e.env.clone(),
        env_from: e.env_from.clone(),
        resources: e.resources.clone(),
        volume_mounts: e.volume_mounts.clone(),
        volume_devices: e.volume_devices.clone(),
        termination_message_path: e.termination_message_path.clone(),
        termination_message_policy: e.termination_message_policy.clone(),
        security_context: e.security_context.clone(),
        stdin: e.stdin,
        stdin_once: e.stdin_once,
        tty: e.tty,
        ..Container::default()
    }
}

/// The pod's `spec`. Pods from the API always have one.
pub fn spec(pod: &Pod) -> &PodSpec {
    static EMPTY: std::sync::LazyLock<PodSpec> = std::sync::LazyLock::new(PodSpec::default);
    pod.spec.as_ref().unwrap_or(&EMPTY)
}

pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// Returns whether the change can affect the pod's containers or files. Most new versions differ only in the status,
/// which the pod's own worker wrote.
pub fn differs(old: &Pod, new: &Pod) -> bool {
    let metadata = |pod: &Pod| (pod.metadata.labels.clone(), pod.metadata.annotations.clone());
    old.spec != new.spec || metadata(old) != metadata(new)
}

/// Identifies a pod in messages as Kubernetes does: `name_namespace(uid)`.
pub fn display(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

pub fn restart_policy(pod: &Pod) -> &str {
    spec(pod).restart_policy.as_deref().unwrap_or("Always")
}

/// Restart rule action that restarts the whole pod.
pub const RESTART_ALL: &str = "RestartAllContainers";

/// Action of the container's first restart rule that matches `exit_code`.
pub fn restart_rule(container: &Container, exit_code: i32) -> Option<&str> {
    let applies = |rule: &&ContainerRestartRule| {
        let Some(codes) = &rule.exit_codes else { return false };
        let listed = codes.values.iter().flatten().any(|v| *v == exit_code);
        match codes.operator.as_str() {
            "In" => listed,
            "NotIn" => !listed,
            _ => false,
        }
    };
    container.restart_policy_rules.iter().flatten().find(applies).map(|rule| rule.action.as_str())
}

/// Returns whether the end of one of the pod's containers can restart the whole pod.
pub fn can_restart_all(pod: &Pod) -> bool {
    let s = spec(pod);
    let all = s.containers.iter().chain(s.init_containers.iter().flatten());
    all.flat_map(|c| c.restart_policy_rules.iter().flatten()).any(|rule| rule.action == RESTART_ALL)
}

/// Returns whether a container of the pod restarts after ending with `exit_code`.
pub fn restarts(pod: &Pod, role: Role, container: &Container, exit_code: i32) -> bool {
    if role == Role::Ephemeral {
        return false;
    }
    if matches!(restart_rule(container, exit_code), Some("Restart" | RESTART_ALL)) {
        return true;
    }
    match container.restart_policy.as_deref().unwrap_or_else(|| restart_policy(pod)) {
        // An init container is done when it succeeds.
        "Always" if role == Role::Init => exit_code != 0,
        "Always" => true,
        "OnFailure" => exit_code != 0,
        _ => false,
    }
}

/// Returns whether a container restarts after a failed probe ended it, regardless of its exit code.
pub fn restarts_after_probe(pod: &Pod, container: &Container) -> bool {
    container.restart_policy.as_deref().unwrap_or_else(|| restart_policy(pod)) != "Never"
}

/// Shortest time between stop signal and SIGKILL, in seconds.
pub const MIN_GRACE_S: i64 = 2;

/// Limit for durations given by users, in seconds (68 years). Longer ones would overflow a timestamp.
pub const MAX_SECONDS: i64 = i32::MAX as i64;

/// Converts a user's value in seconds to a duration that can be added to a timestamp.
pub fn seconds(given: i64) -> Duration {
    Duration::from_secs(given.clamp(0, MAX_SECONDS) as u64)
}

/// Grace period of the pod, in seconds, at least 1: that of its deletion, or else that of its specification.
pub fn grace_s(pod: &Pod) -> i64 {
    let of_deletion = match pod.metadata.deletion_timestamp {
        Some(_) => pod.metadata.deletion_grace_period_seconds,
        None => None,
    };
    of_deletion.or(spec(pod).termination_grace_period_seconds).unwrap_or(30).clamp(1, MAX_SECONDS)
}

/// Grace period when a failed probe ends the container, in seconds.
pub fn probe_grace_s(pod: &Pod, probe: Option<&Probe>) -> i64 {
    let of_pod = || spec(pod).termination_grace_period_seconds.unwrap_or(30);
    probe
        .and_then(|p| p.termination_grace_period_seconds)
        .unwrap_or_else(of_pod)
        .clamp(MIN_GRACE_S, MAX_SECONDS)
}

/// Pods with this priority or a higher one are critical: `system-cluster-critical` and `system-node-critical`.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// Returns whether the pod is critical: static, or with a system priority class.
pub fn is_critical(pod: &Pod) -> bool {
    is_static(pod) || spec(pod).priority.is_some_and(|p| p >= CRITICAL_PRIORITY)
}

/// Returns whether the pod is static: from a manifest file of this node, not from the API.
pub fn is_static(pod: &Pod) -> bool {
    let source = pod.metadata.annotation("kubernetes.io/config.source");
    source.is_some_and(|s| s != "api")
}
