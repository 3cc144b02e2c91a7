//! The model for stateright: time, promises, properties and the search.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use fencing::sabotage::{self, Sabotage};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::protocol::{Protocol, after, had_passed};
use crate::scope::{Fault, GUARD_LAG_MS, Scope};
use crate::state::{Agent, GRANTORS, Grantor, RelativeFence, Round, SERVERS, State, Step, Steps, Task};
use crate::{agent, machine, servers};

const INVARIANT: &str = "no container of a released pod runs";

/// A sabotage applies to the whole process, so checks take turns.
static TURN: Mutex<()> = Mutex::new(());

pub struct Outcome {
    pub states: usize,
    /// The steps that break the invariant.
    pub counterexample: Option<Vec<&'static str>>,
    /// Situations that the scope should contain, but the search has not reached.
    pub unreached: Vec<&'static str>,
}

/// Visits all states of the scope, unless one breaks the invariant.
pub fn check(scope: Scope, sabotage: Option<Sabotage>) -> Outcome {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    sabotage::choose(sabotage);
    let is_broken = HasDiscoveries::AnyOf(BTreeSet::from([INVARIANT]));
    let checker = Cluster(Protocol::new(scope)).checker().finish_when(is_broken).spawn_bfs().join();
    let mut found = checker.discoveries();
    let names = checker.model().properties().into_iter().map(|property| property.name);
    Outcome {
        states: checker.unique_state_count(),
        unreached: names.filter(|name| *name != INVARIANT && !found.contains_key(name)).collect(),
        counterexample: found
            .remove(INVARIANT)
            .map(|path| path.into_actions().iter().map(|step| step.name).collect()),
    }
}

struct Cluster(Protocol);

impl Model for Cluster {
    type State = State;
    type Action = Step;

    /// The servers have just requested fencing for a pod that the agent knows.
    fn init_states(&self) -> Vec<State> {
        let grantors = [Grantor { promised: self.0.oldest, restarted: None }; GRANTORS];
        let agent =
            Agent { has_worker: true, task: Task::Running(RelativeFence::default()), ..Agent::default() };
        vec![State { grantors, agent, ..State::default() }]
    }

    fn actions(&self, from: &State, all: &mut Vec<Step>) {
        let steps = &mut Steps { from, all };
        steps.add("a tick passes", |next| tick(&self.0, next));
        grants(&self.0, steps);
        machine::steps(&self.0, steps);
        agent::steps(&self.0, steps);
        servers::steps(&self.0, steps);
    }

    fn next_state(&self, _: &State, Step { mut next, .. }: Step) -> Option<State> {
        agent::end_hold(&self.0, &mut next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let scope = &self.0.scope;
        let sometimes = Property::<Self>::sometimes;
        let mut all = vec![
            Property::<Self>::always(INVARIANT, |_, state| !(state.api.is_released && state.is_running())),
            sometimes("the pod is released", |_, state| state.api.is_released),
            sometimes("witnesses alone keep the pod running", |cluster, state| {
                runs_fenced(state) && state.grantors[SERVERS].promised == cluster.0.oldest
            }),
            sometimes("servers alone keep the pod running", |cluster, state| {
                runs_fenced(state)
                    && state.grantors[1..].iter().all(|witness| witness.promised == cluster.0.oldest)
            }),
            sometimes("a write races with the release", |_, state| {
                state.api.writes != 0 && state.attempt.is_some_and(|attempt| attempt.round == Round::Deleting)
            }),
        ];
        if scope.records_kills {
            all.push(sometimes("a killed pod runs again", |_, state| state.was_killed && runs_fenced(state)));
        }
        if scope.terms.len() > 1 {
            all.push(sometimes("several terms bind the pod", |_, state| {
                runs_fenced(state) && state.guarded_fence().is_some_and(|fence| fence.terms.count_ones() > 1)
            }));
        }
        if scope.has(Fault::NodeRestart) {
            all.push(sometimes("the pod outlives its agent", |_, state| {
                runs_fenced(state) && !state.agent.has_worker
            }));
        }
        all
    }
}

fn runs_fenced(state: &State) -> bool {
    state.is_running()
        && state.api.declared.is_some()
        && state.guarded_fence().is_some_and(|fence| !had_passed(fence, 0))
}

fn tick(protocol: &Protocol, state: &mut State) {
    let tick_ms = protocol.scope.clocks.node_ms;
    for grantor in &mut state.grantors {
        grantor.promised = protocol.oldest.min(grantor.promised + 1);
        grantor.restarted = grantor.restarted.map(|age| age + 1).filter(|age| *age < protocol.oldest);
    }
    if let Task::Running(fence) = &mut state.agent.task {
        *fence = after(*fence, tick_ms);
    }
    let Some(sandbox) = &mut state.sandbox else { return };
    sandbox.guard = after(sandbox.guard, tick_ms);
    if had_passed(sandbox.guard, GUARD_LAG_MS) {
        state.was_killed |= sandbox.is_running && protocol.scope.records_kills;
        state.sandbox = None;
    }
}

/// A request for a promise may arrive at any time, also from an agent that has ended.
fn grants(protocol: &Protocol, steps: &mut Steps) {
    steps.add("the servers promise", |next| {
        next.grantors[SERVERS] = Grantor::default();
        servers::outdate(protocol, next, SERVERS);
    });
    for index in 1..=protocol.scope.witnesses() {
        let ledger = protocol.ledger(steps.from.grantors[index]);
        steps.add("a witness promises", |next| {
            next.grantors[index] = Grantor::default();
            if ledger.shows_promise {
                servers::outdate(protocol, next, index);
            }
        });
        if protocol.scope.has(Fault::WitnessRestart) {
            steps.add("a witness restarts", |next| {
                next.grantors[index].restarted = Some(0);
                if ledger.shows_restart {
                    servers::outdate(protocol, next, index);
                }
            });
        }
    }
}
