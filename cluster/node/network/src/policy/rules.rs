//! Reads the rules of one NetworkPolicy. Pure.
//!
//! A peer or port that cannot be read allows nothing.

use std::collections::{BTreeMap, BTreeSet};

use api::selector::LabelSelector;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::addresses::family::{Address, Family};
use crate::addresses::ports::Protocol;
use crate::addresses::ranges::Ranges;

/// Direction of connections, seen from the pod that a policy selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    pub const BOTH: [Direction; 2] = [Direction::Ingress, Direction::Egress];
}

/// Effect of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
pub enum Action {
    #[serde(alias = "Allow")]
    Accept,
    Deny,
    /// Skips the remaining rules of the tier.
    Pass,
}

/// Position of a rule in the API's objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// Index among the policies of its chain.
    pub policy: usize,
    /// Index in `spec.ingress` or `spec.egress`.
    pub rule: usize,
}

/// Applies to connections that match both the peers and the ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub action: Action,
    /// `None`: all addresses.
    pub peers: Option<Peers>,
    /// `None`: all protocols and ports.
    pub ports: Option<Ports>,
    pub origin: Origin,
}

impl Rule {
    pub fn deny_all() -> Self {
        Self { action: Action::Deny, peers: None, ports: None, origin: Origin::default() }
    }
}

/// Alternatives for the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    pub nodes: Vec<LabelSelector>,
    pub pods: BTreeSet<PodSelector>,
    /// Networks, each with its exceptions.
    pub blocks: Vec<(IpNet, Vec<IpNet>)>,
}

impl Peers {
    /// Returns the addresses of the blocks in a family.
    pub fn addresses(&self, family: Family) -> Ranges {
        let ranges = |networks: &[IpNet]| {
            Ranges::from_networks(networks.iter().copied().filter(|n| n.family() == family))
        };
        let blocks: Vec<Ranges> = self
            .blocks
            .iter()
            .map(|(network, except)| ranges(&[*network]).without(&ranges(except)))
            .collect();
        Ranges::new(blocks.iter().flat_map(Ranges::iter))
    }
}

/// Pods that match both selectors.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodSelector {
    pub namespaces: Namespaces,
    pub labels: LabelSelector,
}

impl PodSelector {
    pub fn all() -> Self {
        Self { namespaces: Namespaces::Matching(LabelSelector::default()), labels: LabelSelector::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespaces {
    Named(String),
    Matching(LabelSelector),
}

/// Alternatives for the destination port of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ports {
    pub numbers: BTreeMap<Protocol, Ranges>,
    pub names: PortNames,
}

impl Ports {
    /// `numbers`: inclusive ranges.
    pub fn new(numbers: &[(Protocol, (u16, u16))], names: PortNames) -> Self {
        let ranges = |protocol: Protocol| {
            let own = numbers.iter().filter(|(other, _)| *other == protocol);
            (protocol, Ranges::new(own.map(|(_, (first, last))| ((*first).into(), (*last).into()))))
        };
        Self {
            numbers: numbers
                .iter()
                .map(|(protocol, _)| *protocol)
                .collect::<BTreeSet<_>>()
                .into_iter()
                .map(ranges)
                .collect(),
            names,
        }
    }
}

/// Names of container ports of the destination pod.
pub type PortNames = BTreeSet<(Protocol, String)>;

/// Returns the rules of a policy in `namespace`; `None` if it does not isolate its pods in this direction.
pub fn rules(namespace: &str, spec: &NetworkPolicySpec, direction: Direction) -> Option<Vec<Rule>> {
    let rule = |index, peers: &Option<Vec<NetworkPolicyPeer>>, ports: &Option<Vec<NetworkPolicyPort>>| Rule {
        action: Action::Accept,
        peers: peers.as_deref().filter(|all| !all.is_empty()).map(|all| read_peers(namespace, all)),
        ports: ports.as_deref().filter(|all| !all.is_empty()).map(read_ports),
        origin: Origin { policy: 0, rule: index },
    };
    // API servers set the default of `policyTypes`.
    let has_type = |name: &str| spec.policy_types.iter().flatten().any(|kind| kind == name);
    match direction {
        Direction::Ingress => has_type("Ingress").then(|| {
            spec.ingress.iter().flatten().enumerate().map(|(i, r)| rule(i, &r.from, &r.ports)).collect()
        }),
        Direction::Egress => has_type("Egress").then(|| {
            spec.egress.iter().flatten().enumerate().map(|(i, r)| rule(i, &r.to, &r.ports)).collect()
        }),
    }
}

fn read_peers(namespace: &str, peers: &[NetworkPolicyPeer]) -> Peers {
    let selectors =
        peers.iter().filter(|peer| peer.pod_selector.is_some() || peer.namespace_selector.is_some());
    let pods = selectors.map(|peer| PodSelector {
        namespaces: match &peer.namespace_selector {
            Some(selector) => Namespaces::Matching(LabelSelector::from_typed(selector)),
            None => Namespaces::Named(namespace.to_owned()),
        },
        labels: peer.pod_selector.as_ref().map(LabelSelector::from_typed).unwrap_or_default(),
    });
    let blocks = peers.iter().filter_map(|peer| read_block(peer.ip_block.as_ref()?)).collect();
    Peers { nodes: Vec::new(), pods: pods.collect(), blocks }
}

fn read_block(block: &IPBlock) -> Option<(IpNet, Vec<IpNet>)> {
    let except = block.except.iter().flatten().map(|text| text.parse().ok()).collect::<Option<_>>()?;
    Some((block.cidr.parse().ok()?, except))
}

fn read_ports(ports: &[NetworkPolicyPort]) -> Ports {
    let mut numbers = Vec::new();
    let mut names = PortNames::new();
    let number = |port: i32| u16::try_from(port).ok();
    for port in ports {
        let Some(protocol) = Protocol::from_api(port.protocol.as_deref()) else { continue };
        let range = match &port.port {
            None => Some((0, u16::MAX)),
            Some(IntOrString::Int(first)) => number(*first).zip(number(port.end_port.unwrap_or(*first))),
            Some(IntOrString::String(name)) => {
                names.insert((protocol, name.clone()));
                continue;
            }
        };
        numbers.extend(range.map(|range| (protocol, range)));
    }
    Ports::new(&numbers, names)
}
