//! Namespaces and the pods of other nodes, and the members of groups among them. Pure.
//!
//! The members of a group are computed again only after a change of a pod that is or was one of them, or of the labels
//! of a namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::ObjectKey;

use super::rules::{Namespaces, PodSelector, PortNames};
use crate::addresses::family::{Address, Family};
use crate::addresses::ports::Protocol;
use crate::pod_network::identity::{Labels, NamedPort, PodIdentity};

/// Pods that one of the selectors matches, or their ports with one of the names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    pub family: Family,
    pub selectors: BTreeSet<PodSelector>,
    /// `None`: the members are addresses without a port.
    pub port_names: Option<PortNames>,
}

/// Member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub address: IpAddr,
    pub port: Option<(Protocol, u16)>,
}

/// A pod with an address, of any node.
#[derive(Clone, Copy)]
pub struct Candidate<'a> {
    pub namespace: &'a str,
    pub labels: &'a Labels,
    pub address: IpAddr,
    pub ports: &'a [NamedPort],
}

impl<'a> Candidate<'a> {
    fn from_identity(pod: &'a PodIdentity, family: Family) -> Option<Self> {
        let namespace = pod.metadata.namespace.as_deref()?;
        let address =
            pod.address.into_iter().chain(pod.second_address).find(|address| address.family() == family)?;
        Some(Self { namespace, labels: pod.labels(), address, ports: &pod.ports })
    }

    /// Returns its ports that have one of the names.
    pub fn named_ports(&self, names: &PortNames) -> Vec<Member> {
        let has_name =
            |port: &&NamedPort| names.iter().any(|(p, name)| *p == port.protocol && *name == port.name);
        let member =
            |port: &NamedPort| Member { address: self.address, port: Some((port.protocol, port.port)) };
        self.ports.iter().filter(has_name).map(member).collect()
    }
}

/// Labels of all namespaces.
#[derive(Default)]
pub struct NamespaceLabels(BTreeMap<String, Labels>);

impl NamespaceLabels {
    /// Returns whether one of the selectors matches a pod.
    pub fn selects(&self, selectors: &BTreeSet<PodSelector>, pod: Candidate) -> bool {
        selectors
            .iter()
            .any(|s| self.matches(&s.namespaces, pod.namespace) && s.labels.matches_labels(pod.labels))
    }

    /// Returns whether [`Self::selects`] needs the labels of a namespace that has not arrived yet.
    pub fn lacks(&self, selectors: &BTreeSet<PodSelector>, namespace: &str) -> bool {
        let needs_labels =
            |s: &PodSelector| matches!(&s.namespaces, Namespaces::Matching(labels) if !labels.is_empty());
        !self.0.contains_key(namespace) && selectors.iter().any(needs_labels)
    }

    /// Returns the members that a pod contributes to a group.
    pub fn members(&self, group: &Group, pod: Candidate) -> Vec<Member> {
        match &group.port_names {
            _ if !self.selects(&group.selectors, pod) => Vec::new(),
            Some(names) => pod.named_ports(names),
            None => vec![Member { address: pod.address, port: None }],
        }
    }

    /// A namespace that has not arrived yet matches no requirement, not even that a label is absent.
    fn matches(&self, namespaces: &Namespaces, name: &str) -> bool {
        match namespaces {
            Namespaces::Named(named) => named == name,
            Namespaces::Matching(selector) => {
                selector.is_empty() || self.0.get(name).is_some_and(|labels| selector.matches_labels(labels))
            }
        }
    }
}

/// Namespaces, and pods of other nodes.
#[derive(Default)]
pub struct Directory {
    pub namespaces: NamespaceLabels,
    /// Pods by namespace and name.
    pods: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Arc<PodIdentity>>>,
    resolved: BTreeMap<Group, Arc<BTreeSet<Member>>>,
}

impl Directory {
    /// Sets or removes the labels of a namespace. Returns whether they have changed.
    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) -> bool {
        let old = match &labels {
            Some(labels) => self.namespaces.0.insert(name.to_owned(), labels.clone()),
            None => self.namespaces.0.remove(name),
        };
        if old != labels && self.pods.contains_key(name) {
            self.resolved.clear();
        }
        old != labels
    }

    /// Sets or removes a pod of another node. Returns whether the members of a resolved group have changed.
    pub fn set_pod(&mut self, key: &ObjectKey, pod: Option<Arc<PodIdentity>>) -> bool {
        let in_namespace = self.pods.entry(key.namespace.clone()).or_default();
        let old = match &pod {
            Some(pod) => in_namespace.insert(key.name.clone(), pod.clone()),
            None => in_namespace.remove(&key.name),
        };
        if in_namespace.is_empty() {
            self.pods.remove(&key.namespace);
        }
        let count = self.resolved.len();
        self.resolved.retain(|group, _| {
            let candidates = [&old, &pod].map(|pod| Candidate::from_identity(pod.as_deref()?, group.family));
            let [old, new] = candidates.map(|pod| pod.map(|pod| self.namespaces.members(group, pod)));
            old.unwrap_or_default() == new.unwrap_or_default()
        });
        self.resolved.len() < count
    }

    /// Returns the members of a group on other nodes.
    pub fn resolve(&mut self, group: &Group) -> Arc<BTreeSet<Member>> {
        if let Some(members) = self.resolved.get(group) {
            return members.clone();
        }
        let is_selected =
            |name: &str| group.selectors.iter().any(|s| self.namespaces.matches(&s.namespaces, name));
        let pods = self.pods.iter().filter(|(name, _)| is_selected(name)).flat_map(|(_, pods)| pods.values());
        let candidates = pods.filter_map(|pod| Candidate::from_identity(pod, group.family));
        let members = Arc::new(candidates.flat_map(|pod| self.namespaces.members(group, pod)).collect());
        self.resolved.entry(group.clone()).or_insert(members).clone()
    }

    /// Forgets the members of groups that are no longer used.
    pub fn retain_groups(&mut self, is_used: impl Fn(&Group) -> bool) {
        self.resolved.retain(|group, _| is_used(group));
    }
}
