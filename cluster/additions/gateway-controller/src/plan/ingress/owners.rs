//! The namespace that had each host first. Its Ingresses decide on the host's certificate; a class can also reserve the
//! host's paths for it.

use super::{
    annotations::{boolean, peek},
    settings::aliases,
};
use crate::plan::objects::namespace;
use gateway::hosts;
use k8s_openapi::api::networking::v1::{Ingress, IngressRule};
use std::collections::{BTreeMap, HashMap};

pub struct Owners<'a> {
    /// By the key of the host: the namespace, and the position of its oldest Ingress with that host.
    hosts: HashMap<String, (&'a str, usize)>,
    is_reserving: bool,
}

pub fn rules(ingress: &Ingress) -> impl Iterator<Item = (&str, &IngressRule)> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.map(|rule| (hosts::key(rule.host.as_deref().unwrap_or_default()), rule))
}

/// Returns the host that `from-to-www-redirect` leads to this one.
pub fn www_counterpart(host: &str) -> Option<String> {
    let is_exact = !host.is_empty() && !host.starts_with('.');
    is_exact.then(|| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned))
}

/// Returns the keys of all hosts whose requests an Ingress wants.
pub fn claims(ingress: &Ingress) -> Vec<String> {
    let annotations = ingress.metadata.annotations.as_ref();
    let mut all: Vec<_> = rules(ingress).map(|(host, _)| host.to_owned()).collect();
    if all.is_empty() {
        return vec![String::new()];
    }
    if peek(annotations, "from-to-www-redirect").is_some_and(|value| boolean(value) == Ok(true)) {
        all.extend(rules(ingress).filter_map(|(host, _)| www_counterpart(host)));
    }
    all.extend(peek(annotations, "server-alias").and_then(|text| aliases(text).ok()).unwrap_or_default());
    all
}

impl<'a> Owners<'a> {
    /// A namespace keeps its `previous` hosts while it claims them: age alone would let it lose one to an older Ingress that
    /// is edited.
    pub fn new(
        oldest_first: &[&'a Ingress],
        previous: &BTreeMap<String, String>,
        is_reserving: bool,
    ) -> Self {
        let mut all = Vec::new();
        for (position, ingress) in oldest_first.iter().enumerate() {
            all.extend(
                claims(ingress).into_iter().map(|host| (host, namespace(&ingress.metadata), position)),
            );
        }
        all.sort_by_cached_key(|(host, namespace, _)| {
            previous.get(host).is_none_or(|owner| owner != namespace)
        });
        let mut owners = Self { hosts: HashMap::new(), is_reserving };
        for (host, namespace, position) in all {
            if owners.may_route(&host, namespace)
                || previous.get(&host).is_some_and(|owner| owner == namespace)
            {
                owners.hosts.entry(host).or_insert((namespace, position));
            }
        }
        owners
    }

    fn entry(&self, host: &str) -> Option<(&'a str, usize)> {
        self.hosts.get(host).or_else(|| self.hosts.get(hosts::wildcard(host))).copied()
    }

    pub fn of_host(&self, host: &str) -> Option<&'a str> {
        self.entry(host).map(|(namespace, _)| namespace)
    }

    /// Returns whether the host belongs to no other namespace.
    pub fn is_free_for(&self, host: &str, namespace: &str) -> bool {
        self.of_host(host).is_none_or(|owner| owner == namespace)
    }

    pub fn may_route(&self, host: &str, namespace: &str) -> bool {
        !self.is_reserving || self.is_free_for(host, namespace)
    }

    /// Returns whether an Ingress may provide a certificate for a host, in case the owner has none.
    pub fn may_certify(&self, host: &str, namespace: &str, position: usize) -> bool {
        self.entry(host)
            .is_none_or(|(owner, first)| owner == namespace || (position < first && !self.is_reserving))
    }
}
