//! Plans of the first seeds: cases that random plans rarely reach.

use std::time::Duration;

use super::fleet;
use super::plan::Host::{Node, Server};
use super::plan::Kind::{
    Adopted, AgentDead, AgentHangs, AgentStopped, ClockStep, ControllersDead, ControllersFrozen,
    Deregistered, DiskLost, Isolated, IsolatedPair, NoServers, OneWayCut, Orphaned, Outage, PowerOff,
    Rollout, StaleCache, Suspended, WriteStall,
};
use super::plan::{Fault, Fencing, Kind, Plan, SHAPES};

/// Number of nodes, toleration and grace period in seconds, and faults with their first and last second.
type Case = (usize, u64, u64, &'static [(Kind, u64, u64)]);

/// Cases with fenced pods.
const FENCED: &[Case] = &[
    // The shortest time until a replacement.
    (2, 0, 1, &[(Isolated(0), 4, 16)]),
    (2, 6, 6, &[(Isolated(0), 4, 28)]),
    // A fenced pod is not replaced.
    (2, 2, 1, &[(Isolated(0), 4, 16), (Outage, 4, 16)]),
    // The guard stops a pod without its agent.
    (2, 2, 1, &[(AgentDead(0), 4, 20)]),
    (2, 2, 1, &[(Suspended(0), 4, 20)]),
    // An outage, a stall and an orderly stop of the agent stop no pod.
    (3, 0, 1, &[(WriteStall, 4, 24)]),
    (2, 2, 1, &[(AgentStopped(0), 4, 20)]),
    (2, 20, 2, &[(Outage, 4, 34)]),
    // Two machines fail together, so their interchangeable pods stay.
    (3, 2, 1, &[(Isolated(1), 4, 58), (Isolated(0), 5, 58)]),
    // An outage turns into isolation.
    (3, 2, 6, &[(Outage, 4, 20), (Isolated(0), 19, 40)]),
    // The machine answers without its agent, then becomes silent.
    (2, 2, 1, &[(AgentDead(0), 4, 35), (Isolated(0), 18, 35)]),
    // The machine boots without a network, after its pod was replaced.
    (2, 2, 1, &[(PowerOff(0), 4, 18), (Isolated(0), 17, 30)]),
    // The agent restarts during its isolation.
    (2, 20, 1, &[(Isolated(0), 4, 40), (AgentDead(0), 14, 16)]),
    (2, 20, 1, &[(Isolated(0), 4, 40), (AgentDead(0), 8, 12), (ClockStep(Node(0), 3600), 10, 40)]),
    // The leader's clock jumps, or it misses the return of a node, while the toleration of the pod without an owner runs.
    (2, 2, 1, &[(Isolated(0), 4, 62), (ClockStep(Server(0), 3600), 56, 62)]),
    (2, 2, 1, &[(Isolated(0), 4, 58), (StaleCache(Server(0), "nodes"), 57, 74)]),
    // The leader misses the return of a node before the release of a fenced pod.
    (2, 20, 1, &[(Isolated(0), 4, 12), (StaleCache(Server(0), "nodes"), 11, 40)]),
    (2, 2, 1, &[(Isolated(0), 4, 30), (ClockStep(Server(0), -30), 12, 30)]),
    // An agent misses the return of its only peer.
    (2, 2, 1, &[(Isolated(1), 4, 12), (StaleCache(Node(0), "nodes"), 11, 18), (Isolated(0), 17, 35)]),
    // Two nodes reach each other: they have lost contact together, or one long before the other.
    (3, 2, 1, &[(IsolatedPair(0, 1), 4, 70)]),
    (3, 2, 1, &[(Isolated(1), 4, 19), (IsolatedPair(0, 1), 18, 75)]),
    // A node reaches two of its three witnesses, and the servers reach the third.
    (
        4,
        2,
        1,
        &[
            (NoServers(0), 4, 20),
            (NoServers(1), 4, 20),
            (NoServers(2), 4, 20),
            (OneWayCut(Node(0), Node(3)), 4, 20),
        ],
    ),
    // The witness on the side of the pod loses its disk, or its Node.
    (3, 2, 1, &[(IsolatedPair(0, 2), 4, 24), (DiskLost(2), 6, 7)]),
    (
        3,
        2,
        1,
        &[
            (IsolatedPair(0, 2), 4, 26),
            (Deregistered(2), 6, 26),
            (ControllersDead(0), 7, 8),
            (ControllersDead(1), 7, 8),
        ],
    ),
    // A pod without a declaration is adopted during its isolation.
    (2, 2, 1, &[(Orphaned, 4, 5), (Isolated(0), 8, 28), (Adopted, 10, 11)]),
    // An outage does not count against a node, even if the leader is frozen and cannot notice it.
    (2, 2, 1, &[(AgentDead(0), 4, 58), (Outage, 10, 30)]),
    (2, 2, 1, &[(Outage, 4, 60), (ControllersFrozen(0), 4, 60), (ControllersDead(1), 4, 64)]),
];

/// Returns the plans in the order of their seeds.
pub fn plans() -> Vec<Plan> {
    let isolation: Case = (2, 2, 1, &[(Isolated(0), 4, 28)]);
    let mut plans: Vec<Plan> = FENCED.iter().map(plan).collect();
    // Early, because the search for each sabotage ends with the first seed that detects it.
    let eviction: Case = (2, 2, 1, &[(Isolated(0), 4, 74)]);
    plans.insert(
        1,
        Plan { fencing: Fencing::Unrequested, has_volume: true, shape: Some("operator"), ..plan(&eviction) },
    );
    plans.splice(
        2..2,
        [
            // The node returns before its extra replica is ready.
            Plan { startup_s: 7, shape: Some("emptydir"), ..plan(&(2, 2, 1, &[(Isolated(0), 4, 17)])) },
            Plan { shape: Some("recreate"), ..plan(&(2, 2, 1, &[(Isolated(0), 4, 28), (Rollout, 6, 7)])) },
        ],
    );
    plans.extend(SHAPES.map(|shape| Plan { shape: Some(shape), ..plan(&isolation) }));
    plans.extend([
        Plan { has_volume: true, ..plan(&isolation) },
        Plan { fencing: Fencing::PortClosed, ..plan(&isolation) },
        Plan { fencing: Fencing::PortClosed, ..plan(&(3, 2, 1, &[(Outage, 4, 20)])) },
        plan(&(3, 20, 1, &[(Isolated(0), 4, 48)])).with_recurring(AgentHangs(2), Duration::from_secs(6)),
        plan(&(2, 20, 1, &[(AgentDead(0), 4, 78)])).with_recurring(WriteStall, Duration::from_secs(6)),
        // A second node fails, or a rollout and scaling begin, while an extra replica starts.
        fleet::plan(44, &[(Isolated(2), 16)]),
        fleet::plan(24, &[(Kind::FleetRollout, 16), (Kind::FleetScaled(8), 18)]),
    ]);
    plans
}

fn plan(&(nodes, toleration_s, grace_s, faults): &Case) -> Plan {
    let fault = |&(kind, start, end): &(Kind, u64, u64)| Fault {
        kind,
        start: Duration::from_secs(start),
        end: Duration::from_secs(end),
    };
    Plan { toleration_s, grace_s, faults: faults.iter().map(fault).collect(), ..Plan::calm(nodes) }
}
