//! Pod affinity and anti-affinity, required and preferred.

use crate::cluster_state::ClusterState;
use k8s_openapi::api::core::v1::{Node, Pod, PodAffinityTerm};
use kube::core::{Selector, SelectorExt};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Topology domain: label key and value, for example `kubernetes.io/hostname=n1`.
type Domain = (String, String);

/// A pod's affinity terms and the anti-affinity of existing pods, evaluated against all pods in the cluster.
#[derive(Debug, Default)]
pub(crate) struct InterPodAffinity {
    /// Topology key of each required affinity term, with the label values of the domains that have a pod which matches
    /// all terms.
    affinity: Vec<(String, HashSet<String>)>,
    /// Set if no pod matches the required affinity terms but the pod itself does: it may run in any domain.
    is_first_of_group: bool,
    /// Domains with pods that match a required anti-affinity term of the pod.
    anti_affinity: HashSet<Domain>,
    /// Domains with pods that have a required anti-affinity term which matches the pod.
    existing_anti_affinity: HashSet<Domain>,
    /// Sum of the weights of matching preferred terms, by domain: terms of the pod, and of existing pods, whose required
    /// affinity has the weight 1. Anti-affinity counts negative.
    preferred: HashMap<Domain, i64>,
}

/// An affinity term with its selectors resolved.
struct Term {
    key: String,
    selector: Selector,
    namespaces: HashSet<String>,
    all_namespaces: bool,
}

impl Term {
    fn new(term: &PodAffinityTerm, pod: &Pod, cluster: &ClusterState) -> Self {
        let mut selector = match &term.label_selector {
            Some(selector) => Selector::try_from(selector.clone()).unwrap_or_else(|_| nothing()),
            None => nothing(),
        };
        let own = pod.metadata.labels.clone().unwrap_or_default();
        let value = |key: &String| own.get(key).map(|value| (key.clone(), value.clone()));
        selector.extend(
            term.match_label_keys
                .iter()
                .flatten()
                .filter_map(value)
                .map(|(key, value)| kube::core::Expression::Equal(key, value)),
        );
        selector.extend(
            term.mismatch_label_keys
                .iter()
                .flatten()
                .filter_map(value)
                .map(|(key, value)| kube::core::Expression::NotEqual(key, value)),
        );
        let mut namespaces: HashSet<String> = term.namespaces.iter().flatten().cloned().collect();
        let mut all_namespaces = false;
        match &term.namespace_selector {
            None if namespaces.is_empty() => {
                namespaces.insert(pod.metadata.namespace.clone().unwrap_or_default());
            }
            None => {}
            Some(namespace_selector) => {
                let namespace_selector =
                    Selector::try_from(namespace_selector.clone()).unwrap_or_else(|_| nothing());
                all_namespaces = namespace_selector.selects_all();
                let selected =
                    cluster.namespaces.iter().filter(|(_, labels)| namespace_selector.matches(labels));
                namespaces.extend(selected.map(|(name, _)| name.clone()));
            }
        }
        Self { key: term.topology_key.clone(), selector, namespaces, all_namespaces }
    }

    fn matches(&self, pod: &Pod) -> bool {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or("");
        let none = BTreeMap::new();
        (self.all_namespaces || self.namespaces.contains(namespace))
            && self.selector.matches(pod.metadata.labels.as_ref().unwrap_or(&none))
    }
}

/// A selector that matches no object.
fn nothing() -> Selector {
    kube::core::Expression::In("kubernetes.io/none".into(), Default::default()).into()
}

fn required(pod: &Pod, is_anti: bool) -> impl Iterator<Item = &PodAffinityTerm> {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let affinity_terms = affinity
        .filter(|_| !is_anti)
        .and_then(|a| a.pod_affinity.as_ref()?.required_during_scheduling_ignored_during_execution.as_ref());
    let anti_affinity_terms = affinity.filter(|_| is_anti).and_then(|a| {
        a.pod_anti_affinity.as_ref()?.required_during_scheduling_ignored_during_execution.as_ref()
    });
    affinity_terms.into_iter().chain(anti_affinity_terms).flatten()
}

pub(crate) fn has_required_affinity(pod: &Pod) -> bool {
    required(pod, false).next().is_some()
}

/// Returns whether required terms make the nodes that fit `pod` depend on the place of `other`.
pub(crate) fn are_related(pod: &Pod, other: &Pod, cluster: &ClusterState) -> bool {
    required(pod, false).chain(required(pod, true)).any(|term| Term::new(term, pod, cluster).matches(other))
        || required(other, true).any(|term| Term::new(term, other, cluster).matches(pod))
}

/// Preferred terms with their weights; those of anti-affinity are negative.
fn preferred(pod: &Pod) -> Vec<(&PodAffinityTerm, i64)> {
    let Some(affinity) = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()) else { return Vec::new() };
    let affinity_terms = affinity.pod_affinity.iter();
    let affinity_terms = affinity_terms
        .flat_map(|a| a.preferred_during_scheduling_ignored_during_execution.iter().flatten())
        .map(|t| (&t.pod_affinity_term, i64::from(t.weight)));
    let anti_affinity_terms = affinity.pod_anti_affinity.iter();
    let anti_affinity_terms = anti_affinity_terms
        .flat_map(|a| a.preferred_during_scheduling_ignored_during_execution.iter().flatten())
        .map(|t| (&t.pod_affinity_term, -i64::from(t.weight)));
    affinity_terms.chain(anti_affinity_terms).collect()
}

fn label<'a>(node: &'a Node, key: &str) -> Option<&'a String> {
    node.metadata.labels.as_ref()?.get(key)
}

impl InterPodAffinity {
    pub fn new(pod: &Pod, cluster: &ClusterState) -> Self {
        let affinity: Vec<Term> = required(pod, false).map(|term| Term::new(term, pod, cluster)).collect();
        let anti_affinity: Vec<Term> =
            required(pod, true).map(|term| Term::new(term, pod, cluster)).collect();
        let own_preferences: Vec<(Term, i64)> = preferred(pod)
            .into_iter()
            .map(|(term, weight)| (Term::new(term, pod, cluster), weight))
            .collect();
        let mut domains = InterPodAffinity {
            affinity: affinity.iter().map(|t| (t.key.clone(), HashSet::new())).collect(),
            ..Self::default()
        };
        for (_, node, info) in cluster.registered_nodes() {
            // Terminating pods count, too: they still run.
            for other in info.pods.values() {
                if affinity.iter().all(|term| term.matches(other)) {
                    for (key, found) in &mut domains.affinity {
                        found.extend(label(node, key).cloned());
                    }
                }
                for term in anti_affinity.iter().filter(|term| term.matches(other)) {
                    domains
                        .anti_affinity
                        .extend(label(node, &term.key).map(|value| (term.key.clone(), value.clone())));
                }
                for (term, weight) in own_preferences.iter().filter(|(term, _)| term.matches(other)) {
                    domains.add_preference(term, node, *weight);
                }
                let preferences_of_other =
                    preferred(other).into_iter().chain(required(other, false).map(|term| (term, 1)));
                for (term, weight) in preferences_of_other {
                    let term = Term::new(term, other, cluster);
                    if term.matches(pod) {
                        domains.add_preference(&term, node, weight);
                    }
                }
                for term in required(other, true).map(|term| Term::new(term, other, cluster)) {
                    if let Some(value) = label(node, &term.key).filter(|_| term.matches(pod)) {
                        domains.existing_anti_affinity.insert((term.key.clone(), value.clone()));
                    }
                }
            }
        }
        domains.is_first_of_group = domains.affinity.iter().all(|(_, found)| found.is_empty())
            && affinity.iter().all(|term| term.matches(pod));
        domains
    }

    fn add_preference(&mut self, term: &Term, node: &Node, weight: i64) {
        if let Some(value) = label(node, &term.key) {
            *self.preferred.entry((term.key.clone(), value.clone())).or_default() += weight;
        }
    }

    /// Returns whether the node satisfies the required affinity terms.
    pub fn has_affinity_to(&self, node: &Node) -> bool {
        self.affinity.iter().all(|(key, values)| {
            label(node, key).is_some_and(|value| self.is_first_of_group || values.contains(value))
        })
    }

    /// Returns why the required terms exclude the node, or `None`.
    pub fn unmet_reason(&self, node: &Node) -> Option<&'static str> {
        let inside =
            |domains: &HashSet<Domain>| domains.iter().any(|(key, value)| label(node, key) == Some(value));
        if !self.has_affinity_to(node) {
            Some("node(s) didn't match pod affinity rules")
        } else if inside(&self.anti_affinity) {
            Some("node(s) didn't match pod anti-affinity rules")
        } else if inside(&self.existing_anti_affinity) {
            Some("node(s) didn't satisfy existing pods anti-affinity rules")
        } else {
            None
        }
    }

    /// Sum of the weights of the preferred terms that match on the node.
    pub fn preferred_weight(&self, node: &Node) -> i64 {
        let contains_node = |(domain, _): &(&Domain, &i64)| label(node, &domain.0) == Some(&domain.1);
        self.preferred.iter().filter(contains_node).map(|(_, weight)| weight).sum()
    }
}
