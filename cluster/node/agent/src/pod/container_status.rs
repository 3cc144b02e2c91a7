//! Status of one container. Pure.

use k8s_openapi::api::core::v1::{
    ContainerState as ApiState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ContainerUser, LinuxContainerUser, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::restart;
use super::spec::Role;
use super::state::{ContainerState, PodState, Run, Stage, Terminated, WaitReason};

/// Size limit for the termination messages of all containers in a pod's status, in bytes.
const MAX_MESSAGES: usize = 12 * 1024;

pub fn generate(pod: &PodState, c: &ContainerState) -> ContainerStatus {
    let shown = shown(pod, c);
    let id = match (&c.run, &shown.state, &shown.last) {
        (Run::Running(i) | Run::Stopping { instance: i, .. }, ..) => i.id.clone(),
        (_, Some(t), _) => t.id.clone(),
        (_, None, Some(t)) => t.id.clone(),
        _ => String::new(),
    };
    let allocated = c.spec.resources.clone().unwrap_or_default();
    // A container that was never created has no resources in its status.
    let created = c.created || c.run.is_active();
    let newest_user = match c.run.instance() {
        Some(instance) => instance.user.as_ref(),
        None => shown.state.or(shown.last).and_then(|ended| ended.user.as_ref()),
    };
    ContainerStatus {
        name: c.name().to_owned(),
        image: c.spec.image.clone().unwrap_or_default(),
        image_id: if c.created { c.image_id.clone() } else { String::new() },
        container_id: (!id.is_empty()).then(|| pod.id_prefix.full_id(&id)),
        ready: c.is_ready(),
        started: (c.role != Role::Ephemeral).then(|| c.started && c.run.instance().is_some()),
        restart_count: c.attempt as i32,
        state: Some(state_of(pod, c, shown.state)),
        last_state: Some(ApiState {
            terminated: shown.last.map(|t| terminated(pod, t)),
            ..ApiState::default()
        }),
        allocated_resources: allocated.requests.clone().filter(|r| created && !r.is_empty()),
        resources: created.then(|| if c.run.instance().is_some() { c.enacted.clone() } else { allocated }),
        volume_mounts: mounts(c),
        user: newest_user.map(user),
        ..ContainerStatus::default()
    }
}

fn user(of_process: &runtime::ContainerUser) -> ContainerUser {
    let runtime::ContainerUser { uid, gid, groups } = of_process;
    let linux = LinuxContainerUser {
        uid: i64::from(*uid),
        gid: i64::from(*gid),
        supplemental_groups: Some(groups.iter().copied().map(i64::from).collect()),
    };
    ContainerUser { linux: Some(linux) }
}

/// Ended instances to report as `state` and `lastState`.
struct Shown<'a> {
    state: Option<&'a Terminated>,
    last: Option<&'a Terminated>,
}

/// While a new instance is being created (and creation has not failed), the previous one is still reported as the
/// state. An instance that the agent itself replaces is not reported as ended: the API rejects a restart of a container
/// that has ended permanently.
fn shown<'a>(pod: &PodState, c: &'a ContainerState) -> Shown<'a> {
    let is_replaced = c.replacing || c.last.as_ref().is_some_and(|t| t.reason == restart::RESTARTING_ALL);
    match &c.run {
        Run::Terminated(t) if c.replacing && pod.is_live() => Shown { state: None, last: Some(t) },
        Run::Terminated(t) => Shown { state: Some(t), last: c.last.as_ref() },
        Run::Pulling | Run::Starting(_) | Run::Waiting { reason: WaitReason::NotDue, .. } if !is_replaced => {
            Shown { state: c.last.as_ref(), last: None }
        }
        Run::Waiting { .. } if !pod.is_live() => Shown { state: c.last.as_ref(), last: None },
        _ => Shown { state: None, last: c.last.as_ref() },
    }
}

fn state_of(pod: &PodState, c: &ContainerState, ended: Option<&Terminated>) -> ApiState {
    if let Run::Running(i) | Run::Stopping { instance: i, .. } = &c.run {
        let running = ContainerStateRunning { started_at: Some(Time(i.started_at)) };
        return ApiState { running: Some(running), ..ApiState::default() };
    }
    if let Some(t) = ended {
        return ApiState { terminated: Some(terminated(pod, t)), ..ApiState::default() };
    }
    if is_missing(pod, c) {
        let missing = ContainerStateTerminated {
            exit_code: 137,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some("The container could not be located when the pod was terminated".to_owned()),
            ..ContainerStateTerminated::default()
        };
        return ApiState { terminated: Some(missing), ..ApiState::default() };
    }
    let (reason, message) = match &c.run {
        Run::Waiting { reason, .. } => waiting(pod, c, reason),
        _ => (not_started(pod), None),
    };
    let waiting = ContainerStateWaiting { reason: Some(reason.to_owned()), message };
    ApiState { waiting: Some(waiting), ..ApiState::default() }
}

/// Returns whether the pod is over and the container was due but never ran: nothing shows that it succeeded.
fn is_missing(pod: &PodState, c: &ContainerState) -> bool {
    let over = matches!(pod.stage, Stage::Finished | Stage::Purging | Stage::Gone);
    let mut init = pod.containers.iter().filter(|c| matches!(c.role, Role::Init | Role::Sidecar));
    let was_due = match c.role {
        Role::Main => pod.initialized || init.next().is_none(),
        Role::Init | Role::Sidecar => {
            let later = pod.containers.iter().skip_while(|other| other.name() != c.name());
            init.next().is_some_and(|first| first.name() == c.name())
                || later.filter(|c| matches!(c.role, Role::Init | Role::Sidecar)).any(|c| c.created)
        }
        Role::Ephemeral => false,
    };
    over && !c.created && was_due
}

/// Reason of a container whose start has not failed.
fn not_started(pod: &PodState) -> &'static str {
    let has_init = pod.containers.iter().any(|c| matches!(c.role, Role::Init | Role::Sidecar));
    if has_init { "PodInitializing" } else { "ContainerCreating" }
}

fn waiting(pod: &PodState, c: &ContainerState, reason: &WaitReason) -> (&'static str, Option<String>) {
    match reason {
        WaitReason::NotDue => (not_started(pod), None),
        WaitReason::CrashLoop { delay_s } => {
            ("CrashLoopBackOff", Some(restart::crash_loop_message(&pod.pod, c.name(), *delay_s)))
        }
        WaitReason::Pull { reason, message } | WaitReason::Create { reason, message } => {
            (reason, Some(message.clone()))
        }
        WaitReason::PullBackOff { error } => {
            let image = c.spec.image.as_deref().unwrap_or_default();
            ("ImagePullBackOff", Some(format!("Back-off pulling image \"{image}\": {error}")))
        }
    }
}

fn terminated(pod: &PodState, t: &Terminated) -> ContainerStateTerminated {
    let limit = MAX_MESSAGES / pod.containers.len().max(1);
    let message = &t.message[..t.message.floor_char_boundary(limit)];
    let time = |at: Option<jiff::Timestamp>| at.map(Time);
    ContainerStateTerminated {
        container_id: (!t.id.is_empty()).then(|| pod.id_prefix.full_id(&t.id)),
        exit_code: t.exit_code,
        signal: None,
        reason: (!t.reason.is_empty()).then(|| t.reason.clone()),
        message: (!message.is_empty()).then(|| message.to_owned()),
        started_at: time(t.started_at),
        finished_at: time(t.finished_at),
    }
}

fn mounts(c: &ContainerState) -> Option<Vec<VolumeMountStatus>> {
    let mounts = c.spec.volume_mounts.as_ref().filter(|m| !m.is_empty())?;
    let status = |m: &k8s_openapi::api::core::v1::VolumeMount| VolumeMountStatus {
        name: m.name.clone(),
        mount_path: m.mount_path.clone(),
        read_only: m.read_only,
        recursive_read_only: (m.read_only == Some(true)).then(|| match m.recursive_read_only.as_deref() {
            Some("Enabled" | "IfPossible") => "Enabled".to_owned(),
            _ => "Disabled".to_owned(),
        }),
        ..VolumeMountStatus::default()
    };
    Some(mounts.iter().map(status).collect())
}
