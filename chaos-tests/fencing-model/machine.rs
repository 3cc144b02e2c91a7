//! The pod's machine: its sandbox (`runtime/src/handle/guards.rs`, `shim/guard.rs`) and its restarts.

use crate::protocol::{Protocol, had_passed};
use crate::scope::{Fault, Rule};
use crate::state::{Agent, RelativeFence, Sandbox, State, Steps};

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
    if protocol.scope.has(Fault::NodeRestart) {
        steps.add("a new agent starts", |next| next.agent = Agent::default());
        steps.add("the machine boots with an empty or older disk", |next| {
            next.agent = Agent::default();
            next.sandbox = None;
            next.has_marker = false;
        });
    }
}
