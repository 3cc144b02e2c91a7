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
        volumes::{PodVolumes, spec_for_return},
    },
    reason::Reason,
    state::{columns::NodeId, pod_info::PodInfo},
};
use rules::resource_claims::entries;
use std::mem::discriminant;

/// A pod's requirements, computed once for all nodes.
pub struct Filters<'a> {
    pub attempt: Attempt<'a>,
    pub taints: Taints,
    pub selection: NodeSelection,
    pub resources: ResourceFit<'a>,
    pub exclusive: ExclusiveUse<'a>,
    pub volumes: Option<PodVolumes<'a>>,
    pub spread: Vec<RequiredConstraint<'a>>,
    pub devices: Option<PodDevices<'a>>,
    pub limits: VolumeLimits,
    affinity: Option<PodAffinity<'a>>,
    /// The pod's `nodeName`.
    requested_node: Option<&'a str>,
    features: Vec<&'static str>,
    /// Only the rules of nodes and the resources apply, as for most pods.
    pub is_plain: bool,
}

/// Effect on the filters of adding pods to one node, or removing them.
#[derive(Clone, Default)]
pub struct Change {
    resources: Vec<i64>,
    exclusive: exclusive_use::Change,
    volumes: volume_limits::Change,
    spread: Vec<i64>,
    affinity: pod_affinity::Change,
}

/// Result of the filters for all nodes. A node that the pod's affinity does not name is in neither list.
#[derive(Default)]
pub struct Fit<'a> {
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
        let has_claims = !entries(&pod.pod).is_empty() || pod.extended_claim.is_some();
        let devices = if has_claims && profile.has(Plugin::DynamicResources) {
            let nodes = cluster.nodes.registered.iter().map(|node| &**cluster.nodes.object(*node));
            PodDevices::new(&pod.pod, pod.extended_claim.as_ref(), &cluster.devices, nodes)
        } else {
            Ok(None)
        };
        let taints = Taints::new(spec_for_return(pod, cluster).as_ref().unwrap_or(pod.spec()), cluster);
        let selection = NodeSelection::new(pod.spec(), profile, cluster);
        let spreading = Spreading { pod, profile, cluster, taints: &taints, selection: &selection };
        let has = |plugin| profile.has(plugin);
        let mut filters = Self {
            attempt,
            is_plain: false,
            volumes,
            devices: devices.map_err(|reason| (Plugin::DynamicResources, reason))?,
            resources: ResourceFit::new(pod, profile, cluster),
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
        };
        // Volume limits, too, apply only to pods with claims.
        filters.is_plain = pod.claims.is_empty()
            && filters.exclusive.is_empty()
            && filters.spread.is_empty()
            && filters.affinity.is_none()
            && filters.features.is_empty();
        Ok(filters)
    }

    /// Filters all nodes.
    pub fn run(&self) -> Fit<'_> {
        let nodes = &self.attempt.cluster.nodes;
        let named = self.selection.named();
        let candidates = named.as_ref().unwrap_or(&nodes.registered);
        let by_extenders =
            self.attempt.answers.nodes.as_ref().map(|own| &own.rejected).filter(|own| !own.is_empty());
        let mut fit = Fit::default();
        let none = Change::default();
        fit.feasible.reserve(candidates.len());
        for &node in candidates {
            let mut reason = self.check(node, &none);
            if let (None, Some(rejected)) = (reason, by_extenders) {
                let rejection = rejected.get(&nodes.infos[node].name);
                reason =
                    rejection.map(|(_, is_resolvable)| Reason::Extender { is_resolvable: *is_resolvable });
            }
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

    /// Returns the filters that apply to the pod, each with the number of nodes that have reached it.
    pub fn evaluations(&self, fit: &Fit) -> Vec<(Plugin, usize)> {
        let Attempt { profile, pod, .. } = self.attempt;
        let mut rejections = [0; Plugin::ALL.len()];
        for equal in fit.rejected.chunk_by(|(_, a), (_, b)| discriminant(a) == discriminant(b)) {
            rejections[equal[0].1.plugin() as usize] += equal.len();
        }
        let has_volumes = !pod.claims.is_empty();
        let in_order = [
            (Plugin::NodeUnschedulable, true),
            (Plugin::NodeName, true),
            (Plugin::TaintToleration, true),
            (Plugin::NodeAffinity, !matches!(self.selection, NodeSelection::All)),
            (Plugin::NodePorts, !pod.ports.is_empty()),
            (Plugin::NodeResourcesFit, true),
            (Plugin::VolumeRestrictions, has_volumes || !pod.disks.is_empty()),
            (Plugin::NodeVolumeLimits, has_volumes),
            (Plugin::VolumeBinding, has_volumes),
            (Plugin::VolumeZone, has_volumes),
            (Plugin::PodTopologySpread, !self.spread.is_empty()),
            (Plugin::InterPodAffinity, self.affinity.is_some()),
            (Plugin::NodeDeclaredFeatures, !self.features.is_empty()),
            (Plugin::Extender, false),
            (Plugin::DynamicResources, self.devices.is_some()),
        ];
        let mut left = fit.feasible.len() + fit.rejected.len();
        let mut evaluations = Vec::new();
        for (plugin, applies) in in_order {
            if applies && profile.has(plugin) {
                evaluations.push((plugin, left));
            }
            left -= rejections[plugin as usize];
        }
        evaluations
    }

    /// Returns why the node does not fit after `change`, apart from devices and extenders.
    ///
    /// Room that was made for a pod is not available to pods of the same or a lower priority. Such a nominated pod may still go
    /// elsewhere, so the node has to fit with it and without it.
    #[inline(always)]
    pub fn check(&self, node: NodeId, change: &Change) -> Option<Reason> {
        if self.attempt.cluster.nodes.has_nominated[node]
            && let Some(reason) = self.check_beside_nominated(node, change)
        {
            return Some(reason);
        }
        self.first_reason(node, change)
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
    #[inline]
    pub fn count(&self, other: &PodInfo, node: NodeId, sign: i64, change: &mut Change) {
        let cluster = self.attempt.cluster;
        self.resources.count(other, sign, &mut change.resources);
        if self.is_plain {
            return;
        }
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
        match self.check_node_rules(node) {
            None if self.is_plain => self.resources.check(node, &change.resources),
            None => self.check_usage(node, change).err(),
            reason => reason,
        }
    }

    /// Runs the filters that follow the rules of nodes.
    #[inline]
    fn check_usage(&self, node: NodeId, change: &Change) -> Result<(), Reason> {
        let pass = |reason: Option<Reason>| reason.map_or(Ok(()), Err);
        pass(self.exclusive.check_ports(node, &change.exclusive))?;
        pass(self.resources.check(node, &change.resources))?;
        pass(self.exclusive.check_volumes(node, &change.exclusive))?;
        pass(self.limits.check(node, &change.volumes))?;
        if let Some(volumes) = &self.volumes {
            pass(volumes.check(node))?;
        }
        for (index, constraint) in self.spread.iter().enumerate() {
            pass(constraint.check(node, change.spread.get(index).copied().unwrap_or(0)))?;
        }
        if let Some(affinity) = &self.affinity {
            pass(affinity.check(node, &change.affinity))?;
        }
        let lacks = !self.features.is_empty()
            && lacks_features(self.attempt.cluster.nodes.object(node), &self.features);
        pass(lacks.then_some(Reason::Features))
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
