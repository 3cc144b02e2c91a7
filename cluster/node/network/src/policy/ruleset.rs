//! Fixed chains of a policy table, and the encoding of its rules and sets.
//!
//! ```text
//! prerouting: from a pod, with a source address that is not its own   -> drop
//! input:      query to the cluster DNS: (saddr . protocol) in @dns-denied -> drop, else accept
//! output:     response of the cluster DNS                              -> accept
//! input, output, forward-egress: client in @egress                     -> egress-ADDRESS
//! forward-ingress:               server in @ingress                    -> ingress-ADDRESS
//! egress-ADDRESS, ingress-ADDRESS: the pod itself -> accept; jump to each policy-N; drop if it is isolated
//! policy-N:   other end in @set-N, destination port in @set-M          -> accept, drop or return
//! ```
//!
//! Client, server and port are those of the packet's connection, not of its header: the source of the first packet and
//! the source of replies. They are the same for both directions and for related ICMP errors, and are not affected by the
//! translation of Services. So no rule accepts established connections, and a change of a policy applies to them, too.
//!
//! An accept ends only its own base chain: a connection between two pods of this node has to pass both forward chains.
//! Connections of the node itself to its pods pass no ingress chain.

use std::net::{IpAddr, SocketAddr};

use super::directory::Member;
use super::plan::Set;
use super::rules::{Action, Direction};
use crate::addresses::family::{Address, Family};
use crate::addresses::ports::Protocol;
use crate::kernel::NODE_LINK_PREFIX;
use crate::kernel::nft::{
    Batch, Element, Expression as E, Field, Hook, Part, Register, SetKind, Value, Verdict, hook,
};

/// Set of the pods that may not query the cluster DNS.
pub const DNS_DENIED: &str = "dns-denied";
/// Before the chains of the service proxy, whose rejections would tell an isolated pod which Services exist.
const PRIORITY: i32 = -10;
/// `NF_IP_PRI_RAW`: before connection tracking.
const PRIORITY_RAW: i32 = -300;
const R0: Register = Register(0);
const ACCEPT: E = E::Verdict(Verdict::Accept);
const DROP: E = E::Verdict(Verdict::Drop);

/// Replaces the whole table by the fixed chains. `dns`: the socket address of the cluster DNS.
pub fn reset_table(batch: &mut Batch, dns: Option<SocketAddr>) {
    batch.add_table();
    batch.delete_table();
    batch.add_table();
    for direction in Direction::BOTH {
        batch.add_set(pod_map(direction), &[Part::Address], SetKind::VerdictMap);
    }
    batch.add_set(DNS_DENIED, &[Part::Address, Part::Protocol], SetKind::Set);
    let chains = [
        ("input", hook::INPUT, Direction::Egress),
        ("output", hook::OUTPUT, Direction::Egress),
        ("forward-egress", hook::FORWARD, Direction::Egress),
        ("forward-ingress", hook::FORWARD, Direction::Ingress),
    ];
    for (name, number, _) in chains {
        batch.add_chain(name, Some(Hook { kind: "filter", number, priority: PRIORITY }));
    }
    if let Some(dns) = dns {
        dns_rules(batch, dns);
    }
    for (name, _, direction) in chains {
        let dispatch = E::VerdictMap { map: pod_map(direction), key: R0 };
        batch.add_rule(name, &[own_end(direction), dispatch.clone()]);
        // Without a connection no rule of a policy matches: the pod's chain drops the packet.
        let field = match direction {
            Direction::Ingress => Field::DestinationAddress,
            Direction::Egress => Field::SourceAddress,
        };
        batch.add_rule(
            name,
            &[&E::has_no_connection()[..], &[E::Payload { field, into: R0 }, dispatch]].concat(),
        );
    }
    // Policies identify pods by their addresses. The links' own reverse path filter is loose if the machine's is.
    batch.add_chain(
        "prerouting",
        Some(Hook { kind: "filter", number: hook::PREROUTING, priority: PRIORITY_RAW }),
    );
    let from_pod = [E::InputInterface { into: R0 }, E::equal(R0, NODE_LINK_PREFIX)];
    batch.add_rule(
        "prerouting",
        &[&from_pod[..], &[E::ReversePath { into: R0 }, E::equal(R0, [0; 4]), DROP]].concat(),
    );
}

fn dns_rules(batch: &mut Batch, dns: SocketAddr) {
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        let is_dns = |address, port| {
            [
                E::Payload { field: address, into: R0 },
                E::equal(R0, dns.ip().bytes()),
                E::L4Protocol { into: R0 },
                E::equal(R0, [protocol.number()]),
                E::Payload { field: port, into: R0 },
                E::equal(R0, dns.port().to_be_bytes()),
            ]
        };
        let query = is_dns(Field::DestinationAddress, Field::DestinationPort);
        let denied = [
            E::Payload { field: Field::SourceAddress, into: R0 },
            E::L4Protocol { into: Register(dns.ip().family().words()) },
            E::Contains { set: DNS_DENIED.into(), key: R0 },
            DROP,
        ];
        batch.add_rule("input", &[&query[..], &denied].concat());
        batch.add_rule("input", &[&query[..], &[ACCEPT]].concat());
        batch.add_rule("output", &[&is_dns(Field::SourceAddress, Field::SourcePort)[..], &[ACCEPT]].concat());
    }
}

/// Returns the name of the map from isolated pods to their chains.
pub fn pod_map(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    }
}

/// Returns the rule that lets a pod reach itself through a Service.
pub fn allow_itself(direction: Direction, address: IpAddr) -> [E; 3] {
    [other_end(direction), E::equal(R0, address.bytes()), ACCEPT]
}

/// Returns a rule of a policy. `peer` and `port` are sets with their names.
pub fn filter(
    family: Family,
    direction: Direction,
    action: Action,
    peer: Option<(&Set, String)>,
    port: Option<(&Set, String)>,
) -> Vec<E> {
    // Only packets with a connection match, even if the rule allows everything.
    let mut rule = vec![other_end(direction)];
    rule.extend(peer.map(|(_, name)| E::Contains { set: name.into(), key: R0 }));
    if let Some((set, name)) = port {
        let has_address = !matches!(set, Set::Ports(_));
        rule.extend(has_address.then_some(E::ServerAddress { into: R0 }));
        let at = if has_address { family.words() } else { 0 };
        rule.extend([E::ConnectionProtocol { into: Register(at) }, E::ServerPort { into: Register(at + 1) }]);
        rule.push(E::Contains { set: name.into(), key: R0 });
    }
    rule.push(match action {
        Action::Accept => ACCEPT,
        Action::Deny => DROP,
        Action::Pass => E::Verdict(Verdict::Return),
    });
    rule
}

/// Adds a set, with its elements if its definition contains them.
pub fn add_set(batch: &mut Batch, name: &str, set: &Set) {
    match set {
        Set::Addresses(addresses) => {
            batch.add_set(name, &[Part::Address], SetKind::Intervals);
            batch.add_intervals(name, addresses.iter());
        }
        Set::Ports(ports) => {
            batch.add_set(name, &[Part::Protocol, Part::Port], SetKind::Ranges);
            for (protocol, numbers) in ports {
                let key = |port: u128| port_key(*protocol, port as u16).to_vec();
                let element = |(first, last)| Element { key: key(first), value: Value::UpTo(key(last)) };
                batch.add_elements(name, numbers.iter().map(element));
            }
        }
        Set::Pods(group) if group.port_names.is_none() => batch.add_set(name, &[Part::Address], SetKind::Set),
        Set::Pods(_) | Set::LocalPorts(_) => {
            batch.add_set(name, &[Part::Address, Part::Protocol, Part::Port], SetKind::Set);
        }
    }
}

pub fn member_key(member: &Member) -> Vec<u8> {
    let mut key = member.address.bytes();
    key.extend(member.port.into_iter().flat_map(|(protocol, port)| port_key(protocol, port)));
    key
}

/// Returns the key of an element of [`DNS_DENIED`].
pub fn dns_key((address, protocol): &(IpAddr, Protocol)) -> Vec<u8> {
    [address.bytes(), vec![protocol.number(), 0, 0, 0]].concat()
}

fn port_key(protocol: Protocol, port: u16) -> [u8; 8] {
    let [high, low] = port.to_be_bytes();
    [protocol.number(), 0, 0, 0, high, low, 0, 0]
}

/// Loads the address of the pod that is isolated in this direction.
fn own_end(direction: Direction) -> E {
    match direction {
        Direction::Ingress => E::ServerAddress { into: R0 },
        Direction::Egress => E::ClientAddress { into: R0 },
    }
}

/// Loads the address of its peer.
fn other_end(direction: Direction) -> E {
    match direction {
        Direction::Ingress => E::ClientAddress { into: R0 },
        Direction::Egress => E::ServerAddress { into: R0 },
    }
}
