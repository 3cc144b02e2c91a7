//! The agent (`agent/src/fencer`): how it takes up the pod, renews its deadline and writes its declaration.

use crate::machine::deliver;
use crate::protocol::{Protocol, had_passed};
use crate::scope::Rule;
use crate::state::{Agent, Declaration, PodCopy, RelativeFence, State, Steps, Task, Write, write_bit};

pub fn steps(protocol: &Protocol, steps: &mut Steps) {
    let state = steps.from;
    arrivals(protocol, steps);
    match state.agent.task {
        Task::Untracked if state.guarded_fence().is_some() => {
            steps.add("the agent finds a guard", |next| track(&mut next.agent, true));
        }
        Task::Untracked => {}
        Task::Tracked { is_inherited } => steps.add("the agent reads the initial fence", |next| {
            let unguarded = if is_inherited { protocol.unknown_fence() } else { RelativeFence::default() };
            next.agent.task = Task::Running(state.guarded_fence().unwrap_or(unguarded));
        }),
        Task::Running(fence) => {
            for renewed in protocol.extend(state, fence, None).iter() {
                steps.add("the agent renews", |next| next.agent.task = Task::Running(*renewed));
            }
            if state.agent.has_worker {
                reconcile(protocol, fence, steps);
            }
        }
    }
}

/// Like `PodDeadline::direct_worker`. It follows each step, because a later end of the hold would allow nothing more.
pub fn end_hold(protocol: &Protocol, state: &mut State) {
    if state.agent.waits_for_fence && state.fence().is_some_and(|fence| protocol.may_start(fence)) {
        state.agent.waits_for_fence = false;
    }
}

/// A list may have been read before the release, so the pod can be in it at any time.
fn arrivals(protocol: &Protocol, steps: &mut Steps) {
    if !steps.from.agent.has_worker {
        steps.add("the pod is added from a list", |next| add(next, true, true));
        steps.add("the pod is added from the copy", |next| add(next, false, true));
        steps.add("the pod is added from a copy without the request", |next| add(next, false, false));
        return;
    }
    steps.add("the agent gets a list", |next| {
        let agent = &mut next.agent;
        let is_inherited = agent.waits_for_list && protocol.scope.keeps(Rule::ListedPodIsInherited);
        agent.waits_for_fence |= is_inherited;
        track(agent, is_inherited);
        agent.waits_for_list = false;
    });
}

/// Like `Fencer::add`, for an exclusive pod.
fn add(state: &mut State, is_current: bool, may_be_declared: bool) {
    let agent = &mut state.agent;
    let was_running = state.sandbox.is_some();
    let may_lack_marker = is_current || !was_running;
    if state.has_marker || (may_lack_marker && may_be_declared) {
        agent.waits_for_fence = true;
        track(agent, true);
    }
    if may_be_declared {
        track(agent, false);
    }
    // The list can arrive at once, so waiting for it matters only while nothing else holds the pod.
    agent.waits_for_list = !is_current && !was_running && !agent.waits_for_fence;
    agent.has_worker = true;
}

fn track(agent: &mut Agent, is_inherited: bool) {
    if agent.task == Task::Untracked {
        agent.task = Task::Tracked { is_inherited };
    }
}

/// Like `Declarer::reconcile`, but it may want any terms or a withdrawal at any time. A write that it skips is like a lost one.
fn reconcile(protocol: &Protocol, fence: RelativeFence, steps: &mut Steps) {
    let api = steps.from.api;
    steps.add("the agent gives up waiting", |next| next.agent.write = Write::Idle);
    match steps.from.agent.write {
        Write::Idle if !api.is_released => steps.add("the agent reads the pod", |next| {
            next.agent.write = Write::Read(PodCopy { declared: api.declared, is_current: true });
        }),
        Write::Idle | Write::Sent(_) => {}
        Write::Read(pod) => choose(protocol, fence, pod, steps),
        Write::Prepared(pod, _) if had_passed(fence, 0) && protocol.scope.keeps(Rule::DeliveredInTime) => {
            steps.add("the agent withdraws instead", |next| send(next, pod, None));
        }
        Write::Prepared(pod, terms) => steps.add("the agent delivers and writes", |next| {
            if protocol.scope.keeps(Rule::GuardBeforeWrite) {
                deliver(next);
            }
            send(next, pod, Some(terms));
        }),
        Write::Stored(written) => steps.add("the agent confirms", |next| {
            next.agent.task = Task::Running(protocol.confirm(fence, written));
            if written.is_some() { finish(next) } else { next.agent.write = Write::Withdrawn }
        }),
        Write::Withdrawn => {
            steps.add("the agent removes the marker", |next| next.has_marker = false);
            steps.add("the agent ends the withdrawal", finish);
        }
    }
}

fn choose(protocol: &Protocol, fence: RelativeFence, pod: PodCopy, steps: &mut Steps) {
    steps.add("the agent sends a withdrawal", |next| send(next, pod, None));
    if !steps.from.has_marker && protocol.scope.keeps(Rule::MarkerBeforeWrite) {
        return steps.add("the agent sets the marker", |next| next.has_marker = true);
    }
    for terms in protocol.scope.term_ids() {
        for prepared in protocol.extend(steps.from, fence, Some(terms)).iter() {
            steps.add("the agent prepares", |next| {
                next.agent.task = Task::Running(*prepared);
                next.agent.write = Write::Prepared(pod, terms);
            });
        }
    }
}

fn send(state: &mut State, pod: PodCopy, declaration: Declaration) {
    state.agent.write = if pod.is_current { Write::Sent(declaration) } else { Write::Idle };
    if pod.is_current {
        state.api.writes |= write_bit(declaration);
    }
}

fn finish(state: &mut State) {
    state.agent.write = Write::Idle;
}
