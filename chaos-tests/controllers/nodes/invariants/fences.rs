//! An agent stops only the pods that must not run twice, and only after their toleration. Time in which other agents confirm an
//! outage of the control plane does not count.

use std::time::Duration;

use agent::pod::spec;

use super::{SILENT_GRACE, TOLERANCE, Tick};
use crate::nodes::conditions::Conditions;
use crate::nodes::plan::{Host, Kind};
use crate::nodes::workload::MEMBERS;

/// Time in which an agent queries its neighbours at least once.
const ROUND: Duration = Duration::from_secs(4);
/// Longest delay of the contact record on disk, from which a restarted agent continues.
const RECORD_DELAY: Duration = Duration::from_secs(6);

#[derive(Clone, Default)]
struct Agent {
    /// Last time at which its process did not exist.
    dead_at: Option<Duration>,
    /// Time since which a neighbour confirms an outage.
    outage_since: Option<Duration>,
    /// Time up to which it must have ruled out isolation.
    ruled_out: Duration,
}

pub struct Fences(Vec<Agent>);

impl Fences {
    pub fn new(nodes: usize) -> Fences {
        Fences(vec![Agent::default(); nodes])
    }

    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        let (now, conditions, acknowledged) =
            (tick.now, tick.world.conditions.lock(), tick.world.acknowledged.lock());
        for (node, agent) in self.0.iter_mut().enumerate() {
            agent.dead_at = (!conditions.has_agent(node)).then_some(now).or(agent.dead_at);
            let is_confirmed = confirms_outage(&conditions, &acknowledged, node, now);
            agent.outage_since = is_confirmed.then(|| agent.outage_since.unwrap_or(now));
            if agent.outage_since.is_some_and(|since| now >= since + ROUND * 2) {
                agent.ruled_out = now - ROUND;
            }
            let since = agent.ruled_out.max(acknowledged[node]);
            let delay = if agent.dead_at >= Some(since) { RECORD_DELAY } else { Duration::ZERO };
            let allowed = SILENT_GRACE + Duration::from_secs(tick.world.plan.toleration_s);
            // A heartbeat may have been acknowledged later in this tick.
            let is_early = now + TOLERANCE + delay < since + allowed && now > acknowledged[node] + TOLERANCE;
            for name in tick.machines[node].fenced.iter().map(|pod| spec::name(pod)) {
                if is_early || !MEMBERS.contains(&name) {
                    return Err(format!(
                        "no early fence: n{node} stops {name}, not {allowed:?} after {since:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether there is an outage, and the node reaches an agent that has lost contact at about the same time.
fn confirms_outage(conditions: &Conditions, acknowledged: &[Duration], node: usize, now: Duration) -> bool {
    let mut others = (0..acknowledged.len()).filter(|other| *other != node);
    conditions.has(Kind::Outage)
        && conditions.runs_agent(node)
        && acknowledged.iter().all(|at| now > *at + SILENT_GRACE + TOLERANCE)
        && others.any(|other| {
            conditions.runs_agent(other)
                && conditions.is_near(Host::Node(node), Host::Node(other))
                && acknowledged[other] + Duration::from_secs(3) >= acknowledged[node]
        })
}
