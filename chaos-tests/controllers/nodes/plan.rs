//! Cluster, workload and faults of one seed.

use std::fmt;
use std::time::Duration;

use crate::process::TICK;
use crate::rng::SimRng;

pub const SERVERS: usize = 2;
/// Time by which the workload runs.
const FIRST_FAULT: Duration = Duration::from_secs(3);
/// Caches of the controllers that may be stale.
const CACHES: [&str; 5] = ["leases", "nodes", "pods", "statefulsets", "replicasets"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    Server(usize),
    Node(usize),
}

/// Kind of a fault. Numbers are those of nodes, unless they are called servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Isolated(usize),
    /// Both nodes reach only each other.
    IsolatedPair(usize, usize),
    /// The node reaches other nodes, but no server.
    NoServers(usize),
    /// No packet of the node arrives.
    Mute(usize),
    /// No packet arrives at the node.
    Deaf(usize),
    /// No packet from the first host arrives at the second.
    OneWayCut(Host, Host),
    /// Packets from and to the node take this many milliseconds.
    Delay(usize, u64),
    AgentDead(usize),
    AgentHangs(usize),
    /// The machine is off, and boots at the end.
    PowerOff(usize),
    /// The machine and its containers are suspended.
    Suspended(usize),
    /// The machine is off, and an administrator gives its Node the taint `out-of-service`.
    OutOfService(usize),
    /// The machine is off, and an administrator deletes its Node.
    NodeDeleted(usize),
    /// The controllers of this server are killed, and restart at the end.
    ControllersDead(usize),
    ControllersFrozen(usize),
    /// This server has no contact with the quorum.
    NoQuorum(usize),
    /// No server has a quorum.
    Outage,
    /// The watches of a host for this resource deliver nothing.
    StaleCache(Host, &'static str),
    /// The wall clock of a host is wrong by this many seconds.
    ClockStep(Host, i64),
    /// A user deletes the pod of the StatefulSet with this ordinal.
    PodDeleted(usize),
}

impl Kind {
    /// Returns the node whose machine is off.
    pub fn powers_off(self) -> Option<usize> {
        match self {
            Kind::PowerOff(node) | Kind::OutOfService(node) | Kind::NodeDeleted(node) => Some(node),
            _ => None,
        }
    }

    /// Returns whether the fault is one of the control plane.
    pub fn affects_servers(self) -> bool {
        use Kind::{ControllersDead, ControllersFrozen, NoQuorum, Outage};
        matches!(self, ControllersDead(_) | ControllersFrozen(_) | NoQuorum(_) | Outage)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub kind: Kind,
    pub start: Duration,
    pub end: Duration,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub nodes: usize,
    /// Toleration of pods that set none, in seconds.
    pub default_toleration_s: u64,
    /// Toleration of the pods of the StatefulSet, in seconds.
    pub toleration_s: u64,
    /// Termination grace period of all pods, in seconds.
    pub grace_s: u64,
    /// Pod management policy of the StatefulSet.
    pub policy: &'static str,
    /// There is a pod without an owner.
    pub has_bare_pod: bool,
    pub faults: Vec<Fault>,
}

/// Number of nodes, toleration and grace period in seconds, and faults with their first and last second.
type Case = (usize, u64, u64, &'static [(Kind, u64, u64)]);

/// Plans of the first seeds: cases that random plans rarely reach.
const CASES: &[Case] = {
    use Host::{Node, Server};
    use Kind::{AgentDead, ClockStep, Isolated, IsolatedPair, Outage, PowerOff, StaleCache};
    &[
        // The shortest time until a replacement.
        (2, 0, 1, &[(Isolated(0), 4, 16)]),
        (2, 6, 6, &[(Isolated(0), 4, 28)]),
        // A fenced pod is not replaced.
        (2, 2, 1, &[(Isolated(0), 4, 16), (Outage, 4, 16)]),
        (2, 2, 1, &[(AgentDead(0), 4, 14)]),
        (2, 20, 2, &[(Outage, 4, 34)]),
        // An outage turns into isolation.
        (3, 2, 6, &[(Outage, 4, 20), (Isolated(0), 19, 40)]),
        // The machine answers without its agent, then becomes silent.
        (2, 2, 1, &[(AgentDead(0), 4, 35), (Isolated(0), 18, 35)]),
        // The machine boots without a network, after its pod was replaced.
        (2, 2, 1, &[(PowerOff(0), 4, 18), (Isolated(0), 17, 30)]),
        // The agent restarts during its isolation.
        (2, 20, 1, &[(Isolated(0), 4, 40), (AgentDead(0), 14, 16)]),
        (2, 20, 1, &[(Isolated(0), 4, 40), (AgentDead(0), 8, 12), (ClockStep(Node(0), 3600), 10, 40)]),
        // The leader misses the return of a node.
        (2, 20, 1, &[(Isolated(0), 4, 12), (StaleCache(Server(0), "nodes"), 11, 40)]),
        (2, 2, 1, &[(Isolated(0), 4, 30), (ClockStep(Server(0), -30), 12, 30)]),
        // An agent misses the return of its only peer.
        (2, 2, 1, &[(Isolated(1), 4, 12), (StaleCache(Node(0), "nodes"), 11, 18), (Isolated(0), 17, 35)]),
        // Two nodes reach each other: they have lost contact together, or one long before the other.
        (3, 2, 1, &[(IsolatedPair(0, 1), 4, 70)]),
        (3, 2, 1, &[(Isolated(1), 4, 19), (IsolatedPair(0, 1), 18, 75)]),
    ]
};

impl Plan {
    /// Returns the plan of a seed.
    pub fn new(seed: u64) -> Plan {
        let Some(&(nodes, toleration_s, grace_s, faults)) = CASES.get(seed.wrapping_sub(1) as usize) else {
            return Plan::random(seed);
        };
        let fault = |&(kind, start, end): &(Kind, u64, u64)| Fault {
            kind,
            start: Duration::from_secs(start),
            end: Duration::from_secs(end),
        };
        let faults = faults.iter().map(fault).collect();
        Plan {
            nodes,
            default_toleration_s: 15,
            toleration_s,
            grace_s,
            policy: "Parallel",
            has_bare_pod: true,
            faults,
        }
    }

    /// Returns a random plan. Most plans silence node 0 for about as long as a replacement takes. Further faults tend to
    /// affect the same node, and to begin or end together with another fault.
    fn random(seed: u64) -> Plan {
        let rng = &mut SimRng::new(seed, "plan");
        let has_defaults = rng.per_mille(5);
        let mut plan = Plan {
            nodes: pick(rng, &[2, 2, 3, 3, 3, 4]),
            default_toleration_s: if has_defaults { 300 } else { 15 },
            toleration_s: if has_defaults { 300 } else { pick(rng, &[0, 0, 2, 2, 6, 20]) },
            grace_s: if has_defaults { 30 } else { pick(rng, &[1, 2, 6]) },
            policy: pick(rng, &["Parallel", "Parallel", "OrderedReady"]),
            has_bare_pod: rng.per_mille(200),
            faults: Vec::new(),
        };
        let further = pick(rng, &[0, 1, 1, 1, 2, 2, 3]);
        let start = FIRST_FAULT + seconds(rng, 0, if further == 0 { 1 } else { 15 });
        let first = if rng.per_mille(750) {
            let kind = pick(rng, &[Kind::Isolated(0), Kind::Isolated(0), Kind::Mute(0), Kind::Deaf(0)]);
            let kind = if rng.per_mille(250) {
                pick(rng, &[Kind::PowerOff(0), Kind::IsolatedPair(0, 1)])
            } else {
                kind
            };
            let replacement = plan.toleration_s + plan.grace_s + 8;
            let duration = match rng.below(20) {
                0 => seconds(rng, replacement + 45, replacement + 55),
                1..=5 => seconds(rng, 3, replacement),
                _ => seconds(rng, replacement, replacement + 12),
            };
            Fault { kind, start, end: start + duration }
        } else {
            Fault { kind: plan.random_kind(rng), start, end: start + random_duration(rng) }
        };
        plan.faults.push(first);
        for _ in 0..further {
            let fault = plan.further_fault(rng);
            plan.faults.push(fault);
        }
        plan
    }

    /// Returns the time at which the last fault ends.
    pub fn healed_at(&self) -> Duration {
        self.faults.iter().map(|fault| fault.end).max().unwrap_or(FIRST_FAULT)
    }

    fn further_fault(&self, rng: &mut SimRng) -> Fault {
        let other = pick(rng, &self.faults);
        let kind = self.random_kind(rng);
        let duration = random_duration(rng);
        let jitter = seconds(rng, 0, 4);
        let near = |time: Duration| (time + jitter).saturating_sub(Duration::from_secs(2));
        let start = match rng.below(6) {
            0 => near(other.start),
            1 => near(other.end),
            2 | 3 => near(other.start).saturating_sub(duration),
            _ => other.start + seconds(rng, 0, (other.end - other.start).as_secs()),
        };
        let end = if rng.per_mille(200) { other.end.max(start + duration) } else { start + duration };
        let start = start.max(FIRST_FAULT);
        Fault { kind, start, end: end.max(start + TICK) }
    }

    fn random_kind(&self, rng: &mut SimRng) -> Kind {
        let nodes = self.nodes as u64;
        let node = if rng.per_mille(400) { 0 } else { rng.below(nodes) as usize };
        let other = (node + rng.between(1, nodes - 1) as usize) % self.nodes;
        let server = usize::from(rng.per_mille(250));
        let this = Host::Node(node);
        let that = pick(rng, &[Host::Server(server), Host::Node(other)]);
        match rng.below(28) {
            0..=2 => Kind::Isolated(node),
            3 => Kind::IsolatedPair(node, other),
            4 => Kind::NoServers(node),
            5 => pick(rng, &[Kind::Mute(node), Kind::Deaf(node)]),
            6 => pick(rng, &[Kind::OneWayCut(this, that), Kind::OneWayCut(that, this)]),
            7 => Kind::Delay(node, rng.between(50, 900)),
            8..=11 => Kind::AgentDead(node),
            12 => Kind::AgentHangs(node),
            13 => Kind::PowerOff(node),
            14 => Kind::Suspended(node),
            15 => pick(rng, &[Kind::OutOfService(node), Kind::NodeDeleted(node)]),
            16 => Kind::ControllersDead(server),
            17 => pick(rng, &[Kind::ControllersFrozen(server), Kind::NoQuorum(server)]),
            18..=20 => Kind::Outage,
            21 | 22 => Kind::StaleCache(Host::Server(server), pick(rng, &CACHES)),
            23 => Kind::StaleCache(this, pick(rng, &["nodes", "pods"])),
            24..=26 => {
                Kind::ClockStep(pick(rng, &[this, Host::Server(server)]), pick(rng, &[-3600, -30, 30, 3600]))
            }
            _ => Kind::PodDeleted(node % 2),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { nodes, default_toleration_s, toleration_s, grace_s, policy, .. } = self;
        write!(f, "{nodes} nodes; {policy} StatefulSet with a toleration of {toleration_s} s, ")?;
        write!(f, "other pods with {default_toleration_s} s; grace period {grace_s} s")
    }
}

fn pick<T: Clone>(rng: &mut SimRng, items: &[T]) -> T {
    rng.choose(items).expect("at least one item")
}

/// Returns a random multiple of [`TICK`] within these limits in seconds.
fn seconds(rng: &mut SimRng, shortest: u64, longest: u64) -> Duration {
    let per_second = Duration::from_secs(1).div_duration_f64(TICK).round() as u64;
    TICK * rng.between(shortest * per_second, longest * per_second) as u32
}

fn random_duration(rng: &mut SimRng) -> Duration {
    match rng.below(20) {
        0 => seconds(rng, 50, 75),
        1..=8 => seconds(rng, 1, 6),
        _ => seconds(rng, 6, 22),
    }
}
