//! One run of a scenario, with at most one fault, and its comparison with the undisturbed run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::json::get;
use controllers::{Environment, NodeMonitoring};
use fake_api::{Author, Store, timeline};
use pki::Pki;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::fault::{self, Fault, Kind, PAUSE};
use super::injector::Injector;
use super::nodes::Nodes;
use super::scenario::{Rule, Scenario};
use super::state;
use crate::clock;
use crate::isolation::{Batch, Outcome};
use crate::process::{Process, TICK};
use crate::server::{self, ServerConfig};
use crate::store::simulated_store;

/// Time limit of a step, and of the way to the end state.
const TIMEOUT: Duration = Duration::from_secs(400);
/// Time without a write after which the end state is reached. It is longer than the longest backoff of a retry.
const QUIET: Duration = Duration::from_secs(35);
/// Number of differences of the end state that are shown.
const SHOWN: usize = 8;

/// Findings of the undisturbed run.
#[derive(Serialize, Deserialize)]
pub struct Reference {
    pub faults: Vec<Fault>,
    state: Vec<String>,
    /// Numbers of objects that the controllers have created and deleted, by `VERB PLURAL`.
    effects: BTreeMap<String, usize>,
}

struct Cluster<'a> {
    scenario: &'a Scenario,
    fault: Option<&'a Fault>,
    pki: Pki,
    store: Arc<Store>,
    nodes: Nodes,
    controllers: Option<(Process, Arc<Injector>)>,
    /// Time of the next start of the controllers, if they were killed.
    restart_at: Option<Duration>,
    /// Time of the last write or start of the controllers.
    active_at: Duration,
    /// Revision up to which the rules are checked.
    checked: u64,
    notes: Vec<(Duration, String)>,
}

/// Runs a scenario with a fault, or without one: then the result is its [`Reference`].
pub fn run(
    batch: &Batch<'_>,
    scenario: &Scenario,
    disturbed: Option<(&Fault, &Reference)>,
    wants_timeline: bool,
) -> Outcome {
    // A rotation changes the files of the keys.
    let own_keys =
        || Pki::create(&batch.dir.join(std::process::id().to_string())).expect("keys of a cluster");
    let rotates = scenario.controllers.iter().any(|name| name == "certificate-authorities");
    let mut cluster = Cluster {
        scenario,
        fault: disturbed.map(|(fault, _)| fault),
        pki: if rotates { own_keys() } else { batch.pki.clone() },
        store: simulated_store(300),
        nodes: Nodes::default(),
        controllers: None,
        restart_at: None,
        active_at: Duration::ZERO,
        checked: 0,
        notes: Vec::new(),
    };
    let ended = cluster.run();
    let store = cluster.store.clone();
    let notes = std::mem::take(&mut cluster.notes);
    // The process ends soon.
    std::mem::forget(cluster);
    let faults = if disturbed.is_none() { fault::enumerate(&store.changes_after(0)) } else { Vec::new() };
    let found = Reference { faults, state: state::lines(&store, &scenario.ignore), effects: effects(&store) };
    let compared =
        || disturbed.map_or(Ok(()), |(fault, expected)| compare(scenario, fault, expected, &found));
    let violations = Vec::from_iter(ended.and_then(|()| compared()).err());
    let timeline =
        if wants_timeline || !violations.is_empty() { timeline(&store, notes) } else { Vec::new() };
    let result =
        if disturbed.is_none() { api::json::to_value(found).expect("JSON") } else { Default::default() };
    Outcome { violations, timeline, result, ..Outcome::default() }
}

impl Cluster<'_> {
    fn run(&mut self) -> Result<(), String> {
        self.run_tick()?;
        for (number, step) in self.scenario.steps.iter().enumerate() {
            let began = clock::now();
            while let Err(problem) = step.execute(&self.store) {
                if clock::now() > began + TIMEOUT {
                    return Err(format!("step {} is possible: {problem}", number + 1));
                }
                self.run_tick()?;
            }
            while clock::now() < began + Duration::from_secs(step.wait.unwrap_or(0)) {
                self.run_tick()?;
            }
            self.check_rules()?;
        }
        self.settle()?;
        if self.fault.is_some_and(|fault| fault.kind == Kind::StaleRestart) {
            self.kill(Duration::ZERO);
            self.settle()?;
        }
        Ok(())
    }

    /// Runs until nothing has been written for [`QUIET`].
    fn settle(&mut self) -> Result<(), String> {
        let began = clock::now();
        while clock::now() < self.active_at.max(began) + QUIET {
            if clock::now() > began + TIMEOUT {
                return Err("comes to rest: the writes do not end".to_owned());
            }
            self.run_tick()?;
        }
        Ok(())
    }

    fn run_tick(&mut self) -> Result<(), String> {
        let now = clock::now();
        self.nodes.run_tick(&self.store);
        if self.controllers.is_none() && self.restart_at.is_none_or(|at| now >= at) {
            self.start();
        }
        if let Some((process, injector)) = &self.controllers {
            process.run_tick(0, &mut || ());
            if injector.has_crashed() {
                self.kill(if self.fault.is_some_and(|fault| fault.kind == Kind::Downtime) {
                    PAUSE
                } else {
                    Duration::ZERO
                });
            }
        }
        clock::set_tick(now + TICK);
        self.check_rules()
    }

    fn start(&mut self) {
        let injector = Injector::new(self.store.clone(), self.fault.cloned(), self.restart_at.is_some());
        let environment = Environment {
            only: Some(self.scenario.controllers.clone()),
            machine_answers: Arc::new(|_| Box::pin(std::future::ready(true))),
            promise_clock: Arc::new(clock::now),
        };
        // A process with the identity of the last holder acquires the Lease at once.
        let identity = "s0_0".to_owned();
        let quiescent = watch::channel(true).1;
        let config = ServerConfig {
            identity,
            environment,
            pki: self.pki.clone(),
            quiescent,
            heartbeats: None,
            node_monitoring: NodeMonitoring::default(),
        };
        self.controllers = Some((server::start(&self.store, injector.clone(), config), injector));
        self.active_at = clock::now();
        self.notes.push((clock::now(), "START".to_owned()));
    }

    fn kill(&mut self, downtime: Duration) {
        self.notes.push((clock::now() + TICK / 2, "CRASH".to_owned()));
        (self.controllers, self.restart_at) = (None, Some(clock::now() + downtime));
    }

    /// Checks the state after each new change.
    fn check_rules(&mut self) -> Result<(), String> {
        for change in self.store.changes_after(self.checked) {
            self.checked = change.revision;
            if change.resource.plural != "leases" {
                self.active_at = change.at;
            }
            if self.fault.is_some_and(|fault| fault.revision == change.revision) {
                self.notes.push((
                    change.at,
                    format!("FAULT at {}/{}", change.resource.plural, change.latest().name()),
                ));
            }
            for rule in self.scenario.always.iter().filter(|rule| rule.of == change.resource.plural) {
                check_rule(rule, &self.store, change.revision)
                    .map_err(|problem| format!("always: {problem}"))?;
            }
        }
        Ok(())
    }
}

fn check_rule(rule: &Rule, store: &Store, revision: u64) -> Result<(), String> {
    let objects = store.list_at(&rule.of, revision);
    let values = |path: &Option<String>| -> Vec<String> {
        let all = objects.iter().filter_map(|object| Some(get(&object.value, path.as_deref()?)));
        all.filter(|value| !value.is_null()).map(ToString::to_string).collect()
    };
    let unique = values(&rule.unique);
    let uniform = values(&rule.uniform);
    match () {
        () if rule.most.is_some_and(|most| objects.len() > most) => {
            Err(format!("{} {}", objects.len(), rule.of))
        }
        () if BTreeSet::from_iter(&unique).len() < unique.len() => {
            Err(format!("{} share {unique:?}", rule.of))
        }
        () if BTreeSet::from_iter(&uniform).len() > 1 => Err(format!("{} differ in {uniform:?}", rule.of)),
        () => Ok(()),
    }
}

fn effects(store: &Store) -> BTreeMap<String, usize> {
    let mut effects = BTreeMap::new();
    for change in
        store.changes_after(0).iter().filter(|change| matches!(change.author, Author::Controllers(_)))
    {
        if change.old.is_none() || change.is_deletion() {
            let verb = if change.old.is_none() { "create" } else { "delete" };
            *effects.entry(format!("{verb} {}", change.resource.plural)).or_default() += 1;
        }
    }
    effects
}

fn compare(
    scenario: &Scenario,
    fault: &Fault,
    expected: &Reference,
    found: &Reference,
) -> Result<(), String> {
    let mut differences = state::differences(&expected.state, &found.state);
    if !differences.is_empty() {
        differences.truncate(SHOWN);
        return Err(format!("same end state:\n    {}", differences.join("\n    ")));
    }
    for (effect, times) in &found.effects {
        let is_of = |plural: &String| effect.split(' ').nth(1) == Some(plural);
        // A client cannot tell whether an object with a generated name was created, until its event arrives.
        let may_repeat =
            scenario.repeats.iter().any(is_of) || fault.kind == Kind::LostResponse && is_of(&fault.plural);
        let allowed = expected.effects.get(effect).copied().unwrap_or_default();
        if *times > allowed && !may_repeat {
            return Err(format!(
                "no additional effects: the controllers {effect} {times} times, not {allowed}"
            ));
        }
    }
    Ok(())
}
