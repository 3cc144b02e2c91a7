//! Adoption of a pod after a restart of the agent: rebuilds its state from the runtime's containers and the API's
//! status. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::backoff::RecentAttempts;
use super::container_id::bare_id;
use super::spec::Role;
use super::state::{
    ContainerState, FailureCause, Instance, PodFailure, PodState, RestartMode, Run, SetupStep, Stage,
    Terminated, WaitReason,
};
use super::{containers, resize};

/// Container reported by the runtime.
#[derive(Clone, Debug)]
pub struct Observed {
    pub name: String,
    pub attempt: u32,
    pub image_id: String,
    pub state: ObservedState,
}

#[derive(Clone, Debug)]
pub enum ObservedState {
    /// Created and never started: the agent ended in between.
    Created {
        id: String,
    },
    Running(Instance),
    Exited(Terminated),
}

/// Builds the state of `pod` from its containers in the runtime, `observed`. `sandbox_attempt` is that of its running
/// sandbox, if any. Also returns the ids of containers that are no longer referenced.
pub fn adopt(
    pod: Arc<Pod>,
    sandbox_attempt: Option<u32>,
    mut observed: Vec<Observed>,
    now: Timestamp,
) -> (PodState, Vec<String>) {
    let mut state = PodState::new(pod.clone(), now);
    let addresses = pod.status.iter().flat_map(|s| s.pod_ips.iter().flatten());
    state.ips = addresses.filter_map(|p| p.ip.parse().ok()).collect();
    let mut unreferenced = Vec::new();
    observed.sort_by_key(|o| o.attempt);
    for seen in observed {
        match (seen.state, state.by_name(&seen.name)) {
            (ObservedState::Created { id }, _) => unreferenced.push(id),
            (ObservedState::Running(i), None) => unreferenced.push(i.id),
            (ObservedState::Exited(t), None) => unreferenced.push(t.id),
            (ObservedState::Running(instance), Some(i)) => {
                add_instance(
                    &mut state.containers[i],
                    seen.attempt,
                    seen.image_id,
                    Run::Running(instance),
                    &mut unreferenced,
                );
            }
            (ObservedState::Exited(t), Some(i)) => {
                add_instance(
                    &mut state.containers[i],
                    seen.attempt,
                    seen.image_id,
                    Run::Terminated(t),
                    &mut unreferenced,
                );
            }
        }
    }
    // The API also reports containers that ran in an earlier sandbox, for example before a reboot.
    let in_sandbox: Vec<bool> =
        state.containers.iter().map(|c| c.created && sandbox_attempt.is_some()).collect();
    let statuses = pod.status.iter().flat_map(|s| {
        let all = [&s.init_container_statuses, &s.container_statuses, &s.ephemeral_container_statuses];
        all.into_iter().flat_map(|list| list.iter().flatten())
    });
    for known in statuses {
        if let Some(i) = state.by_name(&known.name) {
            restore_status(&mut state.containers[i], known, now);
        }
    }
    let initialized = state.of_role(Role::Main).any(|i| in_sandbox[i]);
    state.initialized = initialized;
    state.sandbox_attempt = sandbox_attempt.unwrap_or_else(|| next_sandbox(&state));
    let is_final = sandbox_attempt.is_none() && containers::end_without_sandbox(&mut state);
    for (c, is_in_sandbox) in state.containers.iter_mut().zip(in_sandbox) {
        if c.role == Role::Init && !is_in_sandbox && !initialized && !is_final {
            restart_init(c);
        }
    }
    resize::restore(&mut state);
    if state.is_terminal_in_api() {
        restore_end(&mut state, &pod);
    }
    (state, unreferenced)
}

/// Records a newer instance. Adds the id of one that is no longer referenced to `unreferenced`.
fn add_instance(
    c: &mut ContainerState,
    attempt: u32,
    image_id: String,
    run: Run,
    unreferenced: &mut Vec<String>,
) {
    if let Run::Terminated(before) = std::mem::replace(&mut c.run, run)
        && let Some(older) = c.last.replace(before)
    {
        unreferenced.push(older.id);
    }
    c.attempt = attempt;
    c.created = true;
    c.image_id = image_id;
    // The last known status may not list the container yet.
    c.started = matches!(c.run, Run::Running(_)) && c.spec.startup_probe.is_none();
    let since = match &c.run {
        Run::Running(i) => Some(i.started_at),
        Run::Terminated(t) => t.started_at,
        _ => None,
    };
    if let Some(at) = since {
        c.restarts = RecentAttempts::default();
        for _ in 0..=attempt.min(6) {
            c.restarts.advance(at);
        }
    }
    if attempt == 0 {
        c.restarts = RecentAttempts::default();
    }
}

/// Restores what only the API still has: readiness of a running container, exit status of one that the runtime has
/// lost.
fn restore_status(c: &mut ContainerState, known: &ContainerStatus, now: Timestamp) {
    let known_id = known.container_id.as_deref().map(bare_id).unwrap_or_default();
    if let Run::Running(instance) = &c.run {
        let same = instance.id == known_id;
        c.started = c.spec.startup_probe.is_none() || (same && known.started == Some(true));
        c.probed_ready = same && known.ready;
    }
    let ended = |state: &Option<k8s_openapi::api::core::v1::ContainerState>| {
        state.as_ref().and_then(|s| s.terminated.as_ref()).map(|t| Terminated {
            id: t.container_id.as_deref().map(bare_id).unwrap_or_default().to_owned(),
            exit_code: t.exit_code,
            signal: t.signal,
            reason: t.reason.clone().unwrap_or_default(),
            message: t.message.clone().unwrap_or_default(),
            started_at: t.started_at.as_ref().map(|t| t.0),
            finished_at: t.finished_at.as_ref().map(|t| t.0),
            user: None,
        })
    };
    let last = ended(&known.last_state);
    // A power failure loses the runtime's last records: of an instance, or of its exit.
    let is_outdated = matches!(&c.run, Run::Terminated(own) if known.restart_count > c.attempt as i32
        || ended(&known.state).is_some_and(|t| t.id == own.id && t.exit_code != own.exit_code));
    if c.created && !is_outdated {
        let own = |t: &Terminated| c.run.instance().is_some_and(|i| i.id == t.id);
        if c.last.is_none() {
            c.last = last.filter(|t| !own(t));
        }
        return;
    }
    let was_running = known.state.as_ref().and_then(|s| s.running.as_ref());
    let lost = was_running.map(|r| Terminated {
        id: known_id.to_owned(),
        exit_code: 137,
        signal: None,
        reason: "ContainerStatusUnknown".to_owned(),
        message: "The container could not be located when the pod was terminated".to_owned(),
        started_at: r.started_at.as_ref().map(|t| t.0),
        finished_at: Some(now),
        user: None,
    });
    if let Some(t) = lost.or_else(|| ended(&known.state)) {
        c.run = Run::Terminated(t);
        c.last = last;
    } else if let Some(t) = last {
        c.run = Run::Waiting { reason: WaitReason::NotDue, until: None };
        c.last = Some(t);
    } else {
        return;
    }
    c.created = true;
    c.attempt = known.restart_count.max(0) as u32;
    c.image_id = known.image_id.clone();
}

/// Attempt number for a new sandbox, which no earlier one had.
fn next_sandbox(state: &PodState) -> u32 {
    state.containers.iter().filter(|c| c.created).map(|c| c.attempt + 1).max().unwrap_or(0)
}

/// Restarts an init container that ran in a sandbox that the pod has lost.
fn restart_init(c: &mut ContainerState) {
    match &c.run {
        Run::Terminated(t) if t.exit_code == 0 => {
            c.last = Some(t.clone());
            c.run = Run::Waiting { reason: WaitReason::NotDue, until: None };
        }
        Run::Terminated(_) => c.restart = RestartMode::Immediately,
        _ => {}
    }
}

/// Continues with the cleanup of a pod that has ended.
fn restore_end(state: &mut PodState, pod: &Pod) {
    let status = pod.status.clone().unwrap_or_default();
    if status.phase.as_deref() == Some("Failed")
        && let (Some(reason), message) = (status.reason, status.message)
    {
        let cause =
            if status.container_statuses.is_none() { FailureCause::Rejected } else { FailureCause::OwnLimit };
        state.failure = Some(PodFailure { reason, message: message.unwrap_or_default(), cause });
    }
    if !state.containers.iter().any(|c| c.run.is_active()) {
        state.stage = Stage::Cleaning;
        state.sandbox = SetupStep::Idle;
    }
}
