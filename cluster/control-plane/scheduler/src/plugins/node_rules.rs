//! Rules that depend on the node alone: cordons, taints, node affinity and declared features.

use crate::{
    config::Profile,
    state::{
        ClusterState, NodeMatch,
        columns::{Column, NodeId},
        nodes::is_cordoned,
    },
};
use k8s_openapi::api::core::v1::{Node, NodeAffinity, NodeSelectorTerm, PodSpec, Taint};
use rules::placement::{matches_term, selects_node, taints, tolerates, untolerated};
use std::{collections::BTreeSet, sync::Arc};

pub(crate) const HARD_EFFECTS: [&str; 2] = ["NoSchedule", "NoExecute"];

/// Cordons and taints of all nodes, against the tolerations of a pod.
pub struct Taints(Arc<Column<NodeMatch>>);

impl Taints {
    pub fn new(spec: &PodSpec, cluster: &ClusterState) -> Self {
        let nodes = &cluster.nodes;
        Self(cluster.cached.taints.get(
            &format!("{:?}", spec.tolerations),
            &nodes.placement_changes,
            |(), id| {
                nodes.infos[id]
                    .node
                    .as_deref()
                    .map_or_else(NodeMatch::default, |node| match_taints(spec, node))
            },
        ))
    }

    pub fn is_cordoned(&self, node: NodeId) -> bool {
        self.0.values[node].violates[0]
    }

    pub fn is_untolerated(&self, node: NodeId) -> bool {
        self.0.values[node].violates[1]
    }

    /// Returns the number of `PreferNoSchedule` taints that the pod does not tolerate.
    pub fn soft_taints(&self, node: NodeId) -> i64 {
        self.0.values[node].score.into()
    }
}

fn match_taints(spec: &PodSpec, node: &Node) -> NodeMatch {
    let is_untolerated = |taint: &Taint| !spec.tolerations.iter().flatten().any(|own| tolerates(own, taint));
    let cordon = || Taint {
        key: "node.kubernetes.io/unschedulable".into(),
        effect: "NoSchedule".into(),
        ..Taint::default()
    };
    let soft =
        taints(node).iter().filter(|taint| taint.effect == "PreferNoSchedule" && is_untolerated(taint));
    NodeMatch {
        violates: [
            is_cordoned(node) && is_untolerated(&cordon()),
            untolerated(spec, taints(node), &HARD_EFFECTS).is_some(),
        ],
        score: soft.count() as i32,
    }
}

/// Node selector and node affinity of a pod and of its profile, against all nodes.
pub enum NodeSelection {
    All,
    Column(Arc<Column<NodeMatch>>),
    /// The affinity names its nodes, as for the pods of a DaemonSet. In ascending order.
    Named(Vec<(NodeId, NodeMatch)>),
}

impl NodeSelection {
    pub fn new(spec: &PodSpec, profile: &Profile, cluster: &ClusterState) -> Self {
        let own = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
        if own.is_none() && spec.node_selector.is_none() && profile.added_affinity.is_none() {
            return Self::All;
        }
        let nodes = &cluster.nodes;
        let evaluate = |id: NodeId| match &nodes.infos[id].node {
            Some(node) => match_affinity(spec, [own, profile.added_affinity.as_ref()], node),
            None => NodeMatch::default(),
        };
        if let Some(names) =
            own.and_then(named_nodes).filter(|_| profile.has(crate::plugin_set::Plugin::NodeAffinity))
        {
            let ids: BTreeSet<NodeId> = names.iter().filter_map(|name| nodes.registered_id(name)).collect();
            return Self::Named(ids.into_iter().map(|id| (id, evaluate(id))).collect());
        }
        let key = format!("{} {:?} {own:?}", profile.fingerprint, spec.node_selector);
        Self::Column(cluster.cached.node_affinity.get(&key, &nodes.placement_changes, |(), id| evaluate(id)))
    }

    /// Returns the only nodes that can match, if the affinity names them.
    pub fn named(&self) -> Option<Vec<NodeId>> {
        let Self::Named(named) = self else { return None };
        Some(named.iter().map(|(id, _)| *id).collect())
    }

    pub fn violates_profile(&self, node: NodeId) -> bool {
        self.get(node).violates[0]
    }

    pub fn violates_pod(&self, node: NodeId) -> bool {
        self.get(node).violates[1]
    }

    /// Returns the sum of the weights of the preferred terms that match.
    pub fn preference(&self, node: NodeId) -> i64 {
        self.get(node).score.into()
    }

    #[inline(always)]
    fn get(&self, node: NodeId) -> NodeMatch {
        match self {
            Self::All => NodeMatch::default(),
            Self::Column(column) => column.values[node],
            Self::Named(named) => find_named(named, node),
        }
    }
}

#[cold]
fn find_named(named: &[(NodeId, NodeMatch)], node: NodeId) -> NodeMatch {
    match named.binary_search_by_key(&node, |(id, _)| *id) {
        Ok(position) => named[position].1,
        Err(_) => NodeMatch { violates: [false, true], score: 0 },
    }
}

fn match_affinity(spec: &PodSpec, [own, added]: [Option<&NodeAffinity>; 2], node: &Node) -> NodeMatch {
    let enforced = added.and_then(|added| added.required_during_scheduling_ignored_during_execution.as_ref());
    let both = own.into_iter().chain(added);
    let preferred =
        both.flat_map(|own| own.preferred_during_scheduling_ignored_during_execution.iter().flatten());
    NodeMatch {
        violates: [
            enforced.is_some_and(|own| !own.node_selector_terms.iter().any(|term| matches_term(term, node))),
            !selects_node(spec, node),
        ],
        score: preferred.filter(|term| matches_term(&term.preference, node)).map(|term| term.weight).sum(),
    }
}

/// Returns the names in the required terms, if each term has some.
fn named_nodes(affinity: &NodeAffinity) -> Option<Vec<&String>> {
    fn names(term: &NodeSelectorTerm) -> Option<&Vec<String>> {
        let mut fields = term.match_fields.iter().flatten();
        fields.find(|field| field.key == "metadata.name" && field.operator == "In")?.values.as_ref()
    }
    let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let lists: Vec<_> = terms.iter().map(names).collect::<Option<_>>()?;
    (!lists.is_empty()).then(|| lists.into_iter().flatten().collect())
}

/// Returns whether the pod's selectors and tolerations allow the node.
pub(crate) fn allows(spec: &PodSpec, node: &Node) -> bool {
    selects_node(spec, node) && match_taints(spec, node).violates == [false; 2]
}

/// Returns the features that the pod needs on its node.
pub(crate) fn required_features(spec: &PodSpec) -> Vec<&'static str> {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
    let features = [
        (rules.any(|rule| rule.action == "RestartAllContainers"), "RestartAllContainersOnContainerExits"),
        (
            spec.host_network == Some(true) && spec.host_users == Some(false),
            "UserNamespacesHostNetworkSupport",
        ),
    ];
    features.into_iter().filter(|(is_needed, _)| *is_needed).map(|(_, feature)| feature).collect()
}

/// Returns whether the node declares features, and one of these is not among them. Trireme's agents declare none.
pub(crate) fn lacks_features(node: &Node, features: &[&str]) -> bool {
    let declared = node.status.as_ref().and_then(|status| status.declared_features.as_ref());
    declared.is_some_and(|declared| features.iter().any(|feature| !declared.iter().any(|own| own == feature)))
}
