//! The cluster's DNS zone: answers queries from the entries of all Services. Pure.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::OnceLock;

use corefile::Domain;
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::entry::{EndpointName, Entry, PortName};
use super::message;

/// TTL of records, in seconds. Short, because endpoints change.
const TTL_SECONDS: u32 = 5;
/// Version of the Kubernetes DNS-Based Service Discovery specification that the zone implements.
const DNS_VERSION: &str = "1.1.0";
/// Maximum number of CNAMEs followed within the zone.
const MAX_CNAMES: usize = 8;

/// Configuration of the zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ZoneConfig {
    /// Cluster domain, for example `cluster.local`.
    pub domain: String,
    pub dns_ip: IpAddr,
    /// Networks whose reverse lookups are answered authoritatively and never forwarded.
    pub own_networks: Vec<IpNet>,
}

/// Answer to a query.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Records {
        answers: Vec<Record>,
        additionals: Vec<Record>,
    },
    /// A CNAME to a name outside the zone: the caller resolves `target` and appends the result to `answers`.
    Cname {
        answers: Vec<Record>,
        target: Name,
    },
    /// NODATA: the name exists, but has no records of the requested type.
    NoData,
    /// NXDOMAIN: the name does not exist.
    NxDomain,
    /// The name is outside the zone.
    OutsideZone,
}

/// DNS entries of all Services.
pub struct Zone {
    domain: Vec<String>,
    config: ZoneConfig,
    /// Entries by namespace and Service name. A namespace without Services does not exist in DNS.
    namespaces: HashMap<String, HashMap<String, Entry>>,
    /// Names by address, for reverse lookups.
    reverse: HashMap<IpAddr, BTreeSet<String>>,
    serial: u32,
    /// Result of [`Zone::encoded_soa`] for this serial number.
    encoded_soa: OnceLock<message::Record>,
}

impl Zone {
    pub fn new(config: ZoneConfig) -> Self {
        let domain = labels_of_text(&config.domain);
        Self {
            domain,
            config,
            namespaces: HashMap::new(),
            reverse: HashMap::new(),
            serial: 1,
            encoded_soa: OnceLock::new(),
        }
    }

    /// Sets the entry of a Service; `None` removes it.
    pub fn set(&mut self, namespace: &str, name: &str, entry: Option<Entry>) {
        let services = self.namespaces.entry(namespace.to_owned()).or_default();
        let old = match &entry {
            Some(entry) => services.insert(name.to_owned(), entry.clone()),
            None => services.remove(name),
        };
        if services.is_empty() {
            self.namespaces.remove(namespace);
        }
        let service = format!("{name}.{namespace}.svc.{}", self.config.domain);
        for (address, host) in old.iter().flat_map(|e| reverse_names(e, &service)) {
            if let Some(names) = self.reverse.get_mut(&address) {
                names.remove(&host);
                if names.is_empty() {
                    self.reverse.remove(&address);
                }
            }
        }
        for (address, host) in entry.iter().flat_map(|e| reverse_names(e, &service)) {
            self.reverse.entry(address).or_default().insert(host);
        }
        self.serial = self.serial.wrapping_add(1);
        self.encoded_soa.take();
    }

    /// Answers a query for `name`, which is compared without regard to case.
    pub fn answer(&self, name: &Name, kind: RecordType) -> Answer {
        let mut answers = Vec::new();
        let mut current = Cow::Borrowed(name);
        for _ in 0..MAX_CNAMES {
            match self.answer_name(&current, kind) {
                Answer::Cname { answers: cname, target } => {
                    answers.extend(cname);
                    if !self.contains(&target) {
                        return Answer::Cname { answers, target };
                    }
                    current = Cow::Owned(target);
                }
                Answer::Records { answers: found, additionals } => {
                    answers.extend(found);
                    return Answer::Records { answers, additionals };
                }
                other if answers.is_empty() => return other,
                _ => break,
            }
        }
        Answer::Records { answers, additionals: Vec::new() }
    }

    /// Returns the SOA record that accompanies a negative answer.
    pub fn encoded_soa(&self) -> message::Record {
        self.encoded_soa.get_or_init(|| (&self.soa()).try_into().expect("its names are valid")).clone()
    }

    fn soa(&self) -> Record {
        let apex = fqdn(&self.config.domain);
        let server = format!("ns.dns.{}", self.config.domain);
        let mail = format!("hostmaster.{}", self.config.domain);
        let soa = SOA::new(fqdn(&server), fqdn(&mail), self.serial, 7200, 1800, 86_400, TTL_SECONDS);
        record(apex, RData::SOA(soa))
    }

    /// Returns whether `name` is in the cluster domain.
    pub fn contains(&self, name: &Name) -> bool {
        self.below_domain(&labels(&name.to_lowercase())).is_some()
    }

    /// Returns the labels before the cluster domain.
    fn below_domain<'l>(&self, labels: &'l [&'l str]) -> Option<&'l [&'l str]> {
        let (inner, domain) = labels.split_at(labels.len().checked_sub(self.domain.len())?);
        (self.domain == domain).then_some(inner)
    }

    /// Returns whether the server block of `zone` gets the names that the cluster does not have: it is for a part of the
    /// cluster domain, or for reverse lookups.
    pub fn delegates_to(&self, zone: &Domain) -> bool {
        let domain = Domain::new(&self.config.domain);
        zone.is_reverse() || (domain.contains(zone) && domain != *zone)
    }

    fn answer_name(&self, name: &Name, kind: RecordType) -> Answer {
        let lowercase = name.to_lowercase();
        let labels = labels(&lowercase);
        if let Some(address) = reverse_address(&labels) {
            return self.answer_reverse(name, address, kind);
        }
        let Some(inner) = self.below_domain(&labels) else { return Answer::OutsideZone };
        match inner[..] {
            [] => self.answer_apex(name, kind),
            ["dns-version"] if kind == RecordType::TXT => {
                let text = TXT::try_new([DNS_VERSION.as_bytes()].into_iter()).expect("the version is short");
                single(record(name.clone(), RData::TXT(text)))
            }
            ["dns-version" | "svc" | "pod" | "dns"] => Answer::NoData,
            ["ns", "dns"] => addresses(name, kind, [self.config.dns_ip]),
            [namespace, "svc" | "pod"] => match self.namespaces.contains_key(namespace) {
                true => Answer::NoData,
                false => Answer::NxDomain,
            },
            [host, _namespace, "pod"] => match parse_dashed_address(host) {
                Some(address) => addresses(name, kind, [address]),
                None => Answer::NxDomain,
            },
            [ref host @ .., service, namespace, "svc"] => {
                match self.namespaces.get(namespace).and_then(|services| services.get(service)) {
                    Some(entry) => {
                        self.answer_service(name, kind, host, &[service, namespace].join("."), entry)
                    }
                    None => Answer::NxDomain,
                }
            }
            _ => Answer::NxDomain,
        }
    }

    fn answer_apex(&self, name: &Name, kind: RecordType) -> Answer {
        let server = fqdn(&format!("ns.dns.{}", self.config.domain));
        match kind {
            RecordType::SOA => single(self.soa()),
            RecordType::NS => Answer::Records {
                answers: vec![record(name.clone(), RData::NS(NS(server.clone())))],
                additionals: vec![record(server, address_data(self.config.dns_ip))],
            },
            _ => Answer::NoData,
        }
    }

    /// `host`: the labels before the name of the Service.
    fn answer_service(
        &self,
        name: &Name,
        kind: RecordType,
        host: &[&str],
        service: &str,
        entry: &Entry,
    ) -> Answer {
        if let Some(target) = &entry.external_name {
            return match (host, kind) {
                ([], RecordType::CNAME) => single(record(name.clone(), RData::CNAME(CNAME(fqdn(target))))),
                ([], _) => {
                    let target = fqdn(target);
                    let cname = record(name.clone(), RData::CNAME(CNAME(target.clone())));
                    Answer::Cname { answers: vec![cname], target }
                }
                _ => Answer::NxDomain,
            };
        }
        match host {
            // The specification requires NXDOMAIN: some resolvers would not try the next search domain after NODATA.
            _ if entry.is_headless() && entry.endpoints.is_empty() => Answer::NxDomain,
            [] if kind == RecordType::SRV => self.answer_srv(name, service, entry, None, |_| true),
            [] if entry.is_headless() => addresses(name, kind, entry.endpoints.iter().map(|e| e.address)),
            [] => addresses(name, kind, entry.cluster_ips.iter().copied()),
            [protocol] if protocol.starts_with('_') => {
                match all_ports(entry).any(|p| p.protocol == protocol[1..]) {
                    true => Answer::NoData,
                    false => Answer::NxDomain,
                }
            }
            [host] => {
                let found: BTreeSet<IpAddr> =
                    entry.endpoints.iter().filter(|e| e.host == *host).map(|e| e.address).collect();
                match kind {
                    _ if found.is_empty() => Answer::NxDomain,
                    RecordType::SRV => self.answer_srv(name, service, entry, Some(host), |_| true),
                    _ => addresses(name, kind, found),
                }
            }
            // As in CoreDNS, the underscores are optional, and the name also has the addresses.
            [port, protocol] => {
                let [port, protocol] = [port, protocol].map(|label| label.strip_prefix('_').unwrap_or(label));
                let matches = |p: &PortName| p.name == port && p.protocol == protocol;
                match all_ports(entry).any(matches) {
                    false => Answer::NxDomain,
                    true if kind == RecordType::SRV => self.answer_srv(name, service, entry, None, matches),
                    true if entry.is_headless() => {
                        let serving = entry.endpoints.iter().filter(|e| e.ports.iter().any(matches));
                        addresses(name, kind, serving.map(|e| e.address))
                    }
                    true => addresses(name, kind, entry.cluster_ips.iter().copied()),
                }
            }
            _ => Answer::NxDomain,
        }
    }

    /// `only`: the host name of one endpoint.
    fn answer_srv(
        &self,
        name: &Name,
        service: &str,
        entry: &Entry,
        only: Option<&str>,
        matches: impl Fn(&PortName) -> bool,
    ) -> Answer {
        let base = format!("{service}.svc.{}", self.config.domain);
        let mut found: BTreeSet<(String, u16)> = BTreeSet::new();
        let mut additionals: BTreeSet<(String, IpAddr)> = BTreeSet::new();
        if entry.is_headless() || only.is_some() {
            let endpoints = entry.endpoints.iter().filter(|e| only.is_none_or(|host| e.host == host));
            for EndpointName { host, address, ports } in endpoints {
                let target = format!("{host}.{base}");
                for port in ports.iter().filter(|p| matches(p)) {
                    found.insert((target.clone(), port.number));
                    additionals.insert((target.clone(), *address));
                }
            }
        } else {
            found.extend(entry.ports.iter().filter(|p| matches(p)).map(|p| (base.clone(), p.number)));
            additionals.extend(entry.cluster_ips.iter().map(|a| (base.clone(), *a)));
        }
        if found.is_empty() {
            return Answer::NoData;
        }
        let weight = (100 / found.len().min(100)) as u16;
        let srv = |(target, port): &(String, u16)| {
            record(name.clone(), RData::SRV(SRV::new(0, weight, *port, fqdn(target))))
        };
        Answer::Records {
            answers: found.iter().map(srv).collect(),
            additionals: additionals.iter().map(|(n, a)| record(fqdn(n), address_data(*a))).collect(),
        }
    }

    fn answer_reverse(&self, name: &Name, address: IpAddr, kind: RecordType) -> Answer {
        match self.reverse.get(&address) {
            Some(_) if kind != RecordType::PTR => Answer::NoData,
            Some(names) => Answer::Records {
                answers: names.iter().map(|n| record(name.clone(), RData::PTR(PTR(fqdn(n))))).collect(),
                additionals: Vec::new(),
            },
            None if self.config.own_networks.iter().any(|n| n.contains(&address)) => Answer::NxDomain,
            None => Answer::OutsideZone,
        }
    }
}

/// Returns the PTR names of a Service: a cluster IP has the name of the Service, an endpoint has its own.
fn reverse_names<'a>(entry: &'a Entry, service: &'a str) -> impl Iterator<Item = (IpAddr, String)> + 'a {
    let cluster = entry.cluster_ips.iter().map(move |a| (*a, service.to_owned()));
    cluster.chain(entry.endpoints.iter().map(move |e| (e.address, format!("{}.{service}", e.host))))
}

fn all_ports(entry: &Entry) -> impl Iterator<Item = &PortName> {
    let of_endpoints = entry.endpoints.iter().filter(|_| entry.is_headless()).flat_map(|e| &e.ports);
    entry.ports.iter().chain(of_endpoints)
}

fn single(record: Record) -> Answer {
    Answer::Records { answers: vec![record], additionals: Vec::new() }
}

/// Returns the addresses of the requested family. The name exists, so that an empty result is `NoData`.
fn addresses(name: &Name, kind: RecordType, all: impl IntoIterator<Item = IpAddr>) -> Answer {
    let is_requested = |a: &IpAddr| match kind {
        RecordType::A => a.is_ipv4(),
        RecordType::AAAA => a.is_ipv6(),
        RecordType::ANY => true,
        _ => false,
    };
    let unique: BTreeSet<IpAddr> = all.into_iter().filter(is_requested).collect();
    let answers: Vec<Record> = unique.into_iter().map(|a| record(name.clone(), address_data(a))).collect();
    if answers.is_empty() { Answer::NoData } else { Answer::Records { answers, additionals: Vec::new() } }
}

fn record(name: Name, data: RData) -> Record {
    Record::from_rdata(name, TTL_SECONDS, data)
}

pub fn address_data(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(a) => RData::A(A(a)),
        IpAddr::V6(a) => RData::AAAA(AAAA(a)),
    }
}

/// Converts text to a fully qualified name. Invalid names (the API server rejects them) become the root,
/// which has no addresses.
pub fn fqdn(text: &str) -> Name {
    let mut name = Name::from_ascii(text).unwrap_or_else(|_| Name::root());
    name.set_fqdn(true);
    name
}

fn labels(name: &Name) -> Vec<&str> {
    name.iter().map(|label| str::from_utf8(label).unwrap_or("\u{fffd}")).collect()
}

fn labels_of_text(text: &str) -> Vec<String> {
    text.split('.').filter(|l| !l.is_empty()).map(str::to_lowercase).collect()
}

/// Parses the first label of a pod's name as an address: `10-244-1-2`, or IPv6 with dashes for colons.
fn parse_dashed_address(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    v4.or_else(|| label.replace('-', ":").parse::<Ipv6Addr>().ok().map(IpAddr::V6))
}

/// Parses a name under `in-addr.arpa` or `ip6.arpa` as an address.
fn reverse_address(labels: &[&str]) -> Option<IpAddr> {
    match labels {
        [d, c, b, a, "in-addr", "arpa"] => format!("{a}.{b}.{c}.{d}").parse().ok().map(IpAddr::V4),
        [nibbles @ .., "ip6", "arpa"] if nibbles.len() == 32 => {
            let digits: String = nibbles.iter().rev().copied().collect();
            u128::from_str_radix(&digits, 16).ok().map(|bits| IpAddr::V6(bits.into()))
        }
        _ => None,
    }
}
