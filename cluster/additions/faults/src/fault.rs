//! Faults: their kinds, their place in a schedule, and the record of their injection.

use anyhow::Result;
use serde::{Deserialize, Serialize};

/// Host name in a schedule for the server that leads the store when the fault begins.
pub const LEADER: &str = "leader";

/// Row of a table of faults. `I` is the context that the injection gets.
pub struct Kind<I> {
    pub name: &'static str,
    pub target: Target,
    pub uses: Resource,
    pub length: Length,
    /// Choices for [`Fault::value`]. Without any it is a random number, which selects a pod or a process.
    pub values: &'static [i64],
    /// State of the fault's hosts while it lasts.
    pub causes: &'static [Condition],
    /// Begins the fault, holds it, and undoes it.
    pub inject: fn(&I) -> Result<()>,
}

/// Hosts of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Server,
    Node,
    /// A server or a node.
    Host,
    /// Two different hosts.
    Link,
    AllServers,
    AllNodes,
    AllHosts,
    /// No host, or one that the injection selects.
    Cluster,
}

/// Part of a host that only one fault at a time can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Nothing,
    /// The server or the agent.
    Daemon,
    Disk,
    Clock,
    /// The delay of the router in front of a node.
    Uplink,
    /// Daemon and disk.
    Machine,
    /// The whole cluster: no other fault overlaps this one.
    Everything,
}

impl Resource {
    pub fn conflicts_with(self, other: Resource) -> bool {
        use Resource::{Daemon, Disk, Machine, Nothing};
        matches!((self, other), (Machine, Daemon | Disk) | (Daemon | Disk, Machine))
            || (self == other && self != Nothing)
    }
}

/// Durations that a fault can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// The fault takes no time, or determines its duration itself.
    Instant,
    /// Up to 25 s.
    Short,
    /// Also longer than the grace periods and tolerations of nodes.
    Any,
}

/// State of a host under a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The machine is off.
    Off,
    /// The machine sends or receives no packets.
    Silent,
    /// The same for all nodes together.
    AllSilent,
    Lossy,
    /// The two hosts do not reach each other.
    LinkCut,
    CutFromServers,
    /// The port of the server or the agent is closed.
    PortClosed,
    /// Pod traffic from other nodes does not arrive.
    OverlayCut,
    /// The server or the agent is dead or frozen.
    DaemonAway,
    /// The server or the agent, or its disk, is slow.
    Slow,
    DiskStalled,
    DiskFull,
    /// The disk returns I/O errors.
    DiskFailed,
    /// No node reaches the agent of another, up to the end of the run.
    Firewalled,
    /// The node is behind a masquerading router, during the whole run.
    BehindNat,
    /// Its router has forgotten its connections. New ones work.
    ConnectionsLost,
    DnsAway,
    /// The firewall rules were removed.
    RulesLost,
    /// A proxy of Ingresses and Gateways is dead, frozen or slow.
    ProxyAway,
    /// The pod [`Injected::pod`] was stopped.
    PodStopped,
    /// The shim of [`Injected::pod`] is frozen or slow.
    ShimAway,
    /// All pods of the node may be stopped.
    Drained,
    /// The Node object does not exist.
    NodeDeleted,
    /// The API refuses writes.
    ApiRefuses,
    /// Services do not work.
    ServicesBroken,
    /// Objects go back to their state at the beginning of the fault.
    Restored,
}

/// Entry of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// Seconds from the start of the schedule.
    pub at: u64,
    pub kind: String,
    #[serde(default)]
    pub hosts: Vec<String>,
    /// Duration in seconds.
    #[serde(default)]
    pub seconds: u64,
    #[serde(default)]
    pub value: i64,
}

/// Record of a fault.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Injected {
    pub kind: String,
    pub hosts: Vec<String>,
    pub from: f64,
    pub to: f64,
    /// Pod, parameter or outcome, for people.
    pub detail: String,
    /// UID of the affected pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// Nothing was changed; `detail` has the reason.
    pub skipped: bool,
    #[serde(skip)]
    pub causes: &'static [Condition],
    /// Parts of the fault that have hosts, times and conditions of their own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Injected>,
}

/// Returns each fault, followed by its steps.
pub fn with_steps(faults: &[Injected]) -> impl Iterator<Item = &Injected> {
    faults.iter().flat_map(|fault| std::iter::once(fault).chain(&fault.steps))
}

/// Returns whether a host of a local cluster is a server.
pub fn is_server(host: &str) -> bool {
    host == LEADER || host.strip_prefix("server-").is_some_and(|number| number.parse::<u8>().is_ok())
}
