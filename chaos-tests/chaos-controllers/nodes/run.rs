//! One run: injects the faults of a plan, gives each process its ticks, and checks the invariants until the cluster has converged.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use api::annotations::EXTRA_REPLICA_FOR;
use fake_api::{Author, Change, timeline};
use pki::Pki;
use tokio::sync::watch;

use super::agent::Agent;
use super::conditions::Conditions;
use super::invariants::{Invariants, Tick, progress};
use super::machine::Machine;
use super::plan::{Host, Kind, Plan, SERVERS};
use super::world::World;
use super::{fleet, servers, workload};
use crate::clock;
use crate::isolation::Outcome;
use crate::process::{Process, TICK};

/// Time in which a healed cluster must converge, besides the grace periods of pods. Restarts of containers back off.
const CONVERGENCE: Duration = Duration::from_secs(120);
/// Time for which it must stay converged.
const STABLE: Duration = Duration::from_secs(3);

struct Cluster<'a> {
    world: Arc<World>,
    pki: &'a Pki,
    servers: Vec<Option<Process>>,
    agents: Vec<Option<Agent>>,
    quiescent: watch::Sender<bool>,
    /// Revisions of pods and nodes that the scheduler has seen.
    scheduled: [u64; 2],
    counts: BTreeMap<String, u64>,
}

/// Runs a plan. The result is a checksum of all changes.
pub fn run(seed: u64, plan: Plan, pki: &Pki, wants_timeline: bool) -> Outcome {
    let world = World::new(seed, plan);
    let plan = &world.plan;
    let store = &world.store;
    world.note(plan.to_string());
    workload::create(store, plan);
    // A standby costs time, and has no effect while the leader is healthy.
    let servers = if plan.faults.iter().any(|fault| fault.kind.affects_servers()) { SERVERS } else { 1 };
    let mut cluster = Cluster {
        world: world.clone(),
        pki,
        servers: (0..servers).map(|_| None).collect(),
        agents: (0..plan.nodes).map(|_| None).collect(),
        quiescent: watch::Sender::new(true),
        scheduled: [0; 2],
        counts: BTreeMap::new(),
    };
    let violations = Vec::from_iter(cluster.run().err());
    let mut checksum = DefaultHasher::new();
    let notes = world.notes.lock().clone();
    notes.hash(&mut checksum);
    store.changes_after(0).iter().for_each(|change| (change.at, change.latest().name()).hash(&mut checksum));
    let timeline = if wants_timeline || !violations.is_empty() { timeline(store, notes) } else { Vec::new() };
    let counts = std::mem::take(&mut cluster.counts);
    // The process ends soon.
    std::mem::forget(cluster);
    Outcome { violations, timeline, counts, result: checksum.finish().into() }
}

impl Cluster<'_> {
    fn run(&mut self) -> Result<(), String> {
        let world = self.world.clone();
        let healed_at = world.plan.healed_at();
        let mut invariants = Invariants::new(world.plan.nodes);
        let mut now = Duration::ZERO;
        let mut converged_at = None;
        while converged_at.is_none_or(|at| now < at + STABLE) {
            let revision = world.store.revision();
            clock::set_tick(now);
            self.inject_faults(now);
            self.run_tick();
            let changes = world.store.changes_after(revision);
            let mut machines = world.machines.lock();
            let tick = Tick { now, world: &world, machines: &machines, changes: &changes };
            invariants.check(&tick)?;
            if now >= healed_at {
                let state = progress::check_convergence(&tick);
                converged_at = state.is_ok().then(|| converged_at.unwrap_or(now));
                if now > healed_at + CONVERGENCE + Duration::from_secs(world.plan.grace_s) {
                    state.map_err(|problem| format!("converges: {problem}"))?;
                }
            }
            for change in changes.iter().filter(|change| matches!(change.author, Author::Controllers(_))) {
                let is_member = workload::MEMBERS.contains(&change.latest().name());
                self.count("evicted pods", (change.resource.plural == "pods" && change.is_deletion()).into());
                self.count("extra replicas", is_extra_replica(change).into());
                self.count("released pods", (is_member && change.new.is_none()).into());
            }
            let fenced = machines.iter_mut().map(|machine| machine.stops.drain(..).count() as u64).sum();
            self.count("fenced pods", fenced);
            now += TICK;
        }
        self.count("simulated seconds", now.as_secs());
        Ok(())
    }

    fn count(&mut self, event: &str, times: u64) {
        if times > 0 {
            *self.counts.entry(event.to_owned()).or_default() += times;
        }
    }

    fn inject_faults(&mut self, now: Duration) {
        let world = &self.world;
        let faults = &self.world.plan.faults;
        for fault in faults.iter().filter(|fault| now == fault.start || now == fault.end) {
            world.note(format!("{} {:?}", if now == fault.start { "BEGIN" } else { "END" }, fault.kind));
            workload::act(&world.store, &world.plan, fault.kind, now == fault.start);
            if now == fault.start {
                fleet::act(&world.store, fault.kind);
            }
            *world.conditions.lock() = Conditions(world.plan.active(now));
        }
        let is_quiescent = !faults.iter().any(|fault| {
            fault.kind.affects_servers() && (fault.start..fault.end + Duration::from_secs(2)).contains(&now)
        });
        self.quiescent.send_if_modified(|old| std::mem::replace(old, is_quiescent) != is_quiescent);
    }

    fn run_tick(&mut self) {
        let world = &self.world;
        let conditions = self.world.conditions.lock().clone();
        for (node, agent) in self.agents.iter_mut().enumerate() {
            run_machine(world, node, &conditions);
            run_agent(world, node, &conditions, agent);
        }
        for (server, process) in self.servers.iter_mut().enumerate() {
            if conditions.has(Kind::ControllersDead(server)) {
                *process = None;
            } else if !conditions.has(Kind::ControllersFrozen(server)) {
                let start = || servers::start(world, server, self.pki, self.quiescent.subscribe());
                process
                    .get_or_insert_with(start)
                    .run_tick(conditions.wall_error_s(Host::Server(server)), &mut || ());
            }
        }
        let revisions = ["pods", "nodes"].map(|plural| world.store.revision_of(plural));
        if conditions.stores_writes() && std::mem::replace(&mut self.scheduled, revisions) != revisions {
            workload::operate(&world.store, &world.plan);
            fleet::operate(&world.store, &world.plan);
            workload::schedule(&world.store);
        }
    }
}

fn is_extra_replica(change: &Change) -> bool {
    change.old.is_none() && change.latest().value["metadata"]["annotations"][EXTRA_REPLICA_FOR].is_string()
}

fn run_machine(world: &World, node: usize, conditions: &Conditions) {
    let mut machines = world.machines.lock();
    let machine = &mut machines[node];
    if conditions.has(Kind::DiskLost(node)) {
        *machine = Machine::default();
    }
    if conditions.is_off(node) {
        machine.stay_off();
    } else if !conditions.has(Kind::Suspended(node)) {
        machine.run_tick(&|pod, event| world.note(format!("n{node}: {pod} {event}")));
    }
}

fn run_agent(world: &Arc<World>, node: usize, conditions: &Conditions, agent: &mut Option<Agent>) {
    if !conditions.has_agent(node) {
        world.listeners.lock()[node] = None;
        let is_withdrawing =
            conditions.schedules_agent(node) && agent.as_mut().is_some_and(Agent::run_stopping_tick);
        if !is_withdrawing {
            *agent = None;
        }
    } else if conditions.runs_agent(node) {
        // The next agent does not wait for the end of a withdrawal.
        drop(agent.take_if(|agent| agent.is_stopping()));
        agent.get_or_insert_with(|| Agent::start(world, node)).run_tick();
    }
}
