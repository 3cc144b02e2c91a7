//! Computes the chains and sets that enforce NetworkPolicies for pods of this node. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use client::ObjectKey;
use ipnet::Ipv4Net;
use k8s_openapi::api::networking::v1::NetworkPolicy;

use super::directory::{Candidate, Directory, Group, Member, NamespaceLabels};
use super::rules::{Direction, Namespaces, Peers, PodSelector, PortNames, Ports, Rule, rules};
use super::selector::Selector;
use crate::identity::{Labels, NamedPort};
use crate::overlay::Peer;
use crate::pods::Lease;
use crate::ports::{DNS_PORT, Protocol};
use crate::ranges::Ranges;

/// Objects that a plan depends on, besides the [`Directory`].
pub struct Inputs<'a> {
    pub policies: &'a [Arc<NetworkPolicy>],
    /// All pods of this node.
    pub leases: &'a [Lease],
    /// Pods that the plan is for, by uid; `None`: all.
    pub subjects: Option<&'a BTreeSet<String>>,
    pub nodes: &'a [Peer],
    pub dns_ip: Option<Ipv4Addr>,
    pub cluster_cidr: Ipv4Net,
}

/// Desired contents of a table.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Isolated pods, and the policies that select them.
    pub pods: BTreeMap<(Direction, Ipv4Addr), Vec<ObjectKey>>,
    /// Connections that these policies allow.
    pub policies: BTreeMap<(Direction, ObjectKey), Vec<Allow>>,
    /// Sets of the policies. Those of addresses and port numbers have no members: they are their own contents.
    pub sets: BTreeMap<Set, Members>,
    /// Pods that may not query the cluster DNS with this protocol.
    pub dns_denied: BTreeSet<(Ipv4Addr, Protocol)>,
}

/// Allows connections whose other end and destination port are in these sets; `None` matches all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allow {
    pub peer: Option<Set>,
    pub port: Option<Set>,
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
    let is_subject = |lease: &&Lease| inputs.subjects.is_none_or(|uids| uids.contains(&lease.uid));
    let mut subjects: BTreeMap<&str, Vec<&Lease>> = BTreeMap::new();
    for lease in inputs.leases.iter().filter(is_subject) {
        subjects.entry(&lease.namespace).or_default().push(lease);
    }
    let mut dns_allowed = BTreeSet::new();
    for policy in inputs.policies {
        let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
        let (Some(spec), Some(pods)) = (&policy.spec, subjects.get(namespace)) else { continue };
        let selector = spec.pod_selector.as_ref().map(Selector::from_api).unwrap_or_default();
        let selected = pods.iter().filter(|pod| selector.matches(&pod.attributes.labels));
        let selected: Vec<Ipv4Addr> = selected.map(|pod| pod.address).collect();
        for direction in Direction::BOTH.into_iter().filter(|_| !selected.is_empty()) {
            let Some(rules) = rules(namespace, spec, direction) else { continue };
            let key = ObjectKey::from_object(&**policy);
            for address in &selected {
                plan.pods.entry((direction, *address)).or_default().push(key.clone());
            }
            let allows = rules.iter().flat_map(|rule| allows(rule, direction, inputs.nodes));
            plan.policies.insert((direction, key), allows.collect());
            for protocol in DNS_PROTOCOLS.into_iter().filter(|_| direction == Direction::Egress) {
                if rules.iter().any(|rule| allows_dns(rule, protocol, inputs, &directory.namespaces)) {
                    dns_allowed.extend(selected.iter().map(|address| (*address, protocol)));
                }
            }
        }
    }
    let isolated = plan.pods.keys().filter(|(direction, _)| *direction == Direction::Egress);
    let queries = isolated.flat_map(|(_, address)| DNS_PROTOCOLS.map(|protocol| (*address, protocol)));
    plan.dns_denied = queries.filter(|query| !dns_allowed.contains(query)).collect();
    for set in plan.policies.values().flatten().flat_map(|allow| allow.peer.iter().chain(&allow.port)) {
        if !plan.sets.contains_key(set) {
            plan.sets.insert(set.clone(), members(set, inputs.leases, directory));
        }
    }
    directory.retain_groups(|group| plan.sets.contains_key(&Set::Pods(group.clone())));
    plan
}

/// Returns every combination of a kind of peer and a kind of port of a rule: at most four.
fn allows(rule: &Rule, direction: Direction, nodes: &[Peer]) -> Vec<Allow> {
    let peers = rule.peers.as_ref().map_or(vec![None], |peers| peer_sets(peers, direction, nodes));
    let ports =
        rule.ports.as_ref().map_or(vec![None], |ports| port_sets(ports, rule.peers.as_ref(), direction));
    let with_ports = |peer: &Option<Set>| -> Vec<Allow> {
        ports.iter().map(|port| Allow { peer: peer.clone(), port: port.clone() }).collect()
    };
    peers.iter().flat_map(with_ports).collect()
}

fn peer_sets(peers: &Peers, direction: Direction, nodes: &[Peer]) -> Vec<Option<Set>> {
    let mut sets = Vec::new();
    if !peers.pods.is_empty() {
        sets.push(Some(Set::Pods(Group { selectors: peers.pods.clone(), port_names: None })));
    }
    if !peers.addresses.is_empty() {
        // Connections from another node arrive with its overlay address, but policies name its node address.
        let allowed = nodes.iter().filter(|node| peers.addresses.contains_address(node.node_ip));
        let aliases =
            allowed.filter(|_| direction == Direction::Ingress).map(|node| u32::from(node.overlay_ip()));
        let addresses = peers.addresses.iter().chain(aliases.map(|address| (address, address)));
        sets.push(Some(Set::Addresses(Ranges::new(addresses))));
    }
    sets
}

fn port_sets(ports: &Ports, peers: Option<&Peers>, direction: Direction) -> Vec<Option<Set>> {
    let mut sets = Vec::new();
    if !ports.numbers.is_empty() {
        sets.push(Some(Set::Ports(ports.numbers.clone())));
    }
    let names = ports.names.clone();
    match (direction, peers) {
        _ if names.is_empty() => {}
        (Direction::Ingress, _) => sets.push(Some(Set::LocalPorts(names))),
        (Direction::Egress, Some(peers)) if peers.addresses.is_empty() => {
            sets.push(Some(Set::Pods(Group { selectors: peers.pods.clone(), port_names: Some(names) })));
        }
        (Direction::Egress, _) => {
            let namespaces = Namespaces::Matching(Selector::default());
            let selectors = BTreeSet::from([PodSelector { namespaces, labels: Selector::default() }]);
            sets.push(Some(Set::Pods(Group { selectors, port_names: Some(names) })));
        }
    }
    sets
}

/// Pods of this node come from its leases, so that they are members before their status has an address.
fn members(set: &Set, leases: &[Lease], directory: &mut Directory) -> Members {
    let pods = leases.iter().map(|lease| Candidate {
        namespace: &lease.namespace,
        labels: &lease.attributes.labels,
        address: lease.address,
        ports: &lease.attributes.ports,
    });
    match set {
        Set::Addresses(_) | Set::Ports(_) => Members::default(),
        Set::LocalPorts(names) => {
            Members { local: pods.flat_map(|pod| pod.named_ports(names)).collect(), remote: Arc::default() }
        }
        Set::Pods(group) => Members {
            local: pods.flat_map(|pod| directory.namespaces.members(group, pod)).collect(),
            remote: directory.resolve(group),
        },
    }
}

const DNS_PROTOCOLS: [Protocol; 2] = [Protocol::Udp, Protocol::Tcp];

/// Returns whether an egress rule allows queries to the cluster DNS. It runs in the agent, but policies are written for
/// the pods of CoreDNS: it has their namespace, label and port names, and is somewhere in the pod network.
fn allows_dns(rule: &Rule, protocol: Protocol, inputs: &Inputs, namespaces: &NamespaceLabels) -> bool {
    let Some(dns_ip) = inputs.dns_ip else { return false };
    let name = if protocol == Protocol::Udp { "dns" } else { "dns-tcp" };
    let server = Candidate {
        namespace: "kube-system",
        labels: &Labels::from([("k8s-app".to_owned(), "kube-dns".to_owned())]),
        address: dns_ip,
        ports: &[NamedPort { name: name.to_owned(), protocol, port: DNS_PORT }],
    };
    let is_peer = rule.peers.as_ref().is_none_or(|peers| {
        namespaces.selects(&peers.pods, server)
            || peers.addresses.contains_address(dns_ip)
            || Ranges::from_networks([inputs.cluster_cidr]).without(&peers.addresses).is_empty()
    });
    let is_port = rule.ports.as_ref().is_none_or(|ports| {
        ports.numbers.get(&protocol).is_some_and(|numbers| numbers.contains(DNS_PORT.into()))
            || !server.named_ports(&ports.names).is_empty()
    });
    is_peer && is_port
}
