//! The namespace that had each host first. The host is reserved for it, unless one of its Ingresses or the class shares it.

use super::{
    annotations::{boolean, peek},
    class::Class,
    settings::aliases,
    sharing::{Permissions, host_entry},
};
use crate::plan::objects::{name, namespace};
use api::annotations::SHARE_HOSTS_WITH;
use gateway::hosts;
use k8s_openapi::api::networking::v1::{Ingress, IngressRule};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    rc::Rc,
};

/// Position for an owner that has no Ingress for its host at present.
const GONE: usize = usize::MAX;

pub struct Owners<'a> {
    /// By the key of the host: the namespace, and the position of its oldest Ingress with that host, or [`GONE`].
    hosts: HashMap<String, (&'a str, usize)>,
    /// By the key of the host and the namespace: with whom its Ingresses share that host.
    shares: HashMap<(String, &'a str), Vec<Rc<Permissions>>>,
    ingresses: &'a [&'a Ingress],
    class: &'a Class,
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

/// Returns the key under which a table records that an Ingress was refused a host. No host has a slash.
fn refusal_key(ingress: &Ingress, host: &str) -> String {
    format!("{}/{}/{host}", namespace(&ingress.metadata), ingress.metadata.uid.as_deref().unwrap_or_default())
}

impl<'a> Owners<'a> {
    /// A namespace keeps its `previous` hosts while it claims them: age alone would let it lose one to an older Ingress that
    /// is edited. An Ingress that was refused a host does not get it later, because the owner may be replacing its own.
    pub fn new(
        oldest_first: &'a [&'a Ingress],
        previous: &'a BTreeMap<String, String>,
        class: &'a Class,
    ) -> Self {
        let mut owners =
            Self { hosts: HashMap::new(), shares: HashMap::new(), ingresses: oldest_first, class };
        let mut all = Vec::new();
        for (position, ingress) in oldest_first.iter().enumerate() {
            let namespace = namespace(&ingress.metadata);
            let shared = Rc::new(Permissions::read(&ingress.metadata, SHARE_HOSTS_WITH));
            for host in BTreeSet::from_iter(claims(ingress)) {
                if !shared.is_empty() {
                    owners.shares.entry((host.clone(), namespace)).or_default().push(shared.clone());
                }
                all.push((host, namespace, position));
            }
        }
        let is_kept =
            |host: &String, namespace: &str| previous.get(host).is_some_and(|owner| owner == namespace);
        let refused_for =
            |host: &String, position: usize| previous.get(&refusal_key(oldest_first[position], host));
        all.sort_by_cached_key(|(host, namespace, position)| {
            (!is_kept(host, namespace), refused_for(host, *position).is_some())
        });
        for (host, namespace, position) in all {
            let absent_owner = refused_for(&host, position).filter(|owner| *owner != namespace);
            if let (Some(owner), None) = (absent_owner, owners.entry(&host)) {
                owners.hosts.insert(host, (owner, GONE));
            } else if owners.may_route(&host, namespace) || is_kept(&host, namespace) {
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
        let key = if self.hosts.contains_key(host) { host } else { hosts::wildcard(host) };
        let Some((owner, _)) = self.hosts.get(key).filter(|(owner, _)| *owner != namespace) else {
            return true;
        };
        let of_owner = self.shares.get(&(key.to_owned(), *owner)).into_iter().flatten().map(Rc::as_ref);
        self.class.reserves_hosts == Some(false)
            || of_owner.chain([&self.class.shared_hosts]).any(|shared| shared.allows_host(host, namespace))
    }

    /// Returns why a namespace may not use a host, and the remedy.
    pub fn refusal(&self, host: &str, from: &str) -> Option<String> {
        let (owner, position) = self.entry(host)?;
        if self.may_route(host, from) {
            return None;
        }
        let subject = match host {
            "" => "The rules without a host are".to_owned(),
            _ => format!("The host {} is", hosts::name(host)),
        };
        let Some(of_owner) = self.ingresses.get(position) else {
            return Some(format!(
                "{subject} reserved for namespace {owner}, which has no Ingress for it at present. To take it over, delete this \
                 Ingress and create it again"
            ));
        };
        Some(format!(
            "{subject} reserved for namespace {owner}, so this Ingress gets none of those requests. Use another host, or ask the \
             owner to run: kubectl -n {owner} annotate ingress {} '{SHARE_HOSTS_WITH}={}'",
            name(&of_owner.metadata),
            host_entry(host, from),
        ))
    }

    /// Returns the records of the hosts that an Ingress may not use, each with the owner.
    pub fn refusals(&self, position: usize) -> impl Iterator<Item = (String, String)> {
        let ingress = self.ingresses[position];
        let refused =
            claims(ingress).into_iter().filter(|host| !self.may_route(host, namespace(&ingress.metadata)));
        refused.filter_map(|host| Some((refusal_key(ingress, &host), self.of_host(&host)?.to_owned())))
    }

    /// Returns whether an Ingress may provide a certificate for a host, in case the owner has none.
    pub fn may_certify(&self, host: &str, namespace: &str, position: usize) -> bool {
        self.entry(host).is_none_or(|(owner, first)| {
            owner == namespace || (position < first && self.may_route(host, namespace))
        })
    }
}
