//! Topology spread constraints: spread a pod's group evenly over nodes or zones.

use super::{
    MAX_SCORE,
    node_rules::{NodeSelection, Taints},
};
use crate::{
    config::Profile,
    reason::Reason,
    state::{
        ClusterState,
        columns::NodeId,
        pod_info::PodInfo,
        pods::PodQuery,
        selector::{PodSelector, add_label_keys, label_selector},
        topology::{NO_DOMAIN, Topology},
    },
};
use api::selector::{LabelSelector, Operator};
use api::well_known::HOSTNAME_LABEL;
use k8s_openapi::api::core::v1::TopologySpreadConstraint;
use std::sync::LazyLock;

const REQUIRED: &str = "DoNotSchedule";
const SOFT: &str = "ScheduleAnyway";

/// Constraints of pods that have none, unless the profile has others.
static SYSTEM_DEFAULTS: LazyLock<[TopologySpreadConstraint; 2]> = LazyLock::new(|| {
    [(HOSTNAME_LABEL, 3), ("topology.kubernetes.io/zone", 5)].map(|(key, max_skew)| {
        TopologySpreadConstraint {
            topology_key: key.to_owned(),
            max_skew,
            when_unsatisfiable: SOFT.to_owned(),
            ..TopologySpreadConstraint::default()
        }
    })
});

/// Inputs of the constraints of one pod.
pub struct Spreading<'a, 'b> {
    pub pod: &'a PodInfo,
    pub profile: &'a Profile,
    pub cluster: &'a ClusterState,
    pub taints: &'b Taints,
    pub selection: &'b NodeSelection,
}

struct Constraint<'a> {
    spec: &'a TopologySpreadConstraint,
    topology: Topology,
    /// Pods that count; `None` for an empty selector, which counts none.
    query: Option<PodQuery>,
    matches_self: bool,
    honors_affinity: bool,
    honors_taints: bool,
}

/// A constraint with `DoNotSchedule`, and the current distribution of its pods.
pub struct RequiredConstraint<'a> {
    constraint: Constraint<'a>,
    by_domain: Vec<i64>,
    /// Count and domain of the two domains with the fewest pods; `None` if there are fewer than `minDomains`.
    lowest: Option<[(i64, usize); 2]>,
}

impl<'a> Spreading<'a, '_> {
    pub fn required(&self) -> Vec<RequiredConstraint<'a>> {
        let constraints = self.constraints(REQUIRED);
        let topologies: Vec<Topology> = constraints.iter().map(|own| own.topology.clone()).collect();
        let distribute = |constraint: Constraint<'a>| {
            let mut is_eligible: Vec<bool> = constraint.topology.per_domain();
            for node in &self.cluster.nodes.registered {
                is_eligible[constraint.topology.domain(*node)] |=
                    self.includes(&constraint, &topologies, *node);
            }
            let by_domain = self.count_by_domain(&constraint, &topologies);
            let mut lowest = [(i64::MAX, NO_DOMAIN); 2];
            let mut domains = 0;
            for domain in (0..by_domain.len()).filter(|domain| is_eligible[*domain]) {
                domains += 1;
                lowest[1] = lowest[1].min((by_domain[domain], domain));
                lowest = [lowest[0].min(lowest[1]), lowest[0].max(lowest[1])];
            }
            let lowest = (domains >= constraint.spec.min_domains.unwrap_or(1)).then_some(lowest);
            RequiredConstraint { constraint, by_domain, lowest }
        };
        constraints.into_iter().map(distribute).collect()
    }

    /// Returns the score of each of the `feasible` nodes by the constraints with `ScheduleAnyway`; `None` if there are none.
    pub fn scores(&self, feasible: &[NodeId]) -> Option<Vec<i64>> {
        let constraints = Some(self.constraints(SOFT)).filter(|constraints| !constraints.is_empty())?;
        // A node without all topology labels gets 0, except with the system's defaults: many clusters have no zones.
        let needs_labels =
            !own_constraints(self.pod).is_empty() || self.profile.default_constraints.is_some();
        let topologies: Vec<_> =
            constraints.iter().filter(|_| needs_labels).map(|own| own.topology.clone()).collect();
        let is_scored = |node: &NodeId| topologies.iter().all(|topology| topology.contains(*node));
        let scored: Vec<NodeId> = feasible.iter().copied().filter(is_scored).collect();
        let mut crowding = vec![0.0; scored.len()];
        constraints
            .iter()
            .for_each(|constraint| self.add_crowding(constraint, &topologies, &scored, &mut crowding));
        let crowding: Vec<i64> = crowding.into_iter().map(|sum| (sum + 0.5) as i64).collect();
        let min = *crowding.iter().min()?;
        let max = *crowding.iter().max()?;
        let mut scores = crowding
            .into_iter()
            .map(|pods| if max == 0 { MAX_SCORE } else { MAX_SCORE * (max + min - pods) / max });
        Some(
            feasible
                .iter()
                .map(|node| if is_scored(node) { scores.next().unwrap_or(0) } else { 0 })
                .collect(),
        )
    }

    fn add_crowding(
        &self,
        constraint: &Constraint,
        topologies: &[Topology],
        nodes: &[NodeId],
        crowding: &mut [f64],
    ) {
        let topology = &constraint.topology;
        let by_node = constraint.spec.topology_key == HOSTNAME_LABEL;
        let (counts, domains) = if by_node {
            let mut counts = vec![0; self.cluster.nodes.infos.len()];
            if let Some(query) = &constraint.query {
                self.cluster.count(query).iter().for_each(|(node, count)| counts[node] = count);
            }
            (counts, nodes.len())
        } else {
            let mut is_present: Vec<bool> = topology.per_domain();
            nodes.iter().for_each(|node| is_present[topology.domain(*node)] = true);
            (self.count_by_domain(constraint, topologies), is_present.into_iter().filter(|is| *is).count())
        };
        // Small topologies have more pods per domain. The weight gives large ones a similar influence.
        let weight = ((domains + 2) as f64).ln();
        let offset = f64::from(constraint.spec.max_skew - 1);
        for (node, sum) in nodes.iter().zip(crowding).filter(|(node, _)| topology.contains(**node)) {
            *sum += counts[if by_node { *node } else { topology.domain(*node) }] as f64 * weight + offset;
        }
    }

    /// Returns the pod's own constraints, or else the defaults for the pods of its Services and controller.
    fn constraints(&self, action: &str) -> Vec<Constraint<'a>> {
        let own = own_constraints(self.pod);
        let defaults = self.profile.default_constraints.as_deref().unwrap_or(&*SYSTEM_DEFAULTS);
        let specs = if own.is_empty() { defaults } else { own };
        let specs: Vec<_> = specs.iter().filter(|spec| spec.when_unsatisfiable == action).collect();
        let siblings =
            (own.is_empty() && !specs.is_empty()).then(|| self.cluster.workloads.siblings(self.pod));
        if siblings.as_ref().is_some_and(LabelSelector::is_empty) {
            return Vec::new();
        }
        let resolve = |spec: &'a TopologySpreadConstraint| {
            let labels = siblings.clone().unwrap_or_else(|| selector(spec, self.pod));
            Constraint {
                spec,
                topology: self.cluster.topology(&spec.topology_key),
                matches_self: labels.matches_labels(&self.pod.labels),
                query: (!labels.is_empty()).then(|| PodQuery {
                    selectors: vec![PodSelector::in_namespace(self.pod.namespace(), labels)],
                    includes_terminating: false,
                }),
                honors_affinity: spec.node_affinity_policy.as_deref() != Some("Ignore"),
                honors_taints: spec.node_taints_policy.as_deref() == Some("Honor"),
            }
        };
        specs.into_iter().map(resolve).collect()
    }

    /// Returns whether the constraint counts the node. It needs the labels of all `topologies`.
    #[inline]
    fn includes(&self, constraint: &Constraint, topologies: &[Topology], node: NodeId) -> bool {
        topologies.iter().all(|topology| topology.contains(node))
            && !(constraint.honors_affinity && self.selection.violates_pod(node))
            && !(constraint.honors_taints && self.taints.is_untolerated(node))
    }

    fn count_by_domain(&self, constraint: &Constraint, topologies: &[Topology]) -> Vec<i64> {
        let mut by_domain = constraint.topology.per_domain();
        if let Some(query) = &constraint.query {
            let counts = self.cluster.count(query);
            let included = counts.iter().filter(|(node, _)| self.includes(constraint, topologies, *node));
            included.for_each(|(node, count)| by_domain[constraint.topology.domain(node)] += count);
        }
        by_domain
    }
}

impl RequiredConstraint<'_> {
    /// `change` is the number of additional pods on the node that count.
    #[inline]
    pub fn check(&self, node: NodeId, change: i64) -> Option<Reason> {
        let Constraint { spec, topology, matches_self, .. } = &self.constraint;
        let domain = topology.domain(node);
        if domain == NO_DOMAIN {
            return Some(Reason::SpreadLabel);
        }
        let count = self.by_domain[domain] + change;
        let elsewhere =
            |[first, second]: [(i64, usize); 2]| if first.1 == domain { second.0 } else { first.0 };
        let minimum = self.lowest.map_or(0, |lowest| elsewhere(lowest).min(count));
        (count + i64::from(*matches_self) - minimum > i64::from(spec.max_skew)).then_some(Reason::Spread)
    }

    pub fn counts(&self, other: &PodInfo, cluster: &ClusterState) -> bool {
        self.constraint.query.as_ref().is_some_and(|query| query.matches(other, cluster.namespaces()))
    }

    pub fn topology_key(&self) -> &str {
        &self.constraint.spec.topology_key
    }
}

pub(crate) fn own_constraints(pod: &PodInfo) -> &[TopologySpreadConstraint] {
    pod.spec().topology_spread_constraints.as_deref().unwrap_or_default()
}

fn selector(constraint: &TopologySpreadConstraint, pod: &PodInfo) -> LabelSelector {
    let mut selector = label_selector(constraint.label_selector.as_ref());
    add_label_keys(&mut selector, &constraint.match_label_keys, Operator::In, &pod.pod);
    selector
}

/// Returns whether a required constraint of `pod`, its own or a default, may count `other`.
pub(crate) fn may_count(pod: &PodInfo, other: &PodInfo) -> bool {
    let own = own_constraints(pod);
    let mut required = own.iter().filter(|constraint| constraint.when_unsatisfiable == REQUIRED);
    pod.namespace() == other.namespace()
        && (own.is_empty()
            || required.any(|constraint| selector(constraint, pod).matches_labels(&other.labels)))
}
