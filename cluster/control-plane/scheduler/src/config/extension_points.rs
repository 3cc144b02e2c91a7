//! Plugins of a profile: the defaults, changed by `multiPoint`, then by each extension point.

use super::{
    file::{PluginChanges, PluginEntry},
    profile::{Profile, SCORES},
};
use crate::plugin_set::{Plugin, PluginSet};
use Plugin::*;
use std::collections::BTreeMap;

/// Extension points that switch a plugin on or off, with their plugins.
const SWITCHES: [(&str, &[Plugin]); 6] = [
    ("preEnqueue", &[SchedulingGates]),
    ("queueSort", &[PrioritySort]),
    (
        "filter",
        &[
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
            NodeDeclaredFeatures,
        ],
    ),
    ("postFilter", &[DefaultPreemption]),
    ("permit", &[GangScheduling]),
    ("bind", &[DefaultBinder]),
];

/// Extension points that follow a plugin's filter or score, and cannot be switched separately.
const DEPENDENT: [&str; 7] =
    ["preFilter", "preScore", "reserve", "preBind", "postBind", "placementGenerate", "placementScore"];

/// Plugins at extension points where kube-scheduler has them, too, and where they have no switch here.
const WITHOUT_SWITCH: [(&str, Plugin); 4] = [
    ("preEnqueue", DynamicResources),
    ("preEnqueue", DefaultPreemption),
    ("preEnqueue", GangScheduling),
    ("postFilter", DynamicResources),
];

/// Sets the plugins and weights of a profile. Errors and warnings begin with the path below `plugins`.
pub(super) fn apply(
    points: &BTreeMap<String, PluginChanges>,
    profile: &mut Profile,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let scores = SCORES.map(|(plugin, _)| plugin);
    let mut switches: Vec<(&str, &[Plugin])> = SWITCHES.to_vec();
    switches.push(("score", &scores));
    let is_known = |point: &str| {
        point == "multiPoint" || DEPENDENT.contains(&point) || switches.iter().any(|(own, _)| *own == point)
    };
    if let Some(point) = points.keys().find(|point| !is_known(point)) {
        return Err(format!("{point}: unknown extension point"));
    }
    let default_weight =
        |plugin| SCORES.iter().find(|(own, _)| *own == plugin).map_or(1, |(_, weight)| *weight);
    let defaults = Plugin::ALL.map(|plugin| (plugin, default_weight(plugin)));
    let everywhere = change(&defaults, points, "multiPoint")?;
    profile.enabled = Extender.into();
    for (point, plugins) in switches {
        let inherited: Vec<_> = everywhere.iter().copied().filter(|(own, _)| plugins.contains(own)).collect();
        let mut enabled = change(&inherited, points, point)?;
        enabled.retain(|(plugin, _)| !WITHOUT_SWITCH.contains(&(point, *plugin)));
        if let Some((plugin, _)) = enabled.iter().find(|(plugin, _)| !plugins.contains(plugin)) {
            return Err(format!("{point}: plugin {plugin:?} does not extend this extension point"));
        }
        match point {
            "queueSort" | "bind" if enabled.is_empty() => {
                return Err(format!("{point}: plugin {:?} is required", plugins[0]));
            }
            "score" => profile.weights = enabled,
            _ => profile.enabled = profile.enabled.union(enabled.iter().map(|(plugin, _)| *plugin).collect()),
        }
    }
    for point in DEPENDENT {
        let is_active = |plugin: &Plugin| {
            if point == "preScore" { profile.weight(*plugin) > 0 } else { profile.has(*plugin) }
        };
        let left: PluginSet = change(&defaults, points, point)?.iter().map(|(plugin, _)| *plugin).collect();
        if Plugin::ALL.into_iter().filter(is_active).any(|plugin| !left.contains(plugin)) {
            warnings.push(format!(
                "{point}: disabling a plugin only here has no effect: use filter, score or multiPoint"
            ));
        }
    }
    Ok(())
}

/// Applies the lists `disabled` and `enabled` of an extension point to plugins with their weights.
fn change(
    plugins: &[(Plugin, i64)],
    points: &BTreeMap<String, PluginChanges>,
    point: &str,
) -> Result<Vec<(Plugin, i64)>, String> {
    let mut plugins = plugins.to_vec();
    let Some(changes) = points.get(point) else { return Ok(plugins) };
    let named = |entry: &PluginEntry| find(&entry.name).map_err(|error| format!("{point}: {error}"));
    for entry in &changes.disabled {
        let disabled = (entry.name != "*").then(|| named(entry)).transpose()?;
        plugins.retain(|(plugin, _)| disabled.is_some_and(|disabled| disabled != *plugin));
    }
    for entry in &changes.enabled {
        let enabled = named(entry)?;
        plugins.retain(|(plugin, _)| *plugin != enabled);
        plugins.push((enabled, i64::from(entry.weight.max(1))));
    }
    Ok(plugins)
}

pub(super) fn find(name: &str) -> Result<Plugin, String> {
    Plugin::from_name(name).ok_or_else(|| {
        format!("unknown plugin {name:?}: only those of kube-scheduler are built in; use an extender or a second scheduler")
    })
}
