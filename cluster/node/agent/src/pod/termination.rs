//! Pod termination: all containers stop at once except sidecars, which follow one by one in reverse order, all within
//! the grace period. Then sandbox, network and volumes are removed. Part of `state_machine::step`.
//!
//! The order is that of Kubernetes: all preStop hooks start at once, those of sidecars included. After its hook a
//! sidecar waits until the main containers and the next sidecar have ended. Init and ephemeral containers are not
//! awaited.
//!
//! Before all that, a deleted pod that is ready waits until nodes and gateways have stopped sending to it.

use std::time::Duration;

use api::accessors::{Annotated, Conditions};
use api::annotations::WAIT_FOR_PROXIES;
use jiff::Timestamp;

use super::backoff::after;
use super::effect::Effect;
use super::input::ProbeKind;
use super::spec::{self, Role};
use super::state::{
    FailureCause, Instance, PodFailure, PodState, Run, SetupStep, Stage, StopPhase, WaitReason,
};

/// Probes that stop when a container is being stopped. Readiness probes continue until the end.
const RESTARTING_PROBES: &[ProbeKind] = &[ProbeKind::Startup, ProbeKind::Liveness];

/// The wait for proxies takes at most this time, and at most the grace period divided by the divisor.
const LONGEST_PROXY_WAIT: Duration = Duration::from_secs(10);
const PROXY_WAIT_DIVISOR: u32 = 3;

/// Begins pod termination.
pub fn begin(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    let grace_s = state.termination_grace_s.unwrap_or_else(|| spec::grace_s(&state.pod)).max(1);
    if !needs_proxy_wait(state) {
        return stop_all(state, grace_s, now, fx);
    }
    let limit = (spec::seconds(grace_s) / PROXY_WAIT_DIVISOR).min(LONGEST_PROXY_WAIT);
    let until = now.checked_add(limit).unwrap_or(Timestamp::MAX);
    state.stage = Stage::WaitingForProxies { until, deadline: after(now, grace_s) };
    fx.push(Effect::WaitForProxies { limit });
}

fn needs_proxy_wait(state: &PodState) -> bool {
    let metadata = &state.pod.metadata;
    let status = state.pod.status.as_ref();
    let choice = metadata.annotation(WAIT_FOR_PROXIES);
    metadata.deletion_grace_period_seconds.is_some_and(|grace_s| grace_s > 0)
        && choice.is_none_or(|choice| !api::annotations::is_off(choice))
        && status.is_some_and(|status| status.is_true("Ready"))
        && may_serve(state)
}

/// Returns whether the pod has a reason to continue after its deletion.
fn may_serve(state: &PodState) -> bool {
    let runs = |i: usize| matches!(state.containers[i].run, Run::Running(_));
    !state.removed && !state.fenced && state.failure.is_none() && state.of_role(Role::Main).any(runs)
}

/// Ends the wait for proxies if its time is over, or if it has become pointless.
pub fn check_proxy_wait(state: &mut PodState, until: Timestamp, now: Timestamp, fx: &mut Vec<Effect>) {
    if now >= until || !may_serve(state) {
        end_proxy_wait(state, now, fx);
    }
}

/// Stops the containers with the rest of the grace period, if the pod still waits for proxies.
pub fn end_proxy_wait(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    if let Stage::WaitingForProxies { deadline, .. } = state.stage {
        stop_all(state, seconds_until(deadline, now).max(1), now, fx);
    }
}

/// Rounds up.
fn seconds_until(deadline: Timestamp, now: Timestamp) -> i64 {
    let left = deadline.duration_since(now);
    left.as_secs() + i64::from(left.subsec_nanos() > 0)
}

fn stop_all(state: &mut PodState, grace_s: i64, now: Timestamp, fx: &mut Vec<Effect>) {
    let deadline = after(now, grace_s);
    state.stage = Stage::Stopping { deadline };
    state.restarting_all = false;
    for i in 0..state.containers.len() {
        let c = &mut state.containers[i];
        c.ran_at_termination = c.run.instance().is_some();
        match (c.role, &c.run) {
            (_, Run::Stopping { .. }) => shorten_one(state, i, grace_s.max(spec::MIN_GRACE_S), now, fx),
            (Role::Sidecar, _) => begin_sidecar_stop(state, i, grace_s, now, fx),
            _ => stop_one(state, i, grace_s, None, now, fx),
        }
    }
}

/// Starts the preStop hook of a sidecar. The sidecar itself is stopped when the containers that it serves have ended.
fn begin_sidecar_stop(state: &mut PodState, i: usize, grace_s: i64, now: Timestamp, fx: &mut Vec<Effect>) {
    let lifecycle = state.containers[i].spec.lifecycle.as_ref();
    let has_hook = lifecycle.is_some_and(|l| l.pre_stop.is_some());
    let phase = if has_hook { StopPhase::PreStopHook } else { StopPhase::WaitingForContainers };
    let killed_at = after(now, grace_s);
    if let Some(instance) = begin_stop(state, i, phase, killed_at, None, fx)
        && has_hook
    {
        fx.push(Effect::PreStop { container: i, id: instance.id });
    }
}

/// Handles the end of a sidecar's preStop hook: the sidecar now waits for the containers that it serves.
pub fn pre_stop_hook_ended(state: &mut PodState, id: &str) {
    if let Some(i) = state.by_id(id)
        && let Run::Stopping { phase: phase @ StopPhase::PreStopHook, .. } = &mut state.containers[i].run
    {
        *phase = StopPhase::WaitingForContainers;
    }
}

/// Returns the time until which a sidecar waits to be stopped; `None` if it does not wait.
pub fn waits_until(state: &PodState, i: usize) -> Option<Timestamp> {
    match (&state.containers[i].run, state.stage) {
        (Run::Stopping { phase: StopPhase::Signalled, .. }, _) => None,
        (Run::Stopping { deadline: own, .. }, Stage::Stopping { deadline }) => Some(deadline.min(*own)),
        (Run::Stopping { deadline, .. }, _) => Some(*deadline),
        _ => None,
    }
}

/// Returns whether all containers that the sidecar serves have ended: the main containers, and the next sidecar if it
/// ran when termination began. The next sidecar itself waits in the same way.
fn have_served_ended(state: &PodState, sidecar: usize) -> bool {
    let ended = |i: usize| !state.containers[i].run.is_active();
    let next = state.of_role(Role::Sidecar).find(|i| *i > sidecar);
    let next = next.filter(|i| state.containers[*i].ran_at_termination);
    state.of_role(Role::Main).all(ended)
        && next.is_none_or(|next| ended(next) && have_served_ended(state, next))
}

/// Stops the waiting sidecars that are due.
pub fn stop_sidecars(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    for i in 0..state.containers.len() {
        let Some(deadline) = waits_until(state, i) else { continue };
        let has_hook_ended =
            matches!(state.containers[i].run, Run::Stopping { phase: StopPhase::WaitingForContainers, .. });
        if now >= deadline || (has_hook_ended && have_served_ended(state, i)) {
            signal(state, i, seconds_until(deadline, now).max(spec::MIN_GRACE_S), now, fx);
        }
    }
}

/// Continues pod termination: cleans up when no container runs.
pub fn advance(state: &mut PodState) {
    let setting_up =
        [&state.sandbox, &state.volumes].into_iter().any(|p| matches!(p, SetupStep::Busy { .. }));
    if state.containers.iter().any(|c| c.run.is_active()) || setting_up {
        return;
    }
    state.stage = Stage::Cleaning;
    state.sandbox = SetupStep::Idle;
}

/// Stops the containers of a fenced pod in the order of a termination. They may start again later.
pub fn fence(state: &mut PodState, grace_s: i64, now: Timestamp, fx: &mut Vec<Effect>) {
    state.fenced_at = Some(now);
    let limit = after(now, grace_s);
    for i in 0..state.containers.len() {
        let c = &mut state.containers[i];
        c.ran_at_termination = c.run.instance().is_some();
        let has_hook = c.spec.lifecycle.as_ref().is_some_and(|hooks| hooks.pre_stop.is_some());
        // The deadline of a container that is already being stopped can only become earlier.
        match (c.role, &mut c.run) {
            (_, Run::Stopping { phase: StopPhase::Signalled, .. }) => shorten_one(state, i, grace_s, now, fx),
            (_, Run::Stopping { deadline, .. }) => *deadline = limit.min(*deadline),
            (Role::Sidecar, _) => begin_sidecar_stop(state, i, grace_s, now, fx),
            _ if has_hook => stop_one(state, i, grace_s, None, now, fx),
            _ => {
                begin_stop(state, i, StopPhase::Signalled, limit, None, fx);
                signal(state, i, grace_s, now, fx);
            }
        }
    }
}

/// Fails a pod that could complete if fencing has ended its container: an exit with 0 after the signal does not mean that its
/// work is done. An exit from before the signal counts as usual, also if it is reported later.
pub fn fail_if_interrupted(state: &mut PodState, i: usize, finished_at: Option<Timestamp>) {
    let is_interrupted =
        state.fenced_at.is_some_and(|signalled| finished_at.is_none_or(|at| at >= signalled));
    let does_work = matches!(state.containers[i].role, Role::Init | Role::Main);
    if is_interrupted && does_work && spec::restart_policy(&state.pod) != "Always" {
        let message = "The pod was stopped because its node had lost contact with the cluster.".to_owned();
        let cause = FailureCause::Disrupted(message.clone());
        state.failure.get_or_insert(PodFailure { reason: "Fenced".to_owned(), message, cause });
    }
}

/// Stops a container that started after termination began, or that may no longer run.
pub fn stop_late(state: &mut PodState, i: usize, now: Timestamp, fx: &mut Vec<Effect>) {
    if state.fenced {
        begin_stop(state, i, StopPhase::Signalled, now, None, fx);
        signal(state, i, 0, now, fx);
    } else {
        stop_one(state, i, spec::grace_s(&state.pod), None, now, fx);
    }
}

/// Applies a shorter grace period of the deletion. That also ends the wait for proxies.
pub fn shorten(state: &mut PodState, grace_s: i64, now: Timestamp, fx: &mut Vec<Effect>) {
    if let Stage::WaitingForProxies { deadline, .. } | Stage::Stopping { deadline } = &mut state.stage {
        *deadline = (*deadline).min(after(now, grace_s));
    }
    end_proxy_wait(state, now, fx);
    for i in 0..state.containers.len() {
        shorten_one(state, i, grace_s.max(spec::MIN_GRACE_S), now, fx);
    }
}

/// Shortens the time of a container that is being stopped. A sidecar that still waits is stopped at the pod's new
/// deadline.
fn shorten_one(state: &mut PodState, i: usize, grace_s: i64, now: Timestamp, fx: &mut Vec<Effect>) {
    if let Run::Stopping { deadline, phase: StopPhase::Signalled, .. } = &state.containers[i].run
        && after(now, grace_s) < *deadline
    {
        signal(state, i, grace_s, now, fx);
    }
}

/// Sends the stop signal to a container that is stopping.
fn signal(state: &mut PodState, i: usize, grace_s: i64, now: Timestamp, fx: &mut Vec<Effect>) {
    if let Run::Stopping { instance, deadline, phase } = &mut state.containers[i].run {
        *deadline = after(now, grace_s);
        *phase = StopPhase::Signalled;
        let id = instance.id.clone();
        fx.push(Effect::Stop { container: i, id, grace_s, hook: false });
    }
}

/// Stops a running container. One that waits or pulls its image does not start any more. `reason`: message of the
/// event.
pub fn stop_one(
    state: &mut PodState,
    i: usize,
    grace_s: i64,
    reason: Option<String>,
    now: Timestamp,
    fx: &mut Vec<Effect>,
) {
    if let Some(instance) = begin_stop(state, i, StopPhase::Signalled, after(now, grace_s), reason, fx) {
        fx.push(Effect::Stop { container: i, id: instance.id, grace_s, hook: true });
    }
}

/// Marks a container as stopping, if it runs, and records an event.
fn begin_stop(
    state: &mut PodState,
    i: usize,
    phase: StopPhase,
    deadline: Timestamp,
    reason: Option<String>,
    fx: &mut Vec<Effect>,
) -> Option<Instance> {
    let c = &mut state.containers[i];
    let instance = match &c.run {
        Run::Running(instance) | Run::Starting(Some(instance)) => instance.clone(),
        Run::Pulling => {
            c.run = Run::Waiting { reason: WaitReason::NotDue, until: None };
            return None;
        }
        _ => return None,
    };
    c.run = Run::Stopping { instance: instance.clone(), deadline, phase };
    fx.push(Effect::StopProbes { container: i, kinds: RESTARTING_PROBES });
    let message = reason.unwrap_or_else(|| format!("Stopping container {}", c.name()));
    fx.push(Effect::Event { warning: false, reason: "Killing", message, container: Some(i) });
    Some(instance)
}
