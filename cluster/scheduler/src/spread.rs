//! Topology spread constraints: spread a pod's group evenly over nodes or zones.

use crate::cluster_state::ClusterState;
use client::placement::{selects_node, taints, untolerated};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, TopologySpreadConstraint};
use kube::ResourceExt;
use kube::core::{Expression, Selector, SelectorExt};
use std::collections::{BTreeMap, HashMap, HashSet};

/// A pod's spread constraints with the current distribution of the matching pods.
#[derive(Debug, Default)]
pub(crate) struct TopologySpread {
    /// `whenUnsatisfiable: DoNotSchedule`.
    required: Vec<Constraint>,
    /// `whenUnsatisfiable: ScheduleAnyway`.
    soft: Vec<Constraint>,
}

#[derive(Debug)]
struct Constraint {
    topology_key: String,
    max_skew: i64,
    /// Number of matching pods per domain.
    domains: HashMap<String, i64>,
    /// The lowest of these numbers; 0 if there are fewer than `minDomains` domains.
    global_minimum: i64,
    /// Set if the constraint's selector matches the pod itself.
    matches_self: bool,
}

impl TopologySpread {
    pub fn new(pod: &Pod, spec: &PodSpec, cluster: &ClusterState) -> Self {
        let constraints = || spec.topology_spread_constraints.iter().flatten();
        let with = |action: &str| {
            let group: Vec<_> = constraints().filter(|c| c.when_unsatisfiable == action).collect();
            group.iter().map(|constraint| Constraint::new(constraint, &group, pod, spec, cluster)).collect()
        };
        Self { required: with("DoNotSchedule"), soft: with("ScheduleAnyway") }
    }

    /// Returns why the required constraints exclude the node, or `None`.
    pub fn unmet_reason(&self, node: &Node) -> Option<&'static str> {
        self.required.iter().find_map(|constraint| {
            let Some(value) = label(node, &constraint.topology_key) else {
                return Some("node(s) didn't match pod topology spread constraints (missing required label)");
            };
            let skew =
                constraint.count(value) + i64::from(constraint.matches_self) - constraint.global_minimum;
            (skew > constraint.max_skew).then_some("node(s) didn't match pod topology spread constraints")
        })
    }

    /// Returns the scores of feasible nodes by the soft constraints, from 0 to `highest`; `None` if there are none. A node
    /// without all topology labels gets 0.
    pub fn scores<'a>(&self, nodes: impl Iterator<Item = &'a Node>, highest: i64) -> Option<Vec<i64>> {
        if self.soft.is_empty() {
            return None;
        }
        let values =
            |node| self.soft.iter().map(|c| label(node, &c.topology_key)).collect::<Option<Vec<_>>>();
        let nodes: Vec<Option<Vec<&String>>> = nodes.map(values).collect();
        // Small topologies have more pods per domain. The weight gives large ones a similar influence.
        let weights = (0..self.soft.len()).map(|at| {
            let domains: HashSet<_> = nodes.iter().flatten().map(|values| values[at]).collect();
            ((domains.len() + 2) as f64).ln()
        });
        let weights: Vec<f64> = weights.collect();
        let crowding = |values: &Vec<&String>| {
            let terms = self.soft.iter().zip(values).zip(&weights).map(|((constraint, value), weight)| {
                constraint.count(value) as f64 * weight + (constraint.max_skew - 1) as f64
            });
            terms.sum::<f64>().round() as i64
        };
        let crowding: Vec<Option<i64>> = nodes.iter().map(|values| values.as_ref().map(crowding)).collect();
        let (min, max) = (crowding.iter().flatten().min(), crowding.iter().flatten().max());
        let (min, max) = (min.copied().unwrap_or(0), max.copied().unwrap_or(0));
        let score = |pods: i64| if max == 0 { highest } else { highest * (max + min - pods) / max };
        Some(crowding.into_iter().map(|pods| pods.map_or(0, score)).collect())
    }
}

impl Constraint {
    /// Counts the pods that match `constraint`, on nodes that have the labels of all constraints in `group`.
    fn new(
        constraint: &TopologySpreadConstraint,
        group: &[&TopologySpreadConstraint],
        pod: &Pod,
        spec: &PodSpec,
        cluster: &ClusterState,
    ) -> Self {
        let own = pod.metadata.labels.clone().unwrap_or_default();
        let selector = selector(constraint, &own);
        let honors_affinity = constraint.node_affinity_policy.as_deref() != Some("Ignore");
        let honors_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
        let none = BTreeMap::new();
        let counts = |other: &Pod| {
            other.metadata.namespace == pod.metadata.namespace
                && other.metadata.deletion_timestamp.is_none()
                && selector.as_ref().is_some_and(|selector| {
                    // An empty selector counts no pods.
                    !selector.selects_all()
                        && selector.matches(other.metadata.labels.as_ref().unwrap_or(&none))
                })
        };
        let mut domains: HashMap<String, i64> = HashMap::new();
        for (_, node, info) in cluster.registered_nodes() {
            let tolerated = || untolerated(spec, taints(node), &["NoSchedule", "NoExecute"]).is_none();
            let is_included = group.iter().all(|other| label(node, &other.topology_key).is_some())
                && (!honors_affinity || selects_node(spec, node))
                && (!honors_taints || tolerated());
            if let Some(value) = label(node, &constraint.topology_key).filter(|_| is_included) {
                let pods = info.pods.values().filter(|other| counts(other)).count();
                *domains.entry(value.clone()).or_default() += pods as i64;
            }
        }
        let too_few = (domains.len() as i64) < i64::from(constraint.min_domains.unwrap_or(1));
        let global_minimum = if too_few { 0 } else { domains.values().copied().min().unwrap_or(0) };
        Self {
            topology_key: constraint.topology_key.clone(),
            max_skew: i64::from(constraint.max_skew),
            global_minimum,
            domains,
            matches_self: selector.is_some_and(|selector| selector.matches(&own)),
        }
    }

    /// Number of matching pods in a domain.
    fn count(&self, value: &str) -> i64 {
        self.domains.get(value).copied().unwrap_or(0)
    }
}

/// Returns whether a required constraint of `pod` may count `other`.
pub(crate) fn counts(pod: &Pod, other: &Pod) -> bool {
    let constraints = pod.spec.iter().flat_map(|spec| spec.topology_spread_constraints.iter().flatten());
    let required = constraints.filter(|constraint| constraint.when_unsatisfiable == "DoNotSchedule");
    required.filter_map(|constraint| selector(constraint, pod.labels())).any(|selector| {
        pod.metadata.namespace == other.metadata.namespace
            && !selector.selects_all()
            && selector.matches(other.labels())
    })
}

/// Returns the selector of the constraint with its `matchLabelKeys`; `None` matches no pod.
fn selector(constraint: &TopologySpreadConstraint, own: &BTreeMap<String, String>) -> Option<Selector> {
    let mut selector = Selector::try_from(constraint.label_selector.clone()?).ok()?;
    let keys = constraint.match_label_keys.iter().flatten();
    selector.extend(keys.filter_map(|key| Some(Expression::Equal(key.clone(), own.get(key)?.clone()))));
    Some(selector)
}

fn label<'a>(node: &'a Node, key: &str) -> Option<&'a String> {
    node.metadata.labels.as_ref()?.get(key)
}
