//! A loaded routing table. It takes over the connections, TLS sessions and metrics of the previous one.

use super::{metrics::RouteMetrics, pool::Pool};
use crate::{
    config::{Backend, Config, Entry, Listener, Protocol, Rule},
    hosts, tls,
};
use rustls::ServerConfig;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

#[derive(Default)]
pub struct Routing {
    pub config: Config,
    /// One for each upstream, termination and rule of `config`.
    pub pools: Vec<Arc<Pool>>,
    pub servers: Vec<Arc<ServerConfig>>,
    pub routes: Vec<Arc<RouteMetrics>>,
}

impl Routing {
    pub fn new(config: Config, previous: &Routing) -> Result<Self, String> {
        let servers: HashMap<_, _> = previous.config.terminations.iter().zip(&previous.servers).collect();
        let servers = config.terminations.iter().map(|termination| match servers.get(termination) {
            Some(known) => Ok(Arc::clone(known)),
            None => tls::server(termination),
        });
        let servers = servers.collect::<Result<_, _>>()?;
        let identity = config.client_certificate.as_ref();
        let old = previous.config.upstreams.iter().zip(&previous.pools);
        let old = old.filter(|_| identity == previous.config.client_certificate.as_ref());
        let old: HashMap<_, _> =
            old.map(|(u, pool)| ((&u.name, &u.salt, u.is_http2, &u.tls), &**pool)).collect();
        let pools = config.upstreams.iter().map(|u| {
            Pool::new(u, identity, old.get(&(&u.name, &u.salt, u.is_http2, &u.tls)).copied()).map(Arc::new)
        });
        let pools = pools.collect::<Result<_, _>>()?;
        let mut known: HashMap<_, _> =
            previous.routes.iter().map(|route| (&route.name, route.clone())).collect();
        let routes = config
            .rules
            .iter()
            .map(|rule| known.entry(&rule.route).or_insert_with(|| RouteMetrics::new(&rule.route)).clone());
        let routes = routes.collect();
        Ok(Self { config, pools, servers, routes })
    }

    /// Returns the names of the routes that `other` lacks.
    pub fn routes_without<'a>(&'a self, other: &'a Routing) -> impl Iterator<Item = &'a str> {
        let kept: HashSet<&str> = other.routes.iter().map(|route| route.name.as_str()).collect();
        self.routes.iter().map(|route| route.name.as_str()).filter(move |name| !kept.contains(name))
    }

    pub fn listener(&self, number: u16, protocol: Protocol, host: &str) -> Option<Listener> {
        let port =
            self.config.ports.iter().find(|port| (port.number, port.protocol) == (number, protocol))?;
        hosts::lookup(&port.listeners, host, self.config.flavor).next().copied()
    }

    /// Returns the entries of a listener for a host, in the order of precedence.
    pub fn entries(&self, listener: Listener, host: &str) -> impl Iterator<Item = &Entry> {
        hosts::lookup(&self.config.tables[listener.table], host, self.config.flavor).flatten()
    }
}

/// Chooses a backend by weight.
pub fn choose_backend(rule: &Rule) -> Option<&Backend> {
    if let [only] = &rule.backends[..] {
        return (only.weight > 0).then_some(only);
    }
    let total: u64 = rule.backends.iter().map(|backend| u64::from(backend.weight)).sum();
    let mut point = (total > 0).then(|| rand::random_range(0..total))?;
    rule.backends.iter().find(|backend| match point.checked_sub(backend.weight.into()) {
        Some(rest) => {
            point = rest;
            false
        }
        None => true,
    })
}
