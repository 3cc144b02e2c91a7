//! Restarts of ended containers, with backoff, and in-place restarts of a whole pod (restart rule action
//! `RestartAllContainers`). Part of `state_machine::step`.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::backoff::{after, go_seconds};
use super::effect::Effect;
use super::spec::{self, Role};
use super::state::{PodState, RestartMode, Run, Terminated, WaitReason};
use super::termination;

/// Termination reason of containers that are stopped for the restart of their pod.
pub const RESTARTING_ALL: &str = "RestartingAllContainers";
const RESTARTING_ALL_MESSAGE: &str = "The container is removed because RestartAllContainers in place";

/// Returns whether a container restarts after ending with `exit_code`.
pub fn restarts(state: &PodState, i: usize, exit_code: i32) -> bool {
    let c = &state.containers[i];
    let anyway = state.restarting_all || c.replacing || c.restart != RestartMode::ByPolicy;
    (anyway && c.role != Role::Ephemeral) || spec::restarts(&state.pod, c.role, &c.spec, exit_code)
}

/// Schedules the restart of an ended container.
pub fn schedule(state: &mut PodState, i: usize, now: Timestamp, fx: &mut Vec<Effect>) {
    let display = spec::display(&state.pod);
    let c = &mut state.containers[i];
    let Run::Terminated(ended) = c.run.clone() else { return };
    // An end lies in the future if the clock was set back since.
    let finished_at = ended.finished_at.unwrap_or(now).min(now);
    let older = c.last.replace(ended);
    // The delay counts from this end, or from the previous one if a failed probe caused this end.
    let since = match std::mem::take(&mut c.restart) {
        RestartMode::ByPolicy => Some(finished_at),
        RestartMode::AfterProbe => older.as_ref().and_then(|t| t.finished_at).map(|at| at.min(now)),
        RestartMode::Immediately => None,
    };
    if let Some(older) = older.filter(|t| !t.id.is_empty()) {
        fx.push(Effect::RemoveContainer { id: older.id });
    }
    let delay_s = since.map_or(0, |_| c.restarts.delay_s(finished_at));
    let delay_s = delay_s.min(state.max_restart_delay_s.unwrap_or(u32::MAX));
    let until = since.map_or(now, |at| after(at, i64::from(delay_s)));
    if until <= now {
        if since.is_some() {
            c.restarts.advance(now);
        }
        c.run = Run::Waiting { reason: WaitReason::NotDue, until: None };
        return;
    }
    c.run = Run::Waiting { reason: WaitReason::CrashLoop { delay_s }, until: Some(until) };
    let message = format!("Back-off restarting failed container {} in pod {display}", c.name());
    fx.push(Effect::Event { warning: true, reason: "BackOff", message, container: Some(i) });
}

/// The message of `CrashLoopBackOff`.
pub fn crash_loop_message(pod: &Pod, container: &str, delay_s: u32) -> String {
    let delay = go_seconds(delay_s);
    format!("back-off {delay} restarting failed container={container} pod={}", spec::display(pod))
}

/// Returns whether this exit restarts the whole pod.
pub fn restarts_pod(state: &PodState, i: usize, exit_code: i32) -> bool {
    let c = &state.containers[i];
    c.role != Role::Ephemeral && spec::restart_rule(&c.spec, exit_code) == Some(spec::RESTART_ALL)
}

/// Continues the restart of the whole pod: stops running containers. When all have ended, resets them to be started
/// again, from the first init container on.
pub fn restart_all(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    let all: Vec<usize> =
        (0..state.containers.len()).filter(|i| state.containers[*i].role != Role::Ephemeral).collect();
    for i in all.iter().rev() {
        termination::stop_one(state, *i, spec::MIN_GRACE_S, Some("killing".to_owned()), now, fx);
    }
    if all.iter().any(|i| state.containers[*i].run.is_active()) {
        return;
    }
    for i in all {
        // The container whose exit caused the restart keeps its exit status and its delay.
        let Run::Terminated(ended) = state.containers[i].run.clone() else { continue };
        if !restarts_pod(state, i, ended.exit_code) {
            state.containers[i].restart = RestartMode::Immediately;
            state.containers[i].run = Run::Terminated(Terminated {
                exit_code: 137,
                signal: None,
                reason: RESTARTING_ALL.to_owned(),
                message: RESTARTING_ALL_MESSAGE.to_owned(),
                ..ended
            });
        }
        schedule(state, i, now, fx);
        state.containers[i].replacing = false;
    }
    state.restarting_all = false;
    state.initialized = false;
}
