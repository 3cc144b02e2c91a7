//! No pod is stopped without need. A pod that is not fenced is never stopped. A fenced one is stopped only if, for 5 s and its
//! toleration, its agent could reach neither the servers nor a majority of its witnesses.

use std::time::Duration;

use fencing::Terms;

use super::{SILENT_GRACE, TOLERANCE, Tick};
use crate::nodes::machine::Stop;
use crate::nodes::plan::{Fault, Fencing, Host, Kind, SERVERS};
use crate::nodes::workload::{app_of, exclusive_identity};
use crate::nodes::world::node_at;
use crate::process::TICK;

/// Time in which an agent gets a promise and passes it to the guard. It asks the servers only after the witnesses have failed.
const RENEWAL: Duration = Duration::from_secs(4);
/// After this time without an acknowledgement, a heartbeat still waits for a packet that an earlier fault has lost.
const HEARTBEAT_GAP: Duration = Duration::from_millis(1200);

/// The sources of promises that an agent could reach in one tick.
struct Reach {
    servers: bool,
    /// By node.
    agents: Vec<bool>,
}

/// By node and tick.
pub struct Fences(Vec<Vec<Reach>>);

impl Fences {
    pub fn new(nodes: usize) -> Fences {
        Fences((0..nodes).map(|_| Vec::new()).collect())
    }

    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        for (node, history) in self.0.iter_mut().enumerate() {
            history.push(reach(tick, node));
            for stop in &tick.machines[node].stops {
                if let Some(objection) = objection(tick, stop, history) {
                    return Err(format!(
                        "no needless stop: n{node} stops {}, but {objection}",
                        stop.pod_name
                    ));
                }
            }
        }
        Ok(())
    }
}

fn reach(tick: &Tick<'_>, node: usize) -> Reach {
    let conditions = tick.world.conditions.lock();
    let runs = conditions.runs_agent(node);
    let are_healthy = conditions.stores_writes() && (0..SERVERS).all(|server| conditions.has_quorum(server));
    let is_acknowledged = tick.now <= tick.world.acknowledged.lock()[node] + HEARTBEAT_GAP;
    let reaches = |other: usize| {
        runs && conditions.runs_agent(other) && conditions.is_near(Host::Node(node), Host::Node(other))
    };
    Reach {
        servers: runs && are_healthy && is_acknowledged && conditions.answers(node),
        agents: (0..tick.machines.len()).map(reaches).collect(),
    }
}

/// Returns the reason for which the pod had to keep running, if there is one.
fn objection(tick: &Tick<'_>, stop: &Stop, history: &[Reach]) -> Option<&'static str> {
    let plan = &tick.world.plan;
    if plan.fencing != Fencing::Declared || exclusive_identity(&stop.pod_name).is_none() {
        return Some("it is not fenced");
    }
    if matches!(plan.faults[..], [Fault { kind: Kind::AgentStopped(_), .. }]) {
        return Some("the only fault is the orderly stop of an agent");
    }
    if stop.terms.is_empty() {
        return Some("it has reached no deadline");
    }
    let lifetime = SILENT_GRACE + plan.toleration(app_of(&stop.pod_name)) - TOLERANCE;
    let recent = &history[history.len().saturating_sub(ticks(lifetime))..];
    recent.windows(ticks(RENEWAL)).find_map(|period| {
        if period.iter().all(|reach| reach.servers) {
            return Some("the servers were reachable");
        }
        stop.terms
            .iter()
            .all(|terms| has_majority(terms, period))
            .then_some("a majority of its witnesses was reachable")
    })
}

fn has_majority(terms: &Terms, period: &[Reach]) -> bool {
    let nodes = terms.witnesses.iter().map(|witness| node_at(witness.address));
    let reachable = nodes.filter(|node| period.iter().all(|reach| reach.agents[*node]));
    reachable.count() * 2 > terms.witnesses.len()
}

fn ticks(time: Duration) -> usize {
    (time.as_millis() / TICK.as_millis()) as usize
}
