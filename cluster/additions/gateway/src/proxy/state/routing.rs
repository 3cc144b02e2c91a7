//! A loaded routing table. It takes over the connections, TLS sessions and metrics of the previous one.

use super::metrics::RouteMetrics;
use crate::proxy::upstream::pool::Pool;
use crate::{
    config::{Address, Backend, Config, Entry, Listener, Protocol, Rule},
    hosts, tls,
};
use arc_swap::ArcSwap;
use rustls::ServerConfig;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    sync::{Arc, OnceLock},
};

/// TLS settings are made at the first handshake: a table can have thousands, and RSA keys load slowly.
type LazyServer = Arc<OnceLock<Result<Arc<ServerConfig>, String>>>;

#[derive(Default)]
pub struct Routing {
    pub config: Config,
    /// Of the table's file.
    pub digest: String,
    /// One for each upstream, termination and rule of `config`.
    pub pools: Vec<ArcSwap<Pool>>,
    servers: Vec<LazyServer>,
    pub routes: Vec<Arc<RouteMetrics>>,
    /// Indexes of the upstreams by name.
    upstreams: BTreeMap<String, Vec<usize>>,
}

impl Routing {
    pub fn new(config: Config, digest: String, previous: &Routing) -> Result<Self, String> {
        let servers: HashMap<_, _> = previous.config.terminations.iter().zip(&previous.servers).collect();
        let servers =
            config.terminations.iter().map(|termination| servers.get(termination).copied().cloned());
        let servers = servers.map(Option::unwrap_or_default).collect();
        let identity = config.client_certificate.as_ref();
        let old = previous.config.upstreams.iter().zip(&previous.pools);
        let old = old.filter(|_| identity == previous.config.client_certificate.as_ref());
        let old: HashMap<_, _> =
            old.map(|(u, pool)| ((&u.name, &u.salt, u.is_http2, &u.tls, &u.external), pool)).collect();
        let mut pools = Vec::new();
        let mut upstreams = BTreeMap::<_, Vec<_>>::new();
        for u in &config.upstreams {
            let pool = match old.get(&(&u.name, &u.salt, u.is_http2, &u.tls, &u.external)) {
                Some(pool) => pool.load().with_endpoints(&u.endpoints, &u.salt),
                None => Pool::new(u, identity)?,
            };
            upstreams.entry(u.name.clone()).or_default().push(pools.len());
            pools.push(ArcSwap::from_pointee(pool));
        }
        let mut known: HashMap<_, _> =
            previous.routes.iter().map(|route| (&route.name, route.clone())).collect();
        let routes = config
            .rules
            .iter()
            .map(|rule| known.entry(&rule.route).or_insert_with(|| RouteMetrics::new(&rule.route)).clone());
        let routes = routes.collect();
        Ok(Self { config, digest, pools, servers, routes, upstreams })
    }

    /// Replaces the endpoints of the upstreams with this name; `None` restores those of the table.
    pub fn set_endpoints(&self, name: &str, endpoints: Option<&Vec<Address>>) {
        for index in self.upstreams.get(name).into_iter().flatten() {
            let upstream = &self.config.upstreams[*index];
            let pool = self.pool(*index);
            let endpoints = endpoints.unwrap_or(&upstream.endpoints);
            if pool.endpoints.iter().map(|endpoint| &endpoint.address).ne(endpoints) {
                self.pools[*index].store(pool.with_endpoints(endpoints, &upstream.salt).into());
            }
        }
    }

    /// Returns the addresses to which new requests for the Service `NAMESPACE/NAME` go.
    pub fn addresses_of(&self, service: &str) -> HashSet<IpAddr> {
        let prefix = format!("{service}:");
        let mut addresses = HashSet::new();
        let upstreams =
            self.upstreams.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        for index in upstreams.flat_map(|(_, indexes)| indexes) {
            addresses.extend(self.pool(*index).endpoints.iter().filter_map(
                |endpoint| match endpoint.address {
                    Address::Socket(address) => Some(address.ip()),
                    Address::External(_) => None,
                },
            ));
        }
        addresses
    }

    pub fn pool(&self, upstream: usize) -> Arc<Pool> {
        self.pools[upstream].load_full()
    }

    pub fn has_endpoints(&self, upstream: Option<usize>) -> bool {
        upstream.is_some_and(|index| !self.pools[index].load().endpoints.is_empty())
    }

    pub fn server(&self, termination: usize) -> Result<Arc<ServerConfig>, String> {
        self.servers[termination].get_or_init(|| tls::server(&self.config.terminations[termination])).clone()
    }

    /// Returns the routes that `other` lacks.
    pub fn routes_without<'a>(&'a self, other: &'a Routing) -> impl Iterator<Item = &'a Arc<RouteMetrics>> {
        let kept: HashSet<&str> = other.routes.iter().map(|route| route.name.as_str()).collect();
        self.routes.iter().filter(move |route| !kept.contains(route.name.as_str()))
    }

    pub fn listener(&self, number: u16, protocol: Protocol, host: &str) -> Option<Listener> {
        let port =
            self.config.ports.iter().find(|port| (port.number, port.protocol) == (number, protocol))?;
        hosts::lookup(&port.listeners, host, self.config.flavor).next().map(|(_, listener)| *listener)
    }

    /// Returns the entries of a listener for a host, in the order of precedence.
    pub fn entries(&self, listener: Listener, host: &str) -> impl Iterator<Item = &Entry> {
        let table = &self.config.tables[listener.table];
        hosts::lookup(table, host, self.config.flavor).flat_map(|(key, entries)| {
            let original = entries.is_empty().then(|| table.get(self.config.aliases.get(key)?));
            original.flatten().unwrap_or(entries)
        })
    }

    /// Returns the host whose paths an alias has, or else the host itself.
    pub fn server_name<'a>(&'a self, host: &'a str) -> &'a str {
        let has_paths = || self.config.tables.iter().any(|table| table.contains_key(host));
        let of_wildcard = || self.config.aliases.get(hosts::wildcard(host)).filter(|_| !has_paths());
        let original = self.config.aliases.get(host).or_else(of_wildcard);
        original.filter(|name| !name.is_empty() && !name.starts_with('.')).map_or(host, String::as_str)
    }

    /// Chooses a backend by weight.
    pub fn choose_backend<'r>(&self, rule: &'r Rule) -> Option<&'r Backend> {
        if let [only] = &rule.backends[..] {
            return (only.weight > 0).then_some(only);
        }
        let total: u64 = rule.backends.iter().map(|backend| u64::from(backend.weight)).sum();
        let mut point = (total > 0).then(|| rand::random_range(0..total))?;
        let chosen = rule.backends.iter().find(|backend| match point.checked_sub(backend.weight.into()) {
            Some(rest) => {
                point = rest;
                false
            }
            None => true,
        });
        chosen
            .filter(|backend| !backend.is_canary || self.has_endpoints(backend.upstream))
            .or(rule.backends.first())
    }
}
