//! Pod affinity and anti-affinity, required and preferred.

use super::MAX_SCORE;
use crate::{
    config::Profile,
    reason::Reason,
    state::{
        ClusterState,
        columns::NodeId,
        pod_info::{AffinityTerm, PodInfo, TermKind},
        pods::PodQuery,
        selector::Namespaces,
        topology::{DomainSums, Topology},
    },
};

/// Required terms of a pod, and the required anti-affinity of other pods to it. Terminating pods count: they still run.
pub struct PodAffinity<'a> {
    cluster: &'a ClusterState,
    pod: &'a PodInfo,
    /// Pods that match all required affinity terms, and their number in the domains of each term.
    affinity: (PodQuery, Vec<(Topology, DomainSums)>),
    /// Sum of these numbers, if the pod matches its own terms: the first pod of a group may run in any domain.
    group_size: Option<i64>,
    anti_affinity: DomainSums,
    existing_anti_affinity: DomainSums,
}

/// Additional matches in the node's domains.
#[derive(Clone, Default)]
pub struct Change {
    affinity: i64,
    anti_affinity: i64,
    existing_anti_affinity: i64,
}

impl<'a> PodAffinity<'a> {
    /// Returns `None` if no required term applies.
    pub fn new(pod: &'a PodInfo, cluster: &'a ClusterState) -> Option<Self> {
        let mut anti_affinity = DomainSums::default();
        let mut existing_anti_affinity = DomainSums::default();
        for term in pod.terms_of_kind(TermKind::AntiAffinity) {
            anti_affinity.add(cluster.topology(&term.topology_key), &cluster.count(&query([term])), 1);
        }
        for (term, pods) in cluster.pods.terms_matching(pod, cluster.namespaces()) {
            if term.kind == TermKind::AntiAffinity {
                existing_anti_affinity.add(cluster.topology(&term.topology_key), pods, 1);
            }
        }
        let all = query(pod.terms_of_kind(TermKind::Affinity));
        let count = |term: &AffinityTerm| {
            let topology = cluster.topology(&term.topology_key);
            let mut sums = DomainSums::default();
            sums.add(topology.clone(), &cluster.count(&all), 1);
            (topology, sums)
        };
        let domains: Vec<_> = pod.terms_of_kind(TermKind::Affinity).map(count).collect();
        let group_size =
            all.matches(pod, cluster.namespaces()).then(|| domains.iter().map(|(_, own)| own.total()).sum());
        let applies = !(domains.is_empty() && anti_affinity.is_empty() && existing_anti_affinity.is_empty());
        // A nominated pod may add the first match.
        let may_apply = applies || cluster.has_nominations();
        may_apply.then_some(Self {
            cluster,
            pod,
            affinity: (all, domains),
            group_size,
            anti_affinity,
            existing_anti_affinity,
        })
    }

    #[inline]
    pub fn check(&self, node: NodeId, change: &Change) -> Option<Reason> {
        let domains = &self.affinity.1;
        let is_first = self.group_size.is_some_and(|size| size + change.affinity * domains.len() as i64 == 0);
        let is_satisfied = |(topology, sums): &(Topology, DomainSums)| {
            topology.contains(node) && (is_first || sums.at(node) + change.affinity > 0)
        };
        if !domains.iter().all(is_satisfied) {
            Some(Reason::Affinity)
        } else if self.anti_affinity.at(node) + change.anti_affinity > 0 {
            Some(Reason::AntiAffinity)
        } else if self.existing_anti_affinity.at(node) + change.existing_anti_affinity > 0 {
            Some(Reason::ExistingAntiAffinity)
        } else {
            None
        }
    }

    pub fn count(&self, other: &PodInfo, node: NodeId, sign: i64, change: &mut Change) {
        let namespaces = self.cluster.namespaces();
        let conflicts = |owner: &PodInfo, target: &PodInfo| {
            let terms = owner.terms_of_kind(TermKind::AntiAffinity).filter(|term| {
                let labels = kube::ResourceExt::labels(&**self.cluster.nodes.object(node));
                target.matches(&term.selector, namespaces) && labels.contains_key(&term.topology_key)
            });
            terms.count() as i64
        };
        let (all, domains) = &self.affinity;
        change.affinity += sign * i64::from(!domains.is_empty() && all.matches(other, namespaces));
        change.anti_affinity += sign * conflicts(self.pod, other);
        change.existing_anti_affinity += sign * conflicts(other, self.pod);
    }
}

fn query<'a>(terms: impl IntoIterator<Item = &'a AffinityTerm>) -> PodQuery {
    PodQuery {
        selectors: terms.into_iter().map(|term| term.selector.clone()).collect(),
        includes_terminating: true,
    }
}

/// Returns whether required terms make the nodes that fit `pod` depend on the place of `other`.
pub(crate) fn are_related(pod: &PodInfo, other: &PodInfo, namespaces: &Namespaces) -> bool {
    let mut required = pod.terms.iter().filter(|term| !matches!(term.kind, TermKind::Preferred(_)));
    required.any(|term| other.matches(&term.selector, namespaces))
        || other.terms_of_kind(TermKind::AntiAffinity).any(|term| pod.matches(&term.selector, namespaces))
}

/// Returns the score of each of the `feasible` nodes by the preferred terms of the pod, and by the terms of other pods that
/// match it; `None` if all scores are equal.
pub(crate) fn scores(
    pod: &PodInfo,
    profile: &Profile,
    cluster: &ClusterState,
    feasible: &[NodeId],
) -> Option<Vec<i64>> {
    let mut sums = DomainSums::default();
    let mut has_preferences = false;
    for term in &pod.terms {
        if let TermKind::Preferred(weight) = term.kind {
            has_preferences = true;
            sums.add(cluster.topology(&term.topology_key), &cluster.count(&query([term])), weight.into());
        }
    }
    if profile.ignores_preferred_terms_of_existing_pods && !has_preferences {
        return None;
    }
    for (term, pods) in cluster.pods.terms_matching(pod, cluster.namespaces()) {
        let weight = match term.kind {
            TermKind::AntiAffinity => continue,
            TermKind::Affinity => profile.hard_pod_affinity_weight,
            TermKind::Preferred(weight) => weight.into(),
        };
        sums.add(cluster.topology(&term.topology_key), pods, weight);
    }
    if sums.is_empty() {
        return None;
    }
    let raw: Vec<i64> = feasible.iter().map(|node| sums.at(*node)).collect();
    let min = *raw.iter().min()?;
    let max = *raw.iter().max()?;
    let scale = |sum: i64| (MAX_SCORE as f64 * ((sum - min) as f64 / (max - min) as f64)) as i64;
    (max > min).then(|| raw.into_iter().map(scale).collect())
}
