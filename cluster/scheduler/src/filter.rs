//! All filters in the order of kube-scheduler: whether a node fits a pod, and the first reason why not.

use crate::{
    decision::Attempt,
    devices::{NodeDevices, PodDevices},
    plugin_set::Plugin,
    plugins::{
        exclusive_use::{self, ExclusiveUse},
        node_resources::ResourceFit,
        node_rules::{NodeSelection, Taints, lacks_features, required_features},
        pod_affinity::{self, PodAffinity},
        topology_spread::{RequiredConstraint, Spreading},
        volume_limits::{self, VolumeLimits},
        volumes::PodVolumes,
    },
    reason::Reason,
    state::{columns::NodeId, pod_info::PodInfo},
};
use client::resource_claims::entries;

/// A pod's requirements, computed once for all nodes.
pub(crate) struct Filters<'a> {
    pub attempt: Attempt<'a>,
    pub taints: Taints,
    pub selection: NodeSelection,
    pub resources: ResourceFit<'a>,
    pub exclusive: ExclusiveUse<'a>,
    pub volumes: Option<PodVolumes<'a>>,
    pub spread: Vec<RequiredConstraint<'a>>,
    pub devices: Option<PodDevices<'a>>,
    limits: VolumeLimits,
    affinity: Option<PodAffinity<'a>>,
    /// The pod's `nodeName`.
    requested_node: Option<&'a str>,
    features: Vec<&'static str>,
}

/// Effect on the filters of adding pods to one node, or removing them.
#[derive(Clone, Default)]
pub(crate) struct Change {
    resources: Vec<i64>,
    exclusive: exclusive_use::Change,
    volumes: volume_limits::Change,
    spread: Vec<i64>,
    affinity: pod_affinity::Change,
}

/// Result of the filters for all nodes. A node that the pod's affinity does not name is in neither list.
#[derive(Default)]
pub(crate) struct Fit<'a> {
    pub feasible: Vec<NodeId>,
    /// For each feasible node; empty if the pod has no ResourceClaims.
    pub devices: Vec<NodeDevices<'a>>,
    pub rejected: Vec<(NodeId, Reason)>,
}

impl<'a> Filters<'a> {
    /// # Errors
    /// The plugin and the reason why the pod cannot run on any node.
    pub fn new(attempt: Attempt<'a>) -> Result<Self, (Plugin, String)> {
        let Attempt { cluster, profile, pod, .. } = attempt;
        let volumes =
            PodVolumes::new(pod, profile, cluster).map_err(|reason| (Plugin::VolumeBinding, reason))?;
        let has_claims = profile.has(Plugin::DynamicResources) && !entries(&pod.pod).is_empty();
        let devices = has_claims.then(|| PodDevices::new(&pod.pod, &cluster.devices)).transpose();
        let (taints, selection) =
            (Taints::new(pod.spec(), cluster), NodeSelection::new(pod.spec(), profile, cluster));
        let spreading = Spreading { pod, profile, cluster, taints: &taints, selection: &selection };
        let has = |plugin| profile.has(plugin);
        Ok(Self {
            attempt,
            volumes,
            devices: devices.map_err(|reason| (Plugin::DynamicResources, reason))?,
            resources: ResourceFit::new(pod, profile, &cluster.nodes),
            exclusive: ExclusiveUse::new(pod, profile, cluster),
            spread: if has(Plugin::PodTopologySpread) { spreading.required() } else { Vec::new() },
            limits: if has(Plugin::NodeVolumeLimits) {
                VolumeLimits::new(pod, cluster)
            } else {
                VolumeLimits::default()
            },
            affinity: has(Plugin::InterPodAffinity).then(|| PodAffinity::new(pod, cluster)).flatten(),
            requested_node: pod
                .spec()
                .node_name
                .as_deref()
                .filter(|name| has(Plugin::NodeName) && !name.is_empty()),
            features: if has(Plugin::NodeDeclaredFeatures) {
                required_features(pod.spec())
            } else {
                Vec::new()
            },
            taints,
            selection,
        })
    }

    /// Filters all nodes.
    pub fn run(&self) -> Fit<'_> {
        let (nodes, named) = (&self.attempt.cluster.nodes, self.selection.named());
        let candidates = named.as_ref().unwrap_or(&nodes.registered);
        let by_extenders =
            self.attempt.answers.nodes.as_ref().map(|own| &own.rejected).filter(|own| !own.is_empty());
        let (mut fit, none) = (Fit::default(), Change::default());
        fit.feasible.reserve(candidates.len());
        for &node in candidates {
            let reason = self.check(node, &none).or_else(|| {
                let (_, is_resolvable) = by_extenders?.get(&nodes.infos[node].name)?;
                Some(Reason::Extender { is_resolvable: *is_resolvable })
            });
            match (reason, &self.devices) {
                (Some(reason), _) => fit.rejected.push((node, reason)),
                (None, None) => fit.feasible.push(node),
                (None, Some(devices)) => match devices.find(nodes.object(node)) {
                    Ok(found) => {
                        fit.feasible.push(node);
                        fit.devices.push(found);
                    }
                    Err(problem) => fit.rejected.push((node, Reason::Devices(problem))),
                },
            }
        }
        fit
    }

    /// Returns why the node does not fit after `change`, apart from devices and extenders.
    ///
    /// Room that was made for a pod is not available to pods of the same or a lower priority. Such a nominated pod may still go
    /// elsewhere, so the node has to fit with it and without it.
    #[inline]
    pub fn check(&self, node: NodeId, change: &Change) -> Option<Reason> {
        let beside_nominated =
            self.attempt.cluster.nodes.has_nominated[node].then(|| self.check_beside_nominated(node, change));
        beside_nominated.flatten().or_else(|| self.first_reason(node, change))
    }

    #[cold]
    fn check_beside_nominated(&self, node: NodeId, change: &Change) -> Option<Reason> {
        let mut change = change.clone();
        self.nominated_ahead(node).for_each(|other| self.count(other, node, 1, &mut change));
        self.first_reason(node, &change)
    }

    /// Returns the pods for which the node keeps room from this one.
    pub fn nominated_ahead(&self, node: NodeId) -> impl Iterator<Item = &PodInfo> {
        let Attempt { cluster, pod, .. } = self.attempt;
        let nominated = cluster.nodes.infos[node].nominated.iter().map(|other| &**other);
        nominated.filter(move |other| {
            other.priority >= pod.priority && other.uid() != pod.uid() && !cluster.has_pod(other.uid())
        })
    }

    /// Adds a pod to the change of a node (`sign` 1), or removes it (-1).
    pub fn count(&self, other: &PodInfo, node: NodeId, sign: i64, change: &mut Change) {
        let cluster = self.attempt.cluster;
        self.resources.count(other, sign, &mut change.resources);
        self.exclusive.count(other, sign, &mut change.exclusive);
        self.limits.count(other, cluster, sign, &mut change.volumes);
        change.spread.resize(self.spread.len(), 0);
        for (constraint, pods) in self.spread.iter().zip(&mut change.spread) {
            *pods += sign * i64::from(constraint.counts(other, cluster));
        }
        if let Some(affinity) = &self.affinity {
            affinity.count(other, node, sign, &mut change.affinity);
        }
    }

    #[inline(always)]
    fn first_reason(&self, node: NodeId, change: &Change) -> Option<Reason> {
        let spread = |(index, constraint): (usize, &RequiredConstraint)| {
            constraint.check(node, change.spread.get(index).copied().unwrap_or(0))
        };
        let lacks_features = || {
            !self.features.is_empty()
                && lacks_features(self.attempt.cluster.nodes.object(node), &self.features)
        };
        self.check_node_rules(node)
            .or_else(|| self.exclusive.check_ports(node, &change.exclusive))
            .or_else(|| self.resources.check(node, &change.resources))
            .or_else(|| self.exclusive.check_volumes(node, &change.exclusive))
            .or_else(|| self.limits.check(node, &change.volumes))
            .or_else(|| self.volumes.as_ref()?.check(node))
            .or_else(|| self.spread.iter().enumerate().find_map(spread))
            .or_else(|| self.affinity.as_ref()?.check(node, &change.affinity))
            .or_else(|| lacks_features().then_some(Reason::Features))
    }

    #[inline(always)]
    fn check_node_rules(&self, node: NodeId) -> Option<Reason> {
        let Attempt { cluster, profile, .. } = self.attempt;
        if self.taints.is_cordoned(node) && profile.has(Plugin::NodeUnschedulable) {
            Some(Reason::Cordoned)
        } else if self.requested_node.is_some_and(|name| name != cluster.node_name(node)) {
            Some(Reason::NodeName)
        } else if self.taints.is_untolerated(node) && profile.has(Plugin::TaintToleration) {
            Some(Reason::Taint)
        } else if self.selection.violates_profile(node) && profile.has(Plugin::NodeAffinity) {
            Some(Reason::AddedAffinity)
        } else if self.selection.violates_pod(node) && profile.has(Plugin::NodeAffinity) {
            Some(Reason::NodeAffinity)
        } else {
            None
        }
    }
}
