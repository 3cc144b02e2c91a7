//! A profile: the plugins and their arguments for the pods of one `spec.schedulerName`.

use crate::{
    plugin_set::{Plugin, PluginSet},
    state::resources::Resource,
};
use k8s_openapi::api::core::v1::{NodeAffinity, TopologySpreadConstraint};
use std::time::Duration;

/// Plugins that score nodes, with their default weights.
pub(super) const SCORES: [(Plugin, i64); 9] = [
    (Plugin::TaintToleration, 3),
    (Plugin::NodeAffinity, 2),
    (Plugin::NodeResourcesFit, 1),
    (Plugin::VolumeBinding, 1),
    (Plugin::PodTopologySpread, 2),
    (Plugin::InterPodAffinity, 2),
    (Plugin::DynamicResources, 2),
    (Plugin::NodeResourcesBalancedAllocation, 1),
    (Plugin::ImageLocality, 1),
];

#[derive(Clone, Debug)]
pub struct Profile {
    pub name: String,
    /// Plugins that are enabled, apart from their scores.
    pub enabled: PluginSet,
    /// Plugins whose scores are enabled.
    pub weights: Vec<(Plugin, i64)>,
    pub scoring: ScoringStrategy,
    /// Resources that `scoring` counts, with their weights.
    pub scored_resources: Vec<(Resource, i64)>,
    pub balanced_resources: Vec<Resource>,
    /// Extended resources that need not fit: by name, and by the part before the slash.
    pub ignored_resources: Vec<String>,
    pub ignored_resource_groups: Vec<String>,
    /// Applies to all pods, in addition to their own node affinity.
    pub added_affinity: Option<NodeAffinity>,
    /// Constraints of pods without their own; `None` stands for those of the system.
    pub default_constraints: Option<Vec<TopologySpreadConstraint>>,
    pub hard_pod_affinity_weight: i64,
    pub ignores_preferred_terms_of_existing_pods: bool,
    /// Nodes that preemption compares: a percentage of those that it may help, and a minimum.
    pub preemption_candidates: (usize, usize),
    /// Time for which a pod reserves its node's resources while its volumes are provisioned.
    pub volume_timeout: Duration,
    /// Differs between profiles with different settings. Part of the keys of cached columns.
    pub fingerprint: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ScoringStrategy {
    LeastAllocated,
    MostAllocated,
    /// Points of utilization and score, both from 0 to 100, in ascending order of utilization.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

impl Profile {
    /// Returns the weight of a plugin's score; 0 if it is disabled.
    pub fn weight(&self, plugin: Plugin) -> i64 {
        self.weights.iter().find(|(own, _)| *own == plugin).map_or(0, |(_, weight)| *weight)
    }

    pub fn has(&self, plugin: Plugin) -> bool {
        self.enabled.contains(plugin)
    }

    pub fn ignores(&self, resource: &Resource) -> bool {
        let group = resource.name().split('/').next();
        resource.is_extended()
            && (self.ignored_resources.iter().any(|name| name == resource.name())
                || self.ignored_resource_groups.iter().any(|name| Some(name.as_str()) == group))
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: "default-scheduler".to_owned(),
            enabled: PluginSet::ALL,
            weights: SCORES.to_vec(),
            scoring: ScoringStrategy::LeastAllocated,
            scored_resources: vec![(Resource::Cpu, 1), (Resource::Memory, 1)],
            balanced_resources: vec![Resource::Cpu, Resource::Memory],
            ignored_resources: Vec::new(),
            ignored_resource_groups: Vec::new(),
            added_affinity: None,
            default_constraints: None,
            hard_pod_affinity_weight: 1,
            ignores_preferred_terms_of_existing_pods: false,
            preemption_candidates: (0, 100),
            volume_timeout: Duration::from_secs(600),
            fingerprint: 0,
        }
    }
}
