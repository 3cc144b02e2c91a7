//! Assembles a routing table, and resolves Services to their endpoints.

use super::objects::{Lookup, name, namespace};
use crate::{
    config::{Address, Config, Listener, Port, Protocol, Rule, Table, Termination, Upstream, UpstreamTls},
    hosts::Flavor,
};
use k8s_openapi::api::{
    core::v1::{Service, ServicePort},
    discovery::v1::EndpointSlice,
};
use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
};

pub struct Builder {
    pub config: Config,
    upstreams: HashMap<(String, bool, Option<UpstreamTls>), usize>,
    terminations: HashMap<Termination, usize>,
}

impl Builder {
    pub fn new(flavor: Flavor) -> Self {
        let config = Config { flavor, ..Config::default() };
        Self { config, upstreams: HashMap::new(), terminations: HashMap::new() }
    }

    pub fn rule(&mut self, rule: Rule) -> usize {
        push(&mut self.config.rules, rule)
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

    /// Adds a server outside the cluster; `address` is `HOST:PORT`.
    pub fn external(&mut self, address: String, is_http2: bool, tls: Option<UpstreamTls>) -> usize {
        self.upstream(address.clone(), is_http2, tls, || (String::new(), vec![Address::External(address)]))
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
        self.upstream(name, is_http2, tls, || (salt, endpoints(lookup, service, port)))
    }

    fn upstream(
        &mut self,
        name: String,
        is_http2: bool,
        tls: Option<UpstreamTls>,
        resolve: impl FnOnce() -> (String, Vec<Address>),
    ) -> usize {
        let all = &mut self.config.upstreams;
        *self.upstreams.entry((name, is_http2, tls)).or_insert_with_key(|(name, _, tls)| {
            let (salt, endpoints) = resolve();
            push(all, Upstream { name: name.clone(), salt, endpoints, is_http2, tls: tls.clone() })
        })
    }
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
