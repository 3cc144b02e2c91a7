//! Assembles a routing table, and resolves Services to their endpoints.

use super::objects::{Lookup, name, namespace};
use gateway::{
    config::{
        Address, Config, Filter, Listener, Port, Protocol, Rule, Step, Table, Termination, Upstream,
        UpstreamTls,
    },
    hosts::Flavor,
};
use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{Service, ServicePort},
    discovery::v1::EndpointSlice,
};
use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
};

/// Filters with more JSON than this are shared.
const COPIED_BYTES: usize = 100;

pub struct Builder {
    pub config: Config,
    /// False for a table that only serves to estimate its size.
    pub has_endpoints: bool,
    upstreams: HashMap<UpstreamKey, usize>,
    filters: HashMap<String, usize>,
    terminations: HashMap<Termination, usize>,
}

type UpstreamKey = (String, bool, Option<UpstreamTls>, Option<Vec<IpNet>>);

impl Builder {
    pub fn new(flavor: Flavor) -> Self {
        let config = Config { flavor, ..Config::default() };
        Self {
            config,
            has_endpoints: true,
            upstreams: HashMap::new(),
            filters: HashMap::new(),
            terminations: HashMap::new(),
        }
    }

    pub fn rule(&mut self, rule: Rule) -> usize {
        push(&mut self.config.rules, rule)
    }

    /// Returns the filter if it is small, or else a reference to its only copy.
    pub fn share(&mut self, filter: Filter) -> Filter {
        let json = serde_json::to_string(&filter).expect("filters have only text as keys");
        if json.len() <= COPIED_BYTES {
            return filter;
        }
        Filter::Shared(
            *self.filters.entry(json).or_insert_with(|| push(&mut self.config.shared_filters, filter)),
        )
    }

    pub fn script(&mut self, steps: &[Step]) -> usize {
        push(&mut self.config.scripts, steps.to_vec())
    }

    pub fn table(&mut self, table: Table) -> usize {
        push(&mut self.config.tables, table)
    }

    pub fn termination(&mut self, termination: Termination) -> usize {
        let all = &mut self.config.terminations;
        *self.terminations.entry(termination).or_insert_with_key(|new| push(all, new.clone()))
    }

    /// Adds a listener, unless the port has one for this host.
    pub fn listen(&mut self, number: u16, protocol: Protocol, host: &str, listener: Listener) {
        let ports = &mut self.config.ports;
        let known = ports.iter().position(|port| (port.number, port.protocol) == (number, protocol));
        let index = known.unwrap_or_else(|| push(ports, Port { number, protocol, listeners: [].into() }));
        ports[index].listeners.entry(host.to_owned()).or_insert(listener);
    }

    /// Adds a server at `HOST:PORT`, which must not be in the `refused` networks.
    pub fn external(
        &mut self,
        address: String,
        refused: &[IpNet],
        is_http2: bool,
        tls: Option<UpstreamTls>,
    ) -> usize {
        let key = (address.clone(), is_http2, tls, Some(refused.to_vec()));
        self.upstream(key, || (String::new(), vec![Address::External(address)]))
    }

    pub fn service(
        &mut self,
        lookup: &dyn Lookup,
        service: &Service,
        port: &ServicePort,
        is_http2: bool,
        tls: Option<UpstreamTls>,
    ) -> usize {
        let metadata = &service.metadata;
        let suffix = if protocol(port) == "UDP" { "/UDP" } else { "" };
        let name = format!("{}/{}:{}{suffix}", namespace(metadata), name(metadata), port.port);
        let is_http2 = is_http2 || matches!(port.app_protocol.as_deref(), Some("kubernetes.io/h2c" | "grpc"));
        let salt = metadata.uid.clone().unwrap_or_default();
        let has_endpoints = self.has_endpoints;
        self.upstream((name, is_http2, tls, None), || {
            (salt, if has_endpoints { endpoints(lookup, service, port) } else { Vec::new() })
        })
    }

    fn upstream(&mut self, key: UpstreamKey, resolve: impl FnOnce() -> (String, Vec<Address>)) -> usize {
        let all = &mut self.config.upstreams;
        *self.upstreams.entry(key).or_insert_with_key(|key| {
            let ((name, is_http2, tls, external), (salt, endpoints)) = (key.clone(), resolve());
            push(all, Upstream { name, salt, endpoints, is_http2, tls, external })
        })
    }
}

/// Returns the endpoints that a new plan would give to the upstream `NAMESPACE/SERVICE:PORT`, while that port exists.
pub fn current_endpoints(lookup: &dyn Lookup, upstream: &str) -> Option<Vec<Address>> {
    let (namespace, rest) = upstream.split_once('/')?;
    let (name, rest) = rest.split_once(':')?;
    let (number, wanted) = rest.split_once('/').unwrap_or((rest, "TCP"));
    let service = lookup.service(namespace, name)?;
    let port = ports(&service).find(|port| Ok(port.port) == number.parse() && protocol(port) == wanted)?;
    Some(endpoints(lookup, &service, port))
}

fn push<T>(list: &mut Vec<T>, item: T) -> usize {
    list.push(item);
    list.len() - 1
}

pub fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

pub fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

pub fn external_name(service: &Service) -> Option<&str> {
    service
        .spec
        .as_ref()
        .filter(|spec| spec.type_.as_deref() == Some("ExternalName"))?
        .external_name
        .as_deref()
}

/// Returns the ready endpoints or, if there are none, the terminating ones that still serve. A pod with two addresses
/// counts once: with that of the Service's first family.
fn endpoints(lookup: &dyn Lookup, service: &Service, port: &ServicePort) -> Vec<Address> {
    let slices = lookup.slices(namespace(&service.metadata), name(&service.metadata));
    let mut found = BTreeSet::new();
    for slice in &slices {
        found.extend(serving(slice, port));
    }
    let family = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref()?.first());
    let is_first_family = |address: &SocketAddr| family.is_none_or(|f| (f == "IPv6") == address.is_ipv6());
    let rank = |(address, is_ready): &(SocketAddr, bool)| (*is_ready, is_first_family(address));
    let best = found.iter().map(rank).max();
    found.iter().filter(|endpoint| Some(rank(endpoint)) == best).map(|(a, _)| Address::Socket(*a)).collect()
}

/// Returns the serving endpoints of a slice, and whether each is ready.
fn serving(slice: &EndpointSlice, port: &ServicePort) -> Vec<(SocketAddr, bool)> {
    let wanted = port.name.as_deref().unwrap_or_default();
    let target = slice.ports.iter().flatten().find(|port| port.name.as_deref().unwrap_or_default() == wanted);
    let Some(number) = target.and_then(|target| u16::try_from(target.port?).ok()) else { return Vec::new() };
    let endpoints = slice.endpoints.iter().flatten().filter_map(|endpoint| {
        let address: IpAddr = endpoint.addresses.first()?.parse().ok()?;
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        let is_ready = conditions.ready != Some(false);
        let is_draining = conditions.serving == Some(true) && conditions.terminating == Some(true);
        (is_ready || is_draining).then_some((SocketAddr::new(address, number), is_ready))
    });
    endpoints.collect()
}
