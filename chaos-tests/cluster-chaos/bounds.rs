//! The times in which the injected faults may disturb the cluster, by docs/operate/failures.md. Pure.
//!
//! Overlapping faults need no cases of their own: a reaction that takes some seconds is due when these have passed without a
//! disturbance of the parts that it needs.

use faults::fault::Condition::{self, *};
use faults::fault::{Injected, is_server};
use faults::schedule::Hosts;

use crate::times::Times;

/// Seconds in which a daemon starts or reconnects after its fault, on a busy machine.
pub const RECOVERY: f64 = 6.0;
/// Seconds by which a fault may precede its record, and a heartbeat the fault.
pub const TOLERANCE: f64 = 1.5;
/// Seconds in which servers elect another leader and clients change to it.
const FAILOVER: f64 = 3.0;
/// Seconds after which a stalled node is not Ready, and for which it still counts as stalled afterwards.
const STALL_LIMIT: f64 = 160.0;
const STALL_RECOVERY: f64 = 10.0;
/// Seconds in which a node has new connections to all servers, after its router has forgotten the old ones.
pub const RECONNECTION: f64 = 15.0;
/// Seconds for which a node may still count as tunneled when the servers reach it again.
const STILL_TUNNELED: f64 = 65.0;

/// Conditions in which a server may not count for the quorum.
pub const IMPAIRED_SERVER: &[Condition] =
    &[Off, Silent, Lossy, LinkCut, PortClosed, DaemonAway, Slow, DiskStalled, DiskFull, DiskFailed];

/// The faults of a run.
pub struct Bounds<'a> {
    pub faults: &'a [Injected],
    pub hosts: &'a Hosts,
}

pub fn has(fault: &Injected, conditions: &[Condition]) -> bool {
    fault.causes.iter().any(|condition| conditions.contains(condition))
}

impl Bounds<'_> {
    /// Returns the times of the faults that match.
    pub fn when(&self, matches: impl Fn(&Injected) -> bool) -> Times {
        self.faults.iter().filter(|fault| matches(fault)).map(|fault| (fault.from, fault.to)).collect()
    }

    /// Returns the times in which a host has one of the conditions.
    pub fn during(&self, host: &str, conditions: &[Condition]) -> Times {
        self.when(|fault| has(fault, conditions) && fault.hosts.iter().any(|other| other == host))
    }

    /// The same for any host.
    pub fn anywhere(&self, conditions: &[Condition]) -> Times {
        self.when(|fault| has(fault, conditions))
    }

    /// Returns the union of `times` of all nodes but one.
    pub fn other_nodes(&self, node: &str, times: impl Fn(&str) -> Times) -> Times {
        self.hosts.nodes.iter().filter(|other| *other != node).map(|other| times(other)).collect()
    }

    /// Returns the times in which no node reaches the agent of another.
    fn firewalled(&self) -> Times {
        self.anywhere(&[Firewalled]).longer(f64::MAX / 2.0)
    }

    /// Returns the node behind NAT.
    pub fn site(&self) -> Option<&str> {
        self.faults.iter().find(|fault| has(fault, &[BehindNat])).map(|fault| fault.hosts[0].as_str())
    }

    /// Returns the times in which the servers may reach a node only through its tunnel, so that it gets the times of Kubernetes.
    pub fn tunneled(&self, node: &str) -> Times {
        match self.site() == Some(node) {
            true => !Times::default(),
            false => self.during(node, &[PortClosed, CutFromServers]).longer(STILL_TUNNELED),
        }
    }

    /// Returns whether healthy nodes declare the pods of an application as fenced.
    pub fn is_fenced(&self, app: &str) -> bool {
        let has_witnesses = !self.faults.iter().any(|fault| has(fault, &[Firewalled]));
        app == "fast" && has_witnesses
    }

    /// Returns the times in which a node may be not Ready because of its disk.
    pub fn stalled_too_long(&self, node: &str) -> Times {
        self.during(node, &[DiskStalled, DiskFailed]).longer(STALL_RECOVERY).after(STALL_LIMIT - TOLERANCE)
    }

    /// Returns the times in which a node's agent may not run. It cannot start without its disk.
    fn agent_down(&self, node: &str) -> Times {
        let no_disk = self.during(node, &[DiskStalled, DiskFailed]);
        self.during(node, &[Off, DaemonAway]).until_quiet(&no_disk, RECOVERY)
    }

    /// Returns the faults of servers, each with these servers and its time until they have recovered.
    fn server_faults(&self) -> Vec<(&Injected, Vec<&String>, Times)> {
        let impair = self.faults.iter().filter(|fault| has(fault, IMPAIRED_SERVER));
        let all = impair.map(|fault| {
            let servers: Vec<&String> = fault.hosts.iter().filter(|host| is_server(host)).collect();
            (fault, servers, Times::between(fault.from, fault.to + RECOVERY))
        });
        all.filter(|(fault, servers, _)| servers.len() > usize::from(has(fault, &[LinkCut]))).collect()
    }

    /// Returns the times in which the API may be unavailable.
    pub fn no_quorum(&self) -> Times {
        let faults = self.server_faults();
        let mut times = self.anywhere(&[ApiRefuses, Restored]).longer(RECOVERY);
        for (index, (fault, servers, own)) in faults.iter().enumerate() {
            let of_others =
                faults[..index].iter().filter(|(_, others, _)| others != servers || servers.len() > 1);
            times = times | (own.clone() & of_others.map(|(.., times)| times.clone()).collect());
            if servers.len() > 1 && !has(fault, &[LinkCut]) {
                times = times | own.clone();
            }
        }
        times
    }

    /// Returns the times in which controllers may be delayed.
    pub fn control_plane_disturbed(&self) -> Times {
        let of_fault = |(fault, _, times): (&Injected, _, Times)| match has(fault, &[Lossy, Slow]) {
            true => times,
            false => Times::from_iter([(fault.from, fault.from), (fault.to, fault.to)]).longer(FAILOVER),
        };
        self.no_quorum() | self.server_faults().into_iter().map(of_fault).collect()
    }

    /// Returns the times in which a node's agent may not act.
    pub fn agent_away(&self, node: &str) -> Times {
        self.agent_down(node) | self.during(node, &[Slow]).longer(RECOVERY)
    }

    /// Returns the times in which a node may reach no server although its machine is connected: it has no other node to connect
    /// through, or no server that works.
    fn without_route(&self, node: &str) -> Times {
        let neighbours = [Off, Silent, Lossy, LinkCut, CutFromServers, PortClosed, DaemonAway, Slow, Drained];
        let direct = self.during(node, &[CutFromServers])
            | (self.during(node, &[LinkCut]) & self.control_plane_disturbed());
        let no_relay = self.other_nodes(node, |other| self.during(other, &neighbours).longer(RECOVERY));
        let behind_firewall = (direct.clone() & self.firewalled()).longer(FAILOVER);
        ((direct | self.no_quorum()) & no_relay) | behind_firewall
    }

    /// Returns the times in which the heartbeats of a node may be missing.
    pub fn no_heartbeats(&self, node: &str) -> Times {
        let causes = [Off, Silent, AllSilent, Lossy, DaemonAway, Slow];
        self.during(node, &causes).longer(FAILOVER)
            | self.agent_down(node)
            | self.during(node, &[NodeDeleted]).longer(RECOVERY)
            | self.during(node, &[ConnectionsLost]).longer(RECONNECTION)
            | self.without_route(node)
    }

    /// Returns the times in which a node's machine may count as one that answers no other. Behind NAT, silence proves nothing.
    pub fn unanswering(&self, node: &str) -> Times {
        if self.site() == Some(node) {
            return Times::default();
        }
        // Behind the firewall, only one server probes the machine.
        let unprobed = self.during(node, &[LinkCut]) & self.firewalled();
        self.during(node, &[Off, Silent, Lossy, PortClosed]) | unprobed | self.without_route(node)
    }

    /// Returns the times in which a node may be late to learn of a change in the API, or to report one.
    pub fn node_disturbed(&self, node: &str) -> Times {
        let route = self.during(node, &[LinkCut, CutFromServers]);
        let new_route = (route.starts() | route.ends()).longer(FAILOVER);
        self.control_plane_disturbed() | self.no_heartbeats(node) | new_route
    }

    /// The same for starting and stopping containers, which needs the node's disk and shims.
    pub fn runtime_disturbed(&self, node: &str) -> Times {
        self.node_disturbed(node) | self.during(node, &[DiskStalled, DiskFull, DiskFailed, ShimAway])
    }
}
