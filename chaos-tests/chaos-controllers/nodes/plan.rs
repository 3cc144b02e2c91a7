//! Cluster, workload and faults of one run.

use std::fmt;
use std::time::Duration;

pub const SERVERS: usize = 2;
/// Time by which the workload runs.
pub const FIRST_FAULT: Duration = Duration::from_secs(3);
/// Interval of a fault that recurs.
const RECURRENCE: Duration = Duration::from_secs(20);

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
    /// No packet between two nodes arrives.
    ClosedPort,
    /// The agent gets SIGTERM, and starts again at the end.
    AgentStopped(usize),
    AgentDead(usize),
    AgentHangs(usize),
    /// The machine is off, and boots at the end.
    PowerOff(usize),
    /// The machine is off, and boots with an empty disk.
    DiskLost(usize),
    /// The markers of fenced pods cannot be written.
    DiskFull(usize),
    /// The machine and its containers are suspended.
    Suspended(usize),
    /// The machine is off, and an administrator gives its Node the taint `out-of-service`.
    OutOfService(usize),
    /// The machine is off, and an administrator deletes its Node.
    NodeDeleted(usize),
    /// An administrator deletes the Node while its agent runs, unless it has a pod that must not run twice.
    Deregistered(usize),
    /// The controllers of this server are killed, and restart at the end.
    ControllersDead(usize),
    ControllersFrozen(usize),
    /// This server has no contact with the quorum.
    NoQuorum(usize),
    /// No server has a quorum.
    Outage,
    /// Writes wait for the disks of the servers. Reads, and heartbeats that are not stored, succeed.
    WriteStall,
    /// The watches of a host for this resource deliver nothing.
    StaleCache(Host, &'static str),
    /// The wall clock of a host is wrong by this many seconds.
    ClockStep(Host, i64),
    /// A user deletes the pod of the StatefulSet with this ordinal.
    PodDeleted(usize),
    /// A user deletes the StatefulSet without its pods. They lose their owner at the end.
    Orphaned,
    /// A user creates the StatefulSet again.
    Adopted,
    /// A user changes the template of the Deployment `recreate`.
    Rollout,
    /// A user changes the template of the Deployment `fleet`.
    FleetRollout,
    /// A user raises its replicas to this number.
    FleetScaled(usize),
}

impl Kind {
    /// Returns the node whose machine is off.
    pub fn powers_off(self) -> Option<usize> {
        match self {
            Kind::PowerOff(node)
            | Kind::DiskLost(node)
            | Kind::OutOfService(node)
            | Kind::NodeDeleted(node) => Some(node),
            _ => None,
        }
    }

    /// Returns whether the fault is one of the control plane.
    pub fn affects_servers(self) -> bool {
        use Kind::{ControllersDead, ControllersFrozen, NoQuorum, Outage, WriteStall};
        matches!(self, ControllersDead(_) | ControllersFrozen(_) | NoQuorum(_) | Outage | WriteStall)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub kind: Kind,
    pub start: Duration,
    pub end: Duration,
}

/// State of the pods that must not run twice, while there is no fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fencing {
    Declared,
    Unrequested,
    /// They ask for fencing, but [`Kind::ClosedPort`] lasts for the whole run.
    PortClosed,
}

/// Applications for which no extra replica is harmless. All but the last are Deployments with one replica.
pub const SHAPES: [&str; 6] = ["pinned", "hostpath", "emptydir", "recreate", "shared", "operator"];

/// Application with several interchangeable pods on each node.
pub const FLEET: &str = "fleet";

/// A plan to run.
#[derive(Clone)]
pub struct Trial {
    pub name: String,
    /// Arguments of the command that runs only this plan.
    pub arguments: String,
    pub seed: u64,
    pub plan: Plan,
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
    /// There is a ReplicaSet whose pod has a ReadWriteOnce volume.
    pub has_volume: bool,
    /// There is the Deployment [`FLEET`].
    pub has_fleet: bool,
    /// One of [`SHAPES`].
    pub shape: Option<&'static str>,
    /// Time from the start of a container of `web` or [`FLEET`] until it is ready, in seconds.
    pub startup_s: u64,
    pub fencing: Fencing,
    /// Faults of this kind are small, and must not prevent progress.
    pub recurring: Option<Kind>,
    pub faults: Vec<Fault>,
}

impl Plan {
    /// Returns a plan without faults.
    pub fn calm(nodes: usize) -> Plan {
        Plan {
            nodes,
            default_toleration_s: 15,
            toleration_s: 2,
            grace_s: 1,
            policy: "Parallel",
            has_bare_pod: true,
            has_volume: false,
            has_fleet: false,
            shape: None,
            startup_s: 0,
            fencing: Fencing::Declared,
            recurring: None,
            faults: Vec::new(),
        }
    }

    /// Adds a fault that is just long enough to be noticed. It recurs from `start` until the other faults have ended.
    pub fn with_recurring(mut self, kind: Kind, mut start: Duration) -> Plan {
        let length = Duration::from_millis(if kind == Kind::WriteStall { 2800 } else { 6000 });
        let healed_at = self.healed_at();
        while start < healed_at {
            self.faults.push(Fault { kind, start, end: start + length });
            start += RECURRENCE;
        }
        Plan { recurring: Some(kind), ..self }
    }

    /// Returns the time for which the pods of an application tolerate an unreachable node.
    pub fn toleration(&self, app: &str) -> Duration {
        Duration::from_secs(if app == "db" { self.toleration_s } else { self.default_toleration_s })
    }

    /// Returns the faults that are active at `now`.
    pub fn active(&self, now: Duration) -> Vec<Kind> {
        let active = self.faults.iter().filter(|fault| (fault.start..fault.end).contains(&now));
        let lasting = (self.fencing == Fencing::PortClosed).then_some(Kind::ClosedPort);
        active.map(|fault| fault.kind).chain(lasting).collect()
    }

    /// Returns the time at which the last fault ends.
    pub fn healed_at(&self) -> Duration {
        self.faults.iter().map(|fault| fault.end).max().unwrap_or(FIRST_FAULT)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { nodes, default_toleration_s, toleration_s, grace_s, policy, fencing, .. } = self;
        write!(f, "{nodes} nodes; {policy} StatefulSet with a toleration of {toleration_s} s, ")?;
        write!(
            f,
            "other pods with {default_toleration_s} s; grace period {grace_s} s; fencing: {fencing:?}; "
        )?;
        write!(f, "web is ready after {} s; shape: {}", self.startup_s, self.shape.unwrap_or("none"))
    }
}
