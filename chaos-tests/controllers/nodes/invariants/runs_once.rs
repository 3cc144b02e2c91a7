//! No pod of the StatefulSet runs twice.
//!
//! The documented exception: the servers cannot notice an agent that dies or hangs while its machine is silent, or just
//! before. Its pods may run twice until it is back.

use std::time::Duration;

use super::Tick;
use crate::nodes::conditions::Conditions;
use crate::nodes::plan::{Host, Kind};
use crate::nodes::workload::MEMBERS;

/// Time in which healthy servers notice that a machine answers without its agent.
const NOTICE: Duration = Duration::from_secs(10);
/// Time in which an agent that is back finds out that it is isolated, or that a pod was deleted.
const RECOVERY: Duration = Duration::from_secs(12);

#[derive(Clone, Default)]
struct Agent {
    /// Its machine has not always answered since it went down.
    was_silent: bool,
    /// Time since which the servers can notice that it is down.
    noticeable_since: Option<Duration>,
    /// The servers must have noticed that it was down, and it has had no contact since then.
    noticed_at: Option<Duration>,
    /// Last time at which it was down and this was not noticed.
    failed_unnoticed: Option<Duration>,
}

pub struct RunsOnce {
    agents: Vec<Agent>,
    /// A pod has run twice because of the exception.
    pub has_excused: bool,
}

impl RunsOnce {
    pub fn new(nodes: usize) -> RunsOnce {
        RunsOnce { agents: vec![Agent::default(); nodes], has_excused: false }
    }

    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        let conditions = tick.world.conditions.lock();
        self.observe(tick, &conditions);
        for member in MEMBERS {
            let containers = tick.machines.iter().enumerate().flat_map(|(node, machine)| {
                machine
                    .containers
                    .values()
                    .filter(|c| c.is_running && c.pod_name == member)
                    .map(move |_| node)
            });
            let nodes: Vec<usize> =
                containers.filter(|node| !conditions.has(Kind::Suspended(*node))).collect();
            let limit = RECOVERY + Duration::from_secs(tick.world.plan.grace_s);
            let is_excused =
                |node: usize| self.agents[node].failed_unnoticed.is_some_and(|at| tick.now <= at + limit);
            if nodes.iter().filter(|node| !is_excused(**node)).count() > 1 {
                return Err(format!("runs once: {member} runs on the nodes {nodes:?}"));
            }
            self.has_excused |= nodes.len() > 1;
        }
        Ok(())
    }

    fn observe(&mut self, tick: &Tick<'_>, conditions: &Conditions) {
        let is_stale = |kind: &Kind| matches!(kind, Kind::StaleCache(Host::Server(_), _));
        let are_servers_healthy = !conditions.0.iter().any(|kind| kind.affects_servers() || is_stale(kind));
        let acknowledged = tick.world.acknowledged.lock();
        let has_heartbeats = acknowledged.iter().any(|at| tick.now < *at + Duration::from_secs(2));
        for (node, agent) in self.agents.iter_mut().enumerate() {
            let is_down = !conditions.runs_agent(node);
            agent.was_silent = is_down && (agent.was_silent || !conditions.answers(node));
            let is_noticeable = is_down && are_servers_healthy && has_heartbeats && !agent.was_silent;
            agent.noticeable_since = is_noticeable.then(|| agent.noticeable_since.unwrap_or(tick.now));
            if agent.noticeable_since.is_some_and(|since| tick.now >= since + NOTICE) {
                (agent.noticed_at, agent.failed_unnoticed) = (Some(tick.now), None);
            }
            agent.noticed_at = agent.noticed_at.filter(|at| acknowledged[node] < *at);
            if is_down && agent.noticed_at.is_none() && !conditions.is_off(node) {
                agent.failed_unnoticed = Some(tick.now);
            }
        }
    }
}
