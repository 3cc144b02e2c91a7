//! Reads ClusterNetworkPolicies, AdminNetworkPolicies and BaselineAdminNetworkPolicies. Pure.
//!
//! The definitions of these kinds may be newer than this code. A rule that cannot be read fails closed, as their API
//! requires: one that accepts matches nothing, any other denies everything.

use std::collections::BTreeSet;

use api::selector::LabelSelector;
use ipnet::IpNet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::rules::{Action, Direction, Namespaces, Origin, Peers, PodSelector, PortNames, Ports, Rule};
use crate::addresses::ports::Protocol;

/// Position relative to NetworkPolicies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    Admin,
    Baseline,
}

/// A policy of the whole cluster.
#[derive(Clone, Debug)]
pub struct ClusterPolicy {
    /// `KIND/NAME`.
    pub name: String,
    pub tier: Tier,
    /// Lower numbers come first.
    pub priority: i64,
    pub subject: BTreeSet<PodSelector>,
    ingress: Vec<Rule>,
    egress: Vec<Rule>,
    /// Parts that fail closed, with the reasons.
    pub problems: Vec<String>,
}

impl ClusterPolicy {
    pub fn read(kind: &str, name: &str, spec: &Value) -> ClusterPolicy {
        let mut problems = Vec::new();
        let subject = Pods::deserialize(&spec["subject"]).map(|pods| pods.selector());
        let subject = subject.inspect_err(|error| problems.push(format!("spec.subject: {error}"))).ok();
        let mut rules = |field: &str| -> Vec<Rule> {
            let all = spec[field].as_array().into_iter().flatten().enumerate().filter_map(|(index, rule)| {
                let mut report = |reason: String| problems.push(format!("spec.{field}[{index}]: {reason}"));
                let read = RuleFields::deserialize(rule).map_err(|error| error.to_string());
                let read = read.and_then(|fields| fields.rule(&mut report));
                let accepts = matches!(rule["action"].as_str(), Some("Accept" | "Allow"));
                let closed = (!accepts).then(Rule::deny_all);
                let origin = Origin { policy: 0, rule: index };
                read.map_err(report).ok().or(closed).map(|rule| Rule { origin, ..rule })
            });
            // An unknown subject stands for all pods, which must not gain access by it.
            all.filter(|rule| subject.is_some() || rule.action == Action::Deny).collect()
        };
        let ingress = rules("ingress");
        let egress = rules("egress");
        let is_baseline = kind == "BaselineAdminNetworkPolicy" || spec["tier"] == "Baseline";
        ClusterPolicy {
            name: format!("{kind}/{name}"),
            tier: if is_baseline { Tier::Baseline } else { Tier::Admin },
            priority: spec["priority"].as_i64().unwrap_or(i64::MAX),
            subject: [subject.unwrap_or_else(PodSelector::all)].into(),
            ingress,
            egress,
            problems,
        }
    }

    pub fn rules(&self, direction: Direction) -> &[Rule] {
        match direction {
            Direction::Ingress => &self.ingress,
            Direction::Egress => &self.egress,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleFields {
    #[serde(rename = "name")]
    _name: Option<IgnoredAny>,
    action: Action,
    #[serde(rename = "from", alias = "to")]
    peers: Vec<Peer>,
    #[serde(rename = "protocols", alias = "ports")]
    ports: Option<Vec<Port>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Peer {
    Namespaces(meta::LabelSelector),
    Pods(NamespacedPods),
    Nodes(meta::LabelSelector),
    Networks(Vec<IpNet>),
    DomainNames(IgnoredAny),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Pods {
    Namespaces(meta::LabelSelector),
    Pods(NamespacedPods),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct NamespacedPods {
    namespace_selector: meta::LabelSelector,
    pod_selector: meta::LabelSelector,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
enum Port {
    Tcp(Destination),
    Udp(Destination),
    Sctp(Destination),
    #[serde(rename = "destinationNamedPort", alias = "namedPort")]
    Named(String),
    #[serde(rename = "portNumber")]
    Number {
        protocol: Option<Protocol>,
        port: u16,
    },
    #[serde(rename = "portRange")]
    Range {
        protocol: Option<Protocol>,
        start: u16,
        end: u16,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Destination {
    destination_port: Option<Numbers>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
enum Numbers {
    Number(u16),
    Range { start: u16, end: u16 },
}

impl Pods {
    fn selector(self) -> PodSelector {
        let pods = match self {
            Pods::Namespaces(namespace_selector) => {
                NamespacedPods { namespace_selector, ..Default::default() }
            }
            Pods::Pods(pods) => pods,
        };
        let namespaces = Namespaces::Matching(LabelSelector::from_typed(&pods.namespace_selector));
        PodSelector { namespaces, labels: LabelSelector::from_typed(&pods.pod_selector) }
    }
}

impl RuleFields {
    /// `report` gets the reasons for peers that match nothing.
    fn rule(self, report: &mut dyn FnMut(String)) -> Result<Rule, String> {
        const NO_DOMAINS: &str = "domainNames is not supported";
        let mut peers = Peers::default();
        for peer in self.peers {
            match peer {
                Peer::Namespaces(selector) => peers.pods.extend([Pods::Namespaces(selector).selector()]),
                Peer::Pods(pods) => peers.pods.extend([Pods::Pods(pods).selector()]),
                Peer::Nodes(selector) => peers.nodes.push(LabelSelector::from_typed(&selector)),
                Peer::Networks(networks) => {
                    peers.blocks.extend(networks.into_iter().map(|network| (network, Vec::new())))
                }
                Peer::DomainNames(_) if self.action == Action::Accept => report(NO_DOMAINS.to_owned()),
                Peer::DomainNames(_) => return Err(NO_DOMAINS.to_owned()),
            }
        }
        Ok(Rule {
            action: self.action,
            peers: Some(peers),
            ports: self.ports.filter(|all| !all.is_empty()).map(ports),
            origin: Origin::default(),
        })
    }
}

fn ports(all: Vec<Port>) -> Ports {
    let mut numbers = Vec::new();
    let mut names = PortNames::new();
    let bounds = |destination: Destination| match destination.destination_port {
        None => (0, u16::MAX),
        Some(Numbers::Number(port)) => (port, port),
        Some(Numbers::Range { start, end }) => (start, end),
    };
    for port in all {
        match port {
            Port::Tcp(destination) => numbers.push((Protocol::Tcp, bounds(destination))),
            Port::Udp(destination) => numbers.push((Protocol::Udp, bounds(destination))),
            Port::Sctp(destination) => numbers.push((Protocol::Sctp, bounds(destination))),
            Port::Number { protocol, port } => {
                numbers.push((protocol.unwrap_or(Protocol::Tcp), (port, port)))
            }
            Port::Range { protocol, start, end } => {
                numbers.push((protocol.unwrap_or(Protocol::Tcp), (start, end)))
            }
            Port::Named(name) => {
                names.extend([Protocol::Tcp, Protocol::Udp, Protocol::Sctp].map(|p| (p, name.clone())))
            }
        }
    }
    Ports::new(&numbers, names)
}
