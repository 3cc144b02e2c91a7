//! Effects of the active faults on the network, machines and servers.

use std::time::Duration;

use super::plan::{Host, Kind, SERVERS};

/// Time of a packet without a fault.
const LATENCY: Duration = Duration::from_millis(1);

/// The active faults.
#[derive(Clone, Default, PartialEq)]
pub struct Conditions(pub Vec<Kind>);

impl Conditions {
    pub fn has(&self, kind: Kind) -> bool {
        self.0.contains(&kind)
    }

    pub fn is_off(&self, node: usize) -> bool {
        self.0.iter().any(|kind| kind.powers_off() == Some(node))
    }

    /// Returns whether the agent listens on its port.
    pub fn has_agent(&self, node: usize) -> bool {
        !self.is_off(node) && !self.has(Kind::AgentDead(node)) && !self.has(Kind::AgentStopped(node))
    }

    /// Returns whether the agent's process can run, if only to end in order.
    pub fn schedules_agent(&self, node: usize) -> bool {
        let kinds = [Kind::AgentDead, Kind::AgentHangs, Kind::Suspended];
        !self.is_off(node) && !kinds.iter().any(|kind| self.has(kind(node)))
    }

    /// Returns whether the agent works.
    pub fn runs_agent(&self, node: usize) -> bool {
        self.has_agent(node) && self.schedules_agent(node)
    }

    /// Returns whether a server can store a write.
    pub fn stores_writes(&self) -> bool {
        !self.has(Kind::Outage) && !self.has(Kind::WriteStall)
    }

    pub fn has_quorum(&self, server: usize) -> bool {
        !self.has(Kind::Outage) && !self.has(Kind::NoQuorum(server))
    }

    /// Returns whether packets of `from` arrive at `to`.
    pub fn passes(&self, from: Host, to: Host) -> bool {
        let touches = |node: usize| [from, to].contains(&Host::Node(node));
        !self.0.iter().any(|kind| match *kind {
            Kind::Isolated(node) | Kind::Suspended(node) => touches(node),
            Kind::IsolatedPair(one, other) => touches(one) != touches(other),
            Kind::NoServers(node) => {
                touches(node) && [from, to].iter().any(|host| matches!(host, Host::Server(_)))
            }
            Kind::ClosedPort => matches!((from, to), (Host::Node(_), Host::Node(_))),
            Kind::Mute(node) => from == Host::Node(node),
            Kind::Deaf(node) => to == Host::Node(node),
            Kind::OneWayCut(source, destination) => (from, to) == (source, destination),
            other => other.powers_off().is_some_and(touches),
        })
    }

    /// Returns whether packets pass in both directions.
    pub fn connects(&self, one: Host, other: Host) -> bool {
        self.passes(one, other) && self.passes(other, one)
    }

    /// Returns the time of a packet between two hosts.
    pub fn delay(&self, one: Host, other: Host) -> Duration {
        let delays = self.0.iter().filter_map(|kind| match *kind {
            Kind::Delay(node, ms) if [one, other].contains(&Host::Node(node)) => {
                Some(Duration::from_millis(ms))
            }
            _ => None,
        });
        delays.max().unwrap_or(LATENCY)
    }

    /// Returns whether two hosts are connected without a delay.
    pub fn is_near(&self, one: Host, other: Host) -> bool {
        self.connects(one, other) && self.delay(one, other) == LATENCY
    }

    /// Returns whether the machine answers all servers without a delay.
    pub fn answers(&self, node: usize) -> bool {
        (0..SERVERS).all(|server| self.is_near(Host::Server(server), Host::Node(node)))
    }

    /// Returns whether no host can connect to the machine.
    pub fn is_silent(&self, node: usize) -> bool {
        let kinds = [Kind::Isolated, Kind::Suspended, Kind::Mute, Kind::Deaf];
        self.is_off(node) || kinds.iter().any(|kind| self.has(kind(node)))
    }

    /// Returns the error of a host's wall clock, in seconds.
    pub fn wall_error_s(&self, host: Host) -> i64 {
        self.0
            .iter()
            .map(|kind| {
                if let Kind::ClockStep(of, by) = *kind
                    && of == host
                {
                    by
                } else {
                    0
                }
            })
            .sum()
    }
}
