//! The pod's machine: its sandbox (`runtime/src/handle/guards.rs`, `shim/guard.rs`), its restarts, and an agent of release 0.3.

use crate::protocol::{Protocol, had_passed};
use crate::scope::{Fault, Rule};
use crate::state::{Agent, RelativeFence, Round, Sandbox, State, Steps};

pub fn steps(protocol: &Protocol, steps: &mut Steps) {
    let agent = steps.from.agent;
    // A worker may be too slow to react to a later hold, so the model has only those with which it starts.
    if agent.has_worker && !agent.waits_for_fence && !agent.waits_for_list {
        match steps.from.sandbox {
            None => steps.add("the worker creates a sandbox", |next| next.sandbox = Some(Sandbox::default())),
            Some(_) => steps.add("the worker starts a container", |next| start(protocol, next)),
        }
    }
    // This includes a graceful termination, and a kill before the last moment.
    steps.add("the sandbox ends", |next| next.sandbox = None);
    steps.add("the guard gets the order", deliver);
    if !protocol.scope.keeps(Rule::GuardSurvives)
        && let Some(sandbox) = steps.from.sandbox
    {
        steps.add("the guard is killed", |next| {
            next.sandbox = Some(Sandbox { guard: RelativeFence::default(), ..sandbox })
        });
    }
    restarts(protocol, steps);
    if agent.is_old {
        old_agent(protocol, steps);
    }
}

/// Like `Guards::deliver` and `Guard::handle_request`.
pub fn deliver(state: &mut State) {
    let Some((order, sandbox)) = state.fence().zip(state.sandbox) else { return };
    let guard = if order.deadline_ms.is_some() { order } else { RelativeFence::default() };
    state.sandbox = (!had_passed(sandbox.guard, 0)).then_some(Sandbox { guard, ..sandbox });
}

/// Like `Guards::check_start`.
fn start(protocol: &Protocol, state: &mut State) {
    if protocol.scope.keeps(Rule::StartGateDelivers) {
        deliver(state);
    }
    let may_start = state.fence().is_none_or(|order| protocol.may_start(order));
    if let Some(sandbox) = &mut state.sandbox {
        sandbox.is_running |= may_start || !protocol.scope.keeps(Rule::StartGateChecks);
    }
}

/// A reboot with the disk is the end of the sandbox and a restart of the agent.
fn restarts(protocol: &Protocol, steps: &mut Steps) {
    let scope = &protocol.scope;
    if scope.has(Fault::NodeRestart) || scope.has(Fault::Rollback) {
        steps.add("a new agent starts", |next| next.agent = Agent::default());
    }
    if scope.has(Fault::NodeRestart) {
        steps.add("the machine boots with an empty or older disk", |next| {
            next.agent = Agent::default();
            next.sandbox = None;
            next.has_marker = false;
        });
    }
    if scope.has(Fault::Rollback) {
        steps.add("an agent of 0.3 starts", |next| {
            let waits_for_list = next.has_marker || next.sandbox.is_none();
            next.agent = Agent { is_old: true, has_worker: true, waits_for_list, ..Agent::default() };
        });
    }
}

fn old_agent(protocol: &Protocol, steps: &mut Steps) {
    let scope = &protocol.scope;
    steps.add("0.3 sets the marker", |next| next.has_marker = true);
    let is_node_read =
        steps.from.attempt.is_some_and(|attempt| matches!(attempt.round, Round::Second | Round::Deleting));
    if steps.from.api.is_released || (is_node_read && scope.keeps(Rule::OldAgentMissesRelease)) {
        return;
    }
    steps.add("0.3 reaches a server", |next| {
        next.api.is_annotated |= scope.keeps(Rule::OldAgentAnnotates);
        next.has_marker = false;
        next.agent.waits_for_list = false;
    });
}
