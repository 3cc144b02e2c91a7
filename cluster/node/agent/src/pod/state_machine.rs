//! Pod state machine: `step(state, input, now) -> effects`. No clock, no files, no waiting.
//!
//! An input updates the [`PodState`]; then `advance` derives the next effects from the whole state. The same path
//! serves a new pod, one adopted after a restart of the agent, and one that changed. The worker executes the effects
//! and returns their results as inputs.

use std::time::Duration;

use base::Backoff;
use jiff::Timestamp;

use super::backoff::after;
use super::effect::Effect;
use super::input::{Input, StartFailure};
use super::state::{FailureCause, PodFailure, PodState, Run, SetupStep, Stage, WaitReason};
use super::{containers, resize, spec, termination};

/// Delay before a failed sandbox or volume is retried. It doubles with each failure.
const BACKOFF: Backoff = Backoff::exact(Duration::from_millis(500), Duration::from_secs(60));

/// The transition function of a pod.
pub fn step(state: &mut PodState, input: Input, now: Timestamp) -> Vec<Effect> {
    let mut fx = Vec::new();
    apply(state, input, now, &mut fx);
    advance(state, now, &mut fx);
    fx
}

/// Resumes the probes of running containers and a pending resize request, after the pod was adopted by a new agent.
pub fn resume(state: &PodState, fx: &mut Vec<Effect>) {
    if state.resize.requested.is_some() {
        fx.push(Effect::RequestResize);
    }
    // The last known status may lack the pod's address. Probes would then go to the node.
    if !state.ips.is_empty() {
        containers::resume_probes(state, fx);
    }
}

/// Time at which `step` needs a `Wake` if no other input arrives first.
pub fn next_wake(state: &PodState) -> Option<Timestamp> {
    let mut times: Vec<Timestamp> = Vec::new();
    if state.is_live() && !state.fenced {
        times.extend([&state.volumes, &state.sandbox].into_iter().filter_map(|step| match step {
            SetupStep::Failed { retry_at, .. } => Some(*retry_at),
            _ => None,
        }));
        times.extend(deadline(state));
    }
    if state.stage == Stage::Running && !state.fenced {
        times.extend(state.containers.iter().filter_map(|c| match &c.run {
            Run::Waiting { until, .. } => *until,
            _ => None,
        }));
        times.extend(state.resize.retry_at);
    }
    if let Stage::WaitingForProxies { until, .. } = state.stage {
        times.push(until);
    }
    times.extend((0..state.containers.len()).filter_map(|i| termination::waits_until(state, i)));
    if let (Stage::Cleaning, SetupStep::Failed { retry_at, .. }) = (state.stage, &state.sandbox) {
        times.push(*retry_at);
    }
    times.into_iter().min()
}

/// Makes the containers that wait for an image due.
fn end_pull_backoff(state: &mut PodState) {
    for c in &mut state.containers {
        if matches!(
            c.run,
            Run::Waiting { reason: WaitReason::Pull { .. } | WaitReason::PullBackOff { .. }, .. }
        ) {
            c.run = Run::Waiting { reason: WaitReason::NotDue, until: None };
        }
    }
}

/// Updates the state by an input.
fn apply(state: &mut PodState, input: Input, now: Timestamp, fx: &mut Vec<Effect>) {
    match input {
        Input::Wake => {}
        Input::Updated(pod) => containers::pod_updated(state, pod, now, fx),
        Input::Removed => state.removed = true,
        Input::VolumesReady(result) => {
            state.volumes = step_after(&state.volumes, result, "FailedMount", "", now, fx);
        }
        Input::SandboxReady(Ok(ips)) => {
            let are_probes_current = !ips.is_empty() && ips == state.ips;
            state.ips = ips;
            if !are_probes_current {
                containers::resume_probes(state, fx);
            }
            state.sandbox = SetupStep::Ready;
        }
        Input::SandboxReady(Err(failure)) => {
            let (reason, prefix, message) = failure.event();
            state.sandbox = step_after(&state.sandbox, Err(message), reason, prefix, now, fx);
        }
        Input::SandboxLost => containers::sandbox_lost(state, now, fx),
        Input::SourcesChanged => sources_changed(state, now),
        Input::ImagesLoaded => end_pull_backoff(state),
        Input::Image { container, result } => containers::image_result(state, container, result, now, fx),
        Input::PostStartHookStarted { container, attempt, instance } => {
            containers::post_start_hook_started(state, container, attempt, instance, now, fx)
        }
        Input::ResizeDecided { generation, result } => resize::decided(state, generation, result, fx),
        Input::Resized { allocated, containers, result } => {
            resize::applied(state, *allocated, &containers, result, now, fx);
        }
        Input::Started { container, attempt, result } => {
            if let Err(StartFailure::VolumeLost(message)) = &result {
                volume_lost(state, message, now, fx);
            }
            containers::start_result(state, container, attempt, result, now, fx);
        }
        Input::Exited(terminated) => containers::exited(state, terminated, fx),
        Input::ProxyWaitEnded => termination::end_proxy_wait(state, now, fx),
        Input::PreStopHookEnded { id } => termination::pre_stop_hook_ended(state, &id),
        Input::Probed { id, kind, healthy, message } => {
            containers::probed(state, &id, kind, healthy, message, now, fx)
        }
        Input::Fenced { grace_s } => {
            state.fenced = true;
            termination::fence(state, grace_s, now, fx);
        }
        Input::Unfenced => state.fenced = false,
        Input::SuccessorEnded => state.awaits_successor = false,
        Input::Terminate { failure, grace_s } if state.is_live() && state.failure.is_none() => {
            state.failure = Some(failure);
            state.termination_grace_s = grace_s;
        }
        Input::Terminate { grace_s, .. } => {
            if let Some(grace_s) = grace_s {
                termination::shorten(state, grace_s, now, fx);
            }
        }
        Input::CleanedUp(Ok(())) => {
            state.stage = Stage::Finished;
            fx.push(Effect::ResourcesReleased);
        }
        Input::CleanedUp(Err(message)) => {
            let failed =
                step_after(&state.sandbox, Err(message), "FailedKillPod", "error killing pod: ", now, fx);
            state.sandbox = failed;
        }
        Input::Purged => state.stage = Stage::Gone,
    }
}

/// Returns to the setup of the volumes. Running containers have mounts of their own, and continue.
fn volume_lost(state: &mut PodState, message: &str, now: Timestamp, fx: &mut Vec<Effect>) {
    if state.is_live() && state.volumes == SetupStep::Ready {
        state.stage = Stage::Starting;
        state.volumes = step_after(&state.volumes, Err(message.to_owned()), "FailedMount", "", now, fx);
    }
}

/// State of a setup step after an attempt. Schedules a retry and records an event if it failed.
fn step_after(
    before: &SetupStep,
    result: Result<(), String>,
    reason: &'static str,
    prefix: &str,
    now: Timestamp,
    fx: &mut Vec<Effect>,
) -> SetupStep {
    let Err(message) = result else { return SetupStep::Ready };
    let failures = match before {
        SetupStep::Busy { failures } | SetupStep::Failed { failures, .. } => failures + 1,
        SetupStep::Idle | SetupStep::Ready => 1,
    };
    let retry_at = now.checked_add(BACKOFF.delay_after(failures)).unwrap_or(Timestamp::MAX);
    let text = format!("{prefix}{message}");
    fx.push(Effect::Event { warning: true, reason, message: text, container: None });
    SetupStep::Failed { message, failures, retry_at }
}

/// Retries steps that may have failed because of a missing ConfigMap or Secret.
fn sources_changed(state: &mut PodState, now: Timestamp) {
    if let SetupStep::Failed { retry_at, .. } = &mut state.volumes {
        *retry_at = now;
    }
    for c in &mut state.containers {
        if let Run::Waiting { reason: WaitReason::Create { .. }, until } = &mut c.run {
            *until = Some(now);
        }
    }
}

/// Derives effects from the state, repeatedly until the stage no longer changes.
fn advance(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    loop {
        check_deadline(state, now, fx);
        termination::stop_sidecars(state, now, fx);
        let before = state.stage;
        match state.stage {
            Stage::Starting | Stage::Running if must_end(state) => termination::begin(state, now, fx),
            Stage::Starting => set_up(state, now, fx),
            Stage::Running => containers::advance(state, now, fx),
            Stage::WaitingForProxies { until, .. } => termination::check_proxy_wait(state, until, now, fx),
            Stage::Stopping { .. } => termination::advance(state),
            Stage::Cleaning => {
                if due(&state.sandbox, now) {
                    state.sandbox = busy(&state.sandbox);
                    fx.push(Effect::CleanUp);
                }
            }
            Stage::Finished => finish(state, fx),
            Stage::Purging | Stage::Gone => {}
        }
        if state.stage == before {
            return;
        }
    }
}

/// Fails a pod that exceeded its active deadline.
fn check_deadline(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    if state.is_live() && deadline(state).is_some_and(|deadline| now >= deadline) {
        let message = "Pod was active on the node longer than the specified deadline".to_owned();
        let reason = "DeadlineExceeded";
        fx.push(Effect::Event { warning: false, reason, message: message.clone(), container: None });
        state.failure =
            Some(PodFailure { reason: reason.to_owned(), message, cause: FailureCause::OwnLimit });
    }
}

/// Returns whether the pod has to end, or all its containers are done.
fn must_end(state: &PodState) -> bool {
    state.removed
        || state.is_deleting()
        || state.is_terminal_in_api()
        || state.failure.is_some()
        || containers::all_done(state)
}

fn deadline(state: &PodState) -> Option<Timestamp> {
    let seconds = spec::spec(&state.pod).active_deadline_seconds?;
    state.failure.is_none().then(|| after(state.started_at, seconds))
}

fn set_up(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    if state.fenced {
        return;
    }
    if due(&state.volumes, now) {
        state.volumes = busy(&state.volumes);
        fx.push(Effect::PrepareVolumes);
    }
    // A pod that has run does not wait for its volumes: its probes and its status need its current address.
    let may_create = state.volumes == SetupStep::Ready
        || state.sandbox != SetupStep::Idle
        || state.containers.iter().any(|c| c.created);
    if may_create && due(&state.sandbox, now) && !state.containers.iter().any(|c| c.is_start_lost) {
        state.sandbox = busy(&state.sandbox);
        fx.push(Effect::CreateSandbox { attempt: state.sandbox_attempt });
    }
    if state.volumes == SetupStep::Ready && state.sandbox == SetupStep::Ready {
        state.stage = Stage::Running;
    }
}

fn due(step: &SetupStep, now: Timestamp) -> bool {
    match step {
        SetupStep::Idle => true,
        SetupStep::Failed { retry_at, .. } => now >= *retry_at,
        SetupStep::Busy { .. } | SetupStep::Ready => false,
    }
}

fn busy(step: &SetupStep) -> SetupStep {
    let failures = if let SetupStep::Failed { failures, .. } = step { *failures } else { 0 };
    SetupStep::Busy { failures }
}

fn finish(state: &mut PodState, fx: &mut Vec<Effect>) {
    if state.removed {
        state.stage = Stage::Purging;
        fx.push(Effect::Purge);
    } else if state.is_deleting() && !state.delete_sent && !state.awaits_successor {
        state.delete_sent = true;
        fx.push(Effect::DeleteFromApi);
    }
}
