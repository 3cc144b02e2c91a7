//! Names of kube-scheduler's plugins, and sets of them.

/// A plugin of kube-scheduler. Profiles enable plugins, and unschedulable pods are filed by those that rejected them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plugin {
    SchedulingGates,
    PrioritySort,
    NodeUnschedulable,
    NodeName,
    TaintToleration,
    NodeAffinity,
    NodePorts,
    NodeResourcesFit,
    VolumeRestrictions,
    NodeVolumeLimits,
    VolumeBinding,
    VolumeZone,
    PodTopologySpread,
    InterPodAffinity,
    DynamicResources,
    DefaultPreemption,
    NodeResourcesBalancedAllocation,
    ImageLocality,
    DefaultBinder,
    NodeDeclaredFeatures,
    GangScheduling,
    /// Stands for all extenders; a configuration cannot name it.
    Extender,
}

impl Plugin {
    pub const ALL: [Plugin; 22] = {
        use Plugin::*;
        [
            SchedulingGates,
            PrioritySort,
            NodeUnschedulable,
            NodeName,
            TaintToleration,
            NodeAffinity,
            NodePorts,
            NodeResourcesFit,
            VolumeRestrictions,
            NodeVolumeLimits,
            VolumeBinding,
            VolumeZone,
            PodTopologySpread,
            InterPodAffinity,
            DynamicResources,
            DefaultPreemption,
            NodeResourcesBalancedAllocation,
            ImageLocality,
            DefaultBinder,
            NodeDeclaredFeatures,
            GangScheduling,
            Extender,
        ]
    };

    pub fn name(self) -> String {
        format!("{self:?}")
    }

    /// Returns the plugin that has this name in a configuration.
    pub fn from_name(name: &str) -> Option<Plugin> {
        Plugin::ALL.into_iter().find(|plugin| *plugin != Plugin::Extender && plugin.name() == name)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PluginSet(u32);

impl PluginSet {
    pub const ALL: PluginSet = PluginSet::new(&Plugin::ALL);

    pub const fn new(plugins: &[Plugin]) -> Self {
        match plugins {
            [] => PluginSet(0),
            [first, rest @ ..] => PluginSet::new(rest).with(*first),
        }
    }

    pub const fn with(self, plugin: Plugin) -> Self {
        PluginSet(self.0 | 1 << plugin as u32)
    }

    pub fn union(self, other: PluginSet) -> Self {
        PluginSet(self.0 | other.0)
    }

    pub fn contains(self, plugin: Plugin) -> bool {
        self.0 & 1 << plugin as u32 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Plugin> {
        Plugin::ALL.into_iter().filter(move |plugin| self.contains(*plugin))
    }
}

impl From<Plugin> for PluginSet {
    fn from(plugin: Plugin) -> Self {
        PluginSet::default().with(plugin)
    }
}

impl FromIterator<Plugin> for PluginSet {
    fn from_iter<I: IntoIterator<Item = Plugin>>(plugins: I) -> Self {
        plugins.into_iter().fold(PluginSet::default(), PluginSet::with)
    }
}
