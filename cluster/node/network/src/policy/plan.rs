//! Computes the chains and sets that enforce NetworkPolicies for pods of this node. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::selector::LabelSelector;
use client::ObjectKey;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::NetworkPolicy;

use super::cluster_rules::{ClusterPolicy, Tier};
use super::directory::{Candidate, Directory, Group, Member, NamespaceLabels};
use super::nodes::NodeIdentity;
use super::pod_index::PodIndex;
use super::rules::{
    Action, Direction, Namespaces, Origin, Peers, PodSelector, PortNames, Ports, Rule, rules,
};
use crate::addresses::family::{Address, Family};
use crate::addresses::ports::{DNS_PORT, Protocol};
use crate::addresses::ranges::Ranges;
use crate::pod_network::identity::{Labels, NamedPort, PodAttributes};
use crate::pods::Lease;

/// Objects that a plan depends on, besides the [`Directory`].
pub struct Inputs<'a> {
    pub policies: &'a [Arc<NetworkPolicy>],
    /// In their order within a tier.
    pub cluster_policies: &'a [ClusterPolicy],
    /// All pods of this node.
    pub leases: &'a [Arc<Lease>],
    /// Pods that the plan is for, by uid; `None`: all.
    pub subjects: Option<&'a BTreeSet<String>>,
    pub nodes: &'a [NodeIdentity],
    /// Family of the table.
    pub family: Family,
    /// Address of the built-in cluster DNS and the pod network, if they are of this family.
    pub dns: Option<(IpAddr, IpNet)>,
}

/// Desired contents of a table.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Pods that policies select, and their chains in the order of evaluation.
    pub pods: BTreeMap<(Direction, IpAddr), Vec<Chain>>,
    /// Rules of these chains.
    pub policies: BTreeMap<(Direction, Chain), Vec<Filter>>,
    /// Sets of the policies. Those of addresses and port numbers have no members: they are their own contents.
    pub sets: BTreeMap<Set, Members>,
    /// Pods that may not query the cluster DNS with this protocol.
    pub dns_denied: BTreeSet<(IpAddr, Protocol)>,
    /// Rules that accept or deny these queries. They are not written to the kernel.
    pub dns_rules: BTreeMap<(IpAddr, Protocol), (Chain, Origin)>,
}

/// Origin of a list of rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Chain {
    /// Cluster-wide policies of a tier, by name. They share a chain, which the action `Pass` leaves.
    Tier(Tier, Vec<String>),
    /// A NetworkPolicy. A pod with one denies the connections that no rule accepts.
    Policy(ObjectKey),
    /// Denies everything until the labels of the pod's namespace show which policies select it.
    UnknownNamespace,
}

impl std::fmt::Display for Chain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Chain::Tier(_, names) => f.write_str(&names.join(" ")),
            Chain::Policy(key) => write!(f, "{key}"),
            Chain::UnknownNamespace => f.write_str("waiting for the labels of the namespace"),
        }
    }
}

/// Returns whether a pod with these chains denies the connections that no rule accepts.
pub fn isolates(chains: &[Chain]) -> bool {
    chains.iter().any(|chain| !matches!(chain, Chain::Tier(..)))
}

/// Applies to connections whose other end and destination port are in these sets; `None` matches all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    pub action: Action,
    pub peer: Option<Set>,
    pub port: Option<Set>,
    pub origin: Origin,
}

/// Definition of a set. Rules with the same definition share it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    Addresses(Ranges),
    Ports(BTreeMap<Protocol, Ranges>),
    /// Addresses or named ports of pods.
    Pods(Group),
    /// Named ports of the pods of this node.
    LocalPorts(PortNames),
}

/// Members of a set: pods of this node, and of the others.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub local: BTreeSet<Member>,
    /// Shared by plans while it does not change.
    pub remote: Arc<BTreeSet<Member>>,
}

/// Returns the plan for the subjects.
pub fn plan(inputs: &Inputs, directory: &mut Directory) -> Plan {
    let mut plan = Plan::default();
    let index = |uids: Option<&BTreeSet<String>>| {
        let leases = inputs.leases.iter().filter(|lease| uids.is_none_or(|uids| uids.contains(&lease.uid)));
        PodIndex::new(leases.filter_map(|lease| candidate(lease, inputs.family)).collect())
    };
    let (local, only_subjects) = (index(None), inputs.subjects.map(|uids| index(Some(uids))));
    let subjects = only_subjects.as_ref().unwrap_or(&local);
    let mut chains = Chains::default();
    for direction in Direction::BOTH {
        chains.add_tier(Tier::Admin, direction, inputs, subjects, &directory.namespaces);
        chains.add_policies(direction, inputs, subjects);
        chains.add_tier(Tier::Baseline, direction, inputs, subjects, &directory.namespaces);
    }
    for ((direction, address), of_pod) in chains.pods.iter().filter(|((d, _), _)| *d == Direction::Egress) {
        for protocol in DNS_PROTOCOLS {
            let decide = |chain: &Chain| {
                let mut rules = chains.rules[&(*direction, chain.clone())].iter();
                let first = rules.find(|rule| matches_dns(rule, protocol, inputs, &directory.namespaces));
                first.filter(|rule| rule.action != Action::Pass).map(|rule| (chain.clone(), rule))
            };
            let deciding = of_pod.iter().find_map(decide);
            if deciding.as_ref().map_or(isolates(of_pod), |(_, rule)| rule.action == Action::Deny) {
                plan.dns_denied.insert((*address, protocol));
            }
            plan.dns_rules.extend(deciding.map(|(chain, rule)| ((*address, protocol), (chain, rule.origin))));
        }
    }
    for ((direction, chain), rules) in chains.rules {
        // The egress rules of a NetworkPolicy allow only the addresses that they name.
        let has_aliases = direction == Direction::Ingress || matches!(chain, Chain::Tier(..));
        let filters = rules.iter().flat_map(|rule| filters(rule, direction, has_aliases, inputs));
        plan.policies.insert((direction, chain), filters.collect());
    }
    plan.pods = chains.pods;
    for set in plan.policies.values().flatten().flat_map(|filter| filter.peer.iter().chain(&filter.port)) {
        if !plan.sets.contains_key(set) {
            plan.sets.insert(set.clone(), members(set, &local, directory));
        }
    }
    directory.retain_groups(|group| {
        group.family != inputs.family || plan.sets.contains_key(&Set::Pods(group.clone()))
    });
    plan
}

/// Chains of pods, and their rules.
#[derive(Default)]
struct Chains {
    pods: BTreeMap<(Direction, IpAddr), Vec<Chain>>,
    rules: BTreeMap<(Direction, Chain), Vec<Rule>>,
}

impl Chains {
    fn add(
        &mut self,
        direction: Direction,
        pod: &Candidate,
        chain: Chain,
        rules: impl FnOnce() -> Vec<Rule>,
    ) {
        self.pods.entry((direction, pod.address)).or_default().push(chain.clone());
        self.rules.entry((direction, chain)).or_insert_with(rules);
    }

    fn add_policies(&mut self, direction: Direction, inputs: &Inputs, subjects: &PodIndex) {
        for policy in inputs.policies {
            let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
            let Some(spec) = &policy.spec else { continue };
            let selector = spec.pod_selector.as_ref().map(LabelSelector::from_typed).unwrap_or_default();
            let pods = subjects.select(Some(namespace), &selector);
            let Some(rules) = pods.first().and_then(|_| rules(namespace, spec, direction)) else { continue };
            for pod in &pods {
                self.add(direction, pod, Chain::Policy(ObjectKey::from_object(&**policy)), || rules.clone());
            }
        }
    }

    fn add_tier(
        &mut self,
        tier: Tier,
        direction: Direction,
        inputs: &Inputs,
        subjects: &PodIndex,
        namespaces: &NamespaceLabels,
    ) {
        let policies =
            inputs.cluster_policies.iter().filter(|p| p.tier == tier && !p.rules(direction).is_empty());
        for pod in &subjects.pods {
            if self.pods.get(&(direction, pod.address)).is_some_and(|chains| isolates(chains)) {
                continue;
            }
            if policies.clone().any(|policy| namespaces.lacks(&policy.subject, pod.namespace)) {
                self.add(direction, pod, Chain::UnknownNamespace, || vec![Rule::deny_all()]);
                continue;
            }
            let selecting: Vec<_> =
                policies.clone().filter(|p| namespaces.selects(&p.subject, *pod)).collect();
            if !selecting.is_empty() {
                let chain = Chain::Tier(tier, selecting.iter().map(|policy| policy.name.clone()).collect());
                self.add(direction, pod, chain, || {
                    let rules = selecting.iter().enumerate().flat_map(|(policy, own)| {
                        let at = move |rule: &Rule| Origin { policy, ..rule.origin };
                        own.rules(direction).iter().map(move |rule| Rule { origin: at(rule), ..rule.clone() })
                    });
                    rules.collect()
                });
            }
        }
    }
}

fn candidate(lease: &Lease, family: Family) -> Option<Candidate<'_>> {
    let PodAttributes { labels, ports, .. } = &lease.attributes;
    Some(Candidate { namespace: &lease.namespace, labels, address: lease.address_in(family)?, ports })
}

/// Returns every combination of a kind of peer and a kind of port of a rule: at most four.
fn filters(rule: &Rule, direction: Direction, has_aliases: bool, inputs: &Inputs) -> Vec<Filter> {
    let peers = rule.peers.as_ref().map_or(vec![None], |peers| peer_sets(peers, has_aliases, inputs));
    let ports = rule
        .ports
        .as_ref()
        .map_or(vec![None], |ports| port_sets(ports, rule.peers.as_ref(), direction, inputs.family));
    let with_ports = |peer: &Option<Set>| -> Vec<Filter> {
        ports
            .iter()
            .map(|port| Filter {
                action: rule.action,
                peer: peer.clone(),
                port: port.clone(),
                origin: rule.origin,
            })
            .collect()
    };
    peers.iter().flat_map(with_ports).collect()
}

/// `has_aliases`: the address of a node also stands for those that pods see of it.
fn peer_sets(peers: &Peers, has_aliases: bool, inputs: &Inputs) -> Vec<Option<Set>> {
    let family = inputs.family;
    let mut sets = Vec::new();
    if !peers.pods.is_empty() {
        sets.push(Some(Set::Pods(Group { family, selectors: peers.pods.clone(), port_names: None })));
    }
    let blocks = peers.addresses(family);
    let mut more = Vec::<IpAddr>::new();
    for node in inputs.nodes {
        if peers.nodes.iter().any(|selector| selector.matches_labels(&node.labels)) {
            more.extend(node.addresses.iter().chain(&node.aliases));
        } else if has_aliases
            && node.addresses.iter().any(|ip| ip.family() == family && blocks.contains_address(*ip))
        {
            more.extend(&node.aliases);
        }
    }
    more.retain(|ip| ip.family() == family);
    let addresses = Ranges::new(blocks.iter().chain(more.iter().map(|ip| (ip.bits(), ip.bits()))));
    sets.extend((!addresses.is_empty()).then_some(Some(Set::Addresses(addresses))));
    sets
}

fn port_sets(ports: &Ports, peers: Option<&Peers>, direction: Direction, family: Family) -> Vec<Option<Set>> {
    let mut sets = Vec::new();
    if !ports.numbers.is_empty() {
        sets.push(Some(Set::Ports(ports.numbers.clone())));
    }
    let names = ports.names.clone();
    match (direction, peers) {
        _ if names.is_empty() => {}
        (Direction::Ingress, _) => sets.push(Some(Set::LocalPorts(names))),
        (Direction::Egress, Some(peers)) if peers.blocks.is_empty() => {
            sets.push(Some(Set::Pods(Group {
                family,
                selectors: peers.pods.clone(),
                port_names: Some(names),
            })));
        }
        (Direction::Egress, _) => {
            let selectors = BTreeSet::from([PodSelector::all()]);
            sets.push(Some(Set::Pods(Group { family, selectors, port_names: Some(names) })));
        }
    }
    sets
}

/// Pods of this node come from its leases, so that they are members before their status has an address.
fn members(set: &Set, local: &PodIndex, directory: &mut Directory) -> Members {
    let select = |selector: &PodSelector| match &selector.namespaces {
        Namespaces::Named(name) => local.select(Some(name), &selector.labels),
        Namespaces::Matching(_) => local.select(None, &selector.labels),
    };
    match set {
        Set::Addresses(_) | Set::Ports(_) => Members::default(),
        Set::LocalPorts(names) => Members {
            local: local.pods.iter().flat_map(|pod| pod.named_ports(names)).collect(),
            remote: Arc::default(),
        },
        Set::Pods(group) => Members {
            local: group
                .selectors
                .iter()
                .flat_map(select)
                .flat_map(|pod| directory.namespaces.members(group, pod))
                .collect(),
            remote: directory.resolve(group),
        },
    }
}

const DNS_PROTOCOLS: [Protocol; 2] = [Protocol::Udp, Protocol::Tcp];

/// Returns whether an egress rule matches queries to the cluster DNS. It runs in the agent, but policies are written for
/// the pods of CoreDNS: it has their namespace, label and port names, and is somewhere in the pod network.
fn matches_dns(rule: &Rule, protocol: Protocol, inputs: &Inputs, namespaces: &NamespaceLabels) -> bool {
    let Some((dns_ip, cluster_cidr)) = inputs.dns else { return false };
    let name = if protocol == Protocol::Udp { "dns" } else { "dns-tcp" };
    let server = Candidate {
        namespace: "kube-system",
        labels: &Labels::from([("k8s-app".to_owned(), "kube-dns".to_owned())]),
        address: dns_ip,
        ports: &[NamedPort { name: name.to_owned(), protocol, port: DNS_PORT }],
    };
    let is_peer = rule.peers.as_ref().is_none_or(|peers| {
        let addresses = peers.addresses(inputs.family);
        namespaces.selects(&peers.pods, server)
            || addresses.contains_address(dns_ip)
            || Ranges::from_networks([cluster_cidr]).without(&addresses).is_empty()
    });
    let is_port = rule.ports.as_ref().is_none_or(|ports| {
        ports.numbers.get(&protocol).is_some_and(|numbers| numbers.contains(DNS_PORT.into()))
            || !server.named_ports(&ports.names).is_empty()
    });
    is_peer && is_port
}
