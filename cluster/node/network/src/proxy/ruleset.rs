//! The nftables table `trireme` of each family: its fixed chains, and the elements and balancing chains for a delta.
//!
//! ```text
//! nat prerouting, output -> services, and once more if the packet is not translated:
//!   to the cluster DNS                                          -> accept, before any port of the node;
//!                                                                  dnat to the DNS pod, or to another port than 53
//!   (daddr . protocol . dport) in @restricted, with saddr not in @allowed-sources -> drop
//!   from outside the cluster CIDR, not from this node           -> outside: the same with @outside-services
//!   (daddr . protocol . dport) in @services: its class, which @classes leads to balance-N...
//!   to an address of this node, (daddr . protocol . dport) in @host-ports likewise
//!   to an address of this node, (0.0.0.0 . protocol . dport) likewise
//! balance-N: (daddr . protocol . dport . random number below N) in @endpoints -> dnat
//! balance-N with affinity: (daddr . protocol . dport . saddr) in @affinity, while that is in @sticky-endpoints
//! nat postrouting: marked, to a cluster IP from outside the cluster, hairpin, pods leaving the cluster,
//!   127.0.0.1 leaving the node                                  -> masquerade
//! filter forward, output: remaining traffic to @service-ranges, or new connections to @rejected -> reject
//! raw prerouting, output: 127.0.0.0/8 not from `lo` is dropped; cluster DNS on port 53 is not tracked;
//!   IPv6 from a pod with a source address that is not its own is dropped
//! ```
//!
//! A frontend leads to its chain in two steps, because the kernel checks the whole table for loops whenever a
//! verdict map changes: @classes has one element per chain, and chains are few. The value found in one map is
//! passed to the next as the packet's mark, because `nft` aborts when it has to display a map of maps.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;

use super::changes::{Changes, Sets, sets};
use super::encoding::{hairpin_bytes, interface, number};
use super::random::RandomSource;
use super::service::Masquerade;
use super::state::{Class, DROPPED, Delta, Scope};
use crate::addresses::family::{Address, Family};
use crate::addresses::ports::{DNS_PORT, Protocol};
use crate::addresses::ranges::Ranges;
use crate::kernel::NODE_LINK_PREFIX;
use crate::kernel::nft::{
    Batch, Comparison, DynsetOp, Element, Expression as E, FibSide, Field, Hook, Part, Register, SetKind,
    Value, Verdict, hook,
};

/// Name of the table.
pub const TABLE: &str = "trireme";
/// Mark of packets to be masqueraded (the same bit as in kube-proxy).
const MASQUERADE_MARK: u32 = 0x4000;
/// Maximum number of (client, Service) pairs with session affinity; new clients beyond it have none.
const AFFINITY_ENTRIES: u32 = 262_144;
/// Set of the ranges of cluster IPs.
const SERVICE_RANGES: &str = "service-ranges";
/// Key of a frontend.
const FRONTEND: [Part; 3] = [Part::Address, Part::Protocol, Part::Port];
const ENDPOINT: [Part; 2] = [Part::Address, Part::Port];
const NUMBER: [Part; 1] = [Part::Number];

/// First register of a chosen endpoint, after those of the longest key.
const CHOSEN: Register = Register(10);
/// Register of a mark, after the longest endpoint.
const MARK: Register = Register(15);
const LOOPBACK: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8);

/// Configuration of the fixed chains.
#[derive(Clone, Debug)]
pub struct RulesetConfig {
    pub cluster_cidr: IpNet,
    /// Socket address on which the built-in cluster DNS listens.
    pub dns: Option<SocketAddr>,
    /// False: another program implements Services.
    pub has_services: bool,
    /// False: CNI plugins connect the pods, and decide about their source NAT.
    pub has_pods: bool,
    /// Queries go to a DNS pod while there is one, so that the policies of CNI plugins can allow them.
    pub has_dns_pod: bool,
}

/// Replaces the whole table by fixed chains and empty maps.
pub fn reset_table(batch: &mut Batch, config: &RulesetConfig) {
    batch.add_table();
    batch.delete_table();
    batch.add_table();
    let endpoint_key = [&FRONTEND[..], &NUMBER].concat();
    for Sets { frontends, endpoints, sticky } in [Scope::Inside, Scope::Outside, Scope::HostPort].map(sets) {
        batch.add_set(frontends, &FRONTEND, SetKind::Map(&NUMBER));
        batch.add_set(endpoints, &endpoint_key, SetKind::Map(&ENDPOINT));
        batch.add_set(sticky, &endpoint_key, SetKind::Map(&NUMBER));
    }
    batch.add_set("sticky-endpoints", &NUMBER, SetKind::Map(&ENDPOINT));
    batch.add_set("classes", &NUMBER, SetKind::VerdictMap);
    batch.add_elements("classes", [Element { key: number(DROPPED), value: Value::Verdict(Verdict::Drop) }]);
    let affinity = SetKind::DynamicMap { value: &NUMBER, size: AFFINITY_ENTRIES };
    batch.add_set("affinity", &[&FRONTEND[..], &[Part::Address]].concat(), affinity);
    batch.add_set("hairpin", &[Part::Address, Part::Address], SetKind::Set);
    batch.add_set("rejected", &FRONTEND, SetKind::Set);
    batch.add_set("restricted", &FRONTEND, SetKind::Set);
    batch.add_set("allowed-sources", &[&FRONTEND[..], &[Part::Address]].concat(), SetKind::Ranges);
    batch.add_set(SERVICE_RANGES, &[Part::Address], SetKind::Intervals);
    batch.add_chain("services", None);
    batch.add_chain("outside", None);
    batch.add_chain("refuse", None);
    service_rules(batch, config);
    if config.has_services || config.has_pods {
        postrouting_rules(batch, config);
        reject_rules(batch, config);
    }
    raw_rules(batch, config);
}

/// Replaces the ranges of cluster IPs.
pub fn set_service_ranges(batch: &mut Batch, ranges: &[IpNet]) {
    batch.flush_set(SERVICE_RANGES);
    let own = Ranges::from_networks(ranges.iter().copied().filter(|range| range.family() == batch.family));
    batch.add_intervals(SERVICE_RANGES, own.iter());
}

/// `to_pod`: the expressions that lead to the DNS pod.
fn dns_rules(batch: &mut Batch, dns: SocketAddr, to_pod: Option<Vec<E>>) {
    let r = Register(0);
    let to_dns = [E::Payload { field: Field::DestinationAddress, into: r }, E::equal(r, dns.ip().bytes())];
    if let Some(to_pod) = to_pod {
        batch.add_rule("services", &join([&to_dns, &to_pod]));
    }
    for protocol in [Protocol::Udp, Protocol::Tcp].into_iter().filter(|_| dns.port() != DNS_PORT) {
        let redirect = [
            E::L4Protocol { into: r },
            E::equal(r, [protocol.number()]),
            E::Payload { field: Field::DestinationPort, into: r },
            E::equal(r, DNS_PORT.to_be_bytes()),
            E::Immediate { into: Register(4), value: dns.ip().bytes() },
            E::Immediate { into: Register(8), value: dns.port().to_be_bytes().to_vec() },
            E::Dnat { address: Register(4), port: Register(8) },
        ];
        batch.add_rule("services", &join([&to_dns, &redirect]));
    }
    // The DNS address belongs to this node, but must not be reachable through node ports and host ports.
    batch.add_rule("services", &join([&to_dns, &[E::Verdict(Verdict::Accept)]]));
}

fn service_rules(batch: &mut Batch, config: &RulesetConfig) {
    let family = batch.family;
    let [key, any_key] = [frontend_key(family, false), frontend_key(family, true)];
    let dispatch = |scope| {
        [
            E::Lookup { map: sets(scope).frontends, key: Register(0), into: MARK },
            E::SetMark { from: MARK },
            E::Mark { into: MARK },
            E::VerdictMap { map: "classes", key: MARK },
        ]
    };
    let inside = dispatch(Scope::Inside);
    let outside = dispatch(Scope::Outside);
    let host_ports = dispatch(Scope::HostPort);
    let from_outside = E::within(Field::SourceAddress, config.cluster_cidr, Comparison::NotEqual);

    if let Some(dns) = config.dns {
        dns_rules(batch, dns, config.has_dns_pod.then(|| join([&key, &inside])));
    }
    if family == Family::V6 {
        // Unlike 127.0.0.1, this address cannot be routed to a pod: clients are refused, and try the other one.
        let to_loopback =
            E::within(Field::DestinationAddress, IpAddr::V6(Ipv6Addr::LOCALHOST).into(), Comparison::Equal);
        batch.add_rule("services", &join([&to_loopback, &[E::Verdict(Verdict::Accept)]]));
    }
    let refused_source = [
        E::Contains { set: "restricted".into(), key: Register(0) },
        E::Payload { field: Field::SourceAddress, into: after_frontend(family) },
        E::Lacks { set: "allowed-sources", key: Register(0) },
        E::Verdict(Verdict::Drop),
    ];
    batch.add_rule("services", &join([&key, &refused_source]));
    let not_this_node = E::is_not_local(FibSide::Source);
    batch.add_rule(
        "services",
        &join([&from_outside, &not_this_node, &[E::Verdict(Verdict::Jump("outside".into()))]]),
    );
    batch.add_rule("services", &join([&key, &inside]));
    // A pod may specify any host IP: only traffic to addresses of this node is translated.
    batch.add_rule("services", &join([&E::is_local(FibSide::Destination), &key, &host_ports]));
    batch.add_rule("services", &join([&E::is_local(FibSide::Destination), &any_key, &inside]));

    batch.add_rule("outside", &join([&key, &outside]));
    batch.add_rule("outside", &join([&E::is_local(FibSide::Destination), &any_key, &outside]));

    // A transaction is atomic for each lookup, but not for a packet: its class or endpoint can go between two lookups. The kernel
    // then passes the untranslated packet to the second chain, which sees the new rules.
    for (suffix, priority) in [("", -100), ("-again", -99)] {
        for (name, number) in [("nat-prerouting", hook::PREROUTING), ("nat-output", hook::OUTPUT)] {
            let name = format!("{name}{suffix}");
            batch.add_chain(&name, Some(Hook { kind: "nat", number, priority }));
            batch.add_rule(&name, &[E::Verdict(Verdict::Jump("services".into()))]);
        }
    }
}

fn postrouting_rules(batch: &mut Batch, config: &RulesetConfig) {
    let name = "nat-postrouting";
    batch.add_chain(name, Some(Hook { kind: "nat", number: hook::POSTROUTING, priority: 100 }));
    let r = Register(0);
    let mask = MASQUERADE_MARK.to_ne_bytes();
    let marked = [
        E::Mark { into: r },
        E::Bitwise { from: r, into: r, mask: mask.to_vec(), xor: vec![0; 4] },
        E::equal(r, mask),
    ];
    // Clear the mark: the VXLAN packet around this one would inherit it and be masqueraded as well.
    let unmark = [
        E::Mark { into: r },
        E::Bitwise { from: r, into: r, mask: (!MASQUERADE_MARK).to_ne_bytes().to_vec(), xor: vec![0; 4] },
        E::SetMark { from: r },
    ];
    batch.add_rule(name, &join([&marked, &unmark, &[E::Masquerade]]));
    let mut to_cluster_ip =
        vec![E::OriginalDestination { into: r }, E::Contains { set: SERVICE_RANGES.into(), key: r }];
    if let Some(dns) = config.dns {
        let translated = E::Payload { field: Field::DestinationAddress, into: r };
        to_cluster_ip.extend([translated, E::not_equal(r, dns.ip().bytes())]);
    }
    let from_outside = E::within(Field::SourceAddress, config.cluster_cidr, Comparison::NotEqual);
    batch.add_rule(name, &join([&to_cluster_ip, &from_outside, &[E::Masquerade]]));
    let addresses = [
        E::Payload { field: Field::SourceAddress, into: Register(0) },
        E::Payload { field: Field::DestinationAddress, into: Register(batch.family.words()) },
    ];
    batch.add_rule(
        name,
        &join([&addresses, &[E::Contains { set: "hairpin".into(), key: Register(0) }, E::Masquerade]]),
    );
    let multicast = match batch.family {
        Family::V4 => IpNet::new_assert([224, 0, 0, 0].into(), 4),
        Family::V6 => IpNet::new_assert([0xff00, 0, 0, 0, 0, 0, 0, 0].into(), 8),
    };
    let egress = join([
        &E::within(Field::SourceAddress, config.cluster_cidr, Comparison::Equal),
        &E::within(Field::DestinationAddress, config.cluster_cidr, Comparison::NotEqual),
        &E::within(Field::DestinationAddress, multicast, Comparison::NotEqual),
        &[E::Masquerade],
    ]);
    if config.has_pods {
        batch.add_rule(name, &egress);
    }
    if batch.family == Family::V4 {
        let leaving = [E::OutputInterface { into: r }, E::not_equal(r, interface("lo"))];
        let from_loopback = E::within(Field::SourceAddress, LOOPBACK, Comparison::Equal);
        batch.add_rule(name, &join([&leaving, &from_loopback, &[E::Masquerade]]));
    }
}

fn reject_rules(batch: &mut Batch, config: &RulesetConfig) {
    let r = Register(0);
    let tcp = [E::L4Protocol { into: r }, E::equal(r, [libc::IPPROTO_TCP as u8])];
    batch.add_rule("refuse", &join([&tcp, &[E::RejectWithReset]]));
    batch.add_rule("refuse", &[E::RejectWithPortUnreachable]);
    let reject = || E::Verdict(Verdict::Goto("refuse".into()));
    for (name, number) in [("filter-forward", hook::FORWARD), ("filter-output", hook::OUTPUT)] {
        batch.add_chain(name, Some(Hook { kind: "filter", number, priority: 0 }));
        let mut to_service = vec![
            E::Payload { field: Field::DestinationAddress, into: r },
            E::Contains { set: SERVICE_RANGES.into(), key: r },
        ];
        to_service.extend(config.dns.map(|dns| E::not_equal(r, dns.ip().bytes())));
        batch.add_rule(name, &join([&to_service, &[reject()]]));
        let rejected = E::Contains { set: "rejected".into(), key: Register(0) };
        // An external address may be that of a host with open connections.
        batch
            .add_rule(name, &join([&E::is_new(), &frontend_key(batch.family, false), &[rejected, reject()]]));
    }
    // A packet outside the TCP window would pass untranslated, and the receiver would reset the client's
    // connection.
    batch.add_rule("filter-forward", &join([&E::is_invalid(), &[E::Verdict(Verdict::Drop)]]));
}

fn raw_rules(batch: &mut Batch, config: &RulesetConfig) {
    let r = Register(0);
    let chains = [("raw-prerouting", hook::PREROUTING), ("raw-output", hook::OUTPUT)];
    for (name, number) in chains {
        batch.add_chain(name, Some(Hook { kind: "filter", number, priority: -300 }));
        // A translated address or port needs connection tracking.
        let Some(dns) = config.dns.filter(|dns| dns.port() == DNS_PORT && !config.has_dns_pod) else {
            continue;
        };
        let sides =
            [(Field::DestinationAddress, Field::DestinationPort), (Field::SourceAddress, Field::SourcePort)];
        // kube-proxy rejects new connections to the Service of the cluster DNS, which has no endpoints, but not untracked ones.
        let protocols = [Protocol::Udp].into_iter().chain((!config.has_services).then_some(Protocol::Tcp));
        for (protocol, (address, port)) in protocols.flat_map(|protocol| sides.map(|side| (protocol, side))) {
            let expressions = [
                E::Payload { field: address, into: r },
                E::equal(r, dns.ip().bytes()),
                E::L4Protocol { into: r },
                E::equal(r, [protocol.number()]),
                E::Payload { field: port, into: r },
                E::equal(r, DNS_PORT.to_be_bytes()),
                E::Untracked,
            ];
            batch.add_rule(name, &expressions);
        }
    }
    if batch.family == Family::V6 {
        // IPv6 has no reverse path filter.
        let from_pod = [E::InputInterface { into: r }, E::equal(r, NODE_LINK_PREFIX)];
        let is_spoofed = [E::ReversePath { into: r }, E::equal(r, [0; 4]), E::Verdict(Verdict::Drop)];
        return batch.add_rule("raw-prerouting", &join([&from_pod, &is_spoofed]));
    }
    // Pod links have local routing of 127.0.0.0/8 for host ports; packets from outside must not use it.
    let from_network = [E::InputInterface { into: r }, E::not_equal(r, interface("lo"))];
    let to_loopback = E::within(Field::DestinationAddress, LOOPBACK, Comparison::Equal);
    batch.add_rule("raw-prerouting", &join([&from_network, &to_loopback, &[E::Verdict(Verdict::Drop)]]));
}

/// Writes the changes that apply `delta` to the table of the batch's family.
pub fn apply_delta(batch: &mut Batch, delta: &Delta, random: RandomSource) {
    let family = batch.family;
    let mut changes = Changes::default();
    let old_classes = || delta.old_classes.iter().filter(|(class, _)| class.family == family);
    for (class, id) in delta.new_classes.iter().filter(|(class, _)| class.family == family) {
        add_class(batch, *class, random);
        let verdict = Value::Verdict(Verdict::Goto(chain_name(*class)));
        changes.add("classes", number(*id), verdict);
    }
    for (_, id) in old_classes() {
        changes.delete("classes", number(*id));
    }
    for (slot, (old, new)) in delta.slots.iter().filter(|(slot, _)| slot.frontend.address.family() == family)
    {
        changes.slot(*slot, old.as_ref(), new.as_ref());
    }
    for address in delta.old_local.iter().filter(|address| address.family() == family) {
        changes.delete("hairpin", hairpin_bytes(*address));
    }
    for address in delta.new_local.iter().filter(|address| address.family() == family) {
        changes.add("hairpin", hairpin_bytes(*address), Value::Nothing);
    }
    for (set, keys) in changes.deleted {
        batch.delete_elements(set, keys);
    }
    for (set, elements) in changes.added {
        batch.add_elements(set, elements);
    }
    for (class, _) in old_classes() {
        batch.delete_chain(&chain_name(*class));
    }
}

/// Adds the chain that balances over a number of endpoints.
pub fn add_class(batch: &mut Batch, class: Class, random: RandomSource) {
    let name = chain_name(class);
    let draws = random.draws(after_frontend(class.family), class.endpoints);
    batch.add_chain(&name, None);
    if class.masquerade == Masquerade::ThisNode {
        for rule in balancing_rules(class, &draws, MASQUERADE_MARK) {
            batch.add_rule(&name, &join([&E::is_local(FibSide::Source), &rule]));
        }
    }
    let mark = if class.masquerade == Masquerade::Always { MASQUERADE_MARK } else { 0 };
    for rule in balancing_rules(class, &draws, mark) {
        batch.add_rule(&name, &rule);
    }
}

/// Returns the rules that choose an endpoint, and leave the packet with `mark`.
fn balancing_rules(class: Class, draws: &[Vec<E>], mark: u32) -> Vec<Vec<E>> {
    if let Some(seconds) = class.affinity_seconds {
        return affinity_rules(class, draws, mark, u64::from(seconds) * 1000);
    }
    let key = frontend_key(class.family, class.any_address);
    let choose = [E::Lookup { map: sets(class.scope).endpoints, key: Register(0), into: CHOSEN }];
    draws.iter().map(|draw| join([&key, draw, &choose, &translate(class.family, mark)])).collect()
}

/// Returns the rules for session affinity: use the remembered endpoint if it still exists; else choose a random
/// one and remember it; else (if @affinity is full) choose a random one. The mark is the number of an endpoint.
fn affinity_rules(class: Class, draws: &[Vec<E>], mark: u32, timeout_ms: u64) -> Vec<Vec<E>> {
    let key = frontend_key(class.family, class.any_address);
    let translate = translate(class.family, mark);
    let client_key =
        join([&key, &[E::Payload { field: Field::SourceAddress, into: after_frontend(class.family) }]]);
    let by_mark = [E::Mark { into: MARK }, E::Lookup { map: "sticky-endpoints", key: MARK, into: CHOSEN }];
    let store = |op| E::Dynset { map: "affinity", op, key: Register(0), value: MARK, timeout_ms };
    let remembered = [E::Lookup { map: "affinity", key: Register(0), into: MARK }, E::SetMark { from: MARK }];
    let known = join([&client_key, &remembered, &by_mark, &[store(DynsetOp::Update)], &translate]);
    let choose = [
        E::Lookup { map: sets(class.scope).sticky, key: Register(0), into: MARK },
        E::SetMark { from: MARK },
    ];
    let replace = [store(DynsetOp::Delete), store(DynsetOp::Add)];
    let new =
        draws.iter().map(|draw| join([&key, draw, &choose, &by_mark, &client_key, &replace, &translate]));
    let without_affinity = draws.iter().map(|draw| join([&key, draw, &choose, &by_mark, &translate]));
    [known].into_iter().chain(new).chain(without_affinity).collect()
}

/// Translates the destination to the chosen endpoint. The mark, used as a map key before, is set to `mark`.
fn translate(family: Family, mark: u32) -> [E; 3] {
    [
        E::Immediate { into: MARK, value: number(mark) },
        E::SetMark { from: MARK },
        E::Dnat { address: CHOSEN, port: Register(CHOSEN.0 + family.words()) },
    ]
}

/// Returns the name of a class's chain: `balance-3`, `balance-3-outside`, `balance-2-node-masquerade`,
/// `balance-1-sticky10800`.
pub fn chain_name(class: Class) -> String {
    let mut name = format!("balance-{}", class.endpoints);
    if class.any_address {
        name.push_str("-node");
    }
    match class.scope {
        Scope::Inside => {}
        Scope::Outside => name.push_str("-outside"),
        Scope::HostPort => name.push_str("-host"),
    }
    match class.masquerade {
        Masquerade::Never => {}
        Masquerade::ThisNode => name.push_str("-masquerade-local"),
        Masquerade::Always => name.push_str("-masquerade"),
    }
    if let Some(seconds) = class.affinity_seconds {
        name.push_str(&format!("-sticky{seconds}"));
    }
    name
}

/// Loads the packet's frontend into the first registers.
fn frontend_key(family: Family, any_address: bool) -> [E; 3] {
    [
        match any_address {
            true => E::Immediate { into: Register(0), value: family.unspecified().bytes() },
            false => E::Payload { field: Field::DestinationAddress, into: Register(0) },
        },
        E::L4Protocol { into: Register(family.words()) },
        E::Payload { field: Field::DestinationPort, into: Register(family.words() + 1) },
    ]
}

fn after_frontend(family: Family) -> Register {
    Register(family.words() + 2)
}

fn join<const N: usize>(parts: [&[E]; N]) -> Vec<E> {
    parts.concat()
}
