//! Arguments of plugins (`pluginConfig`).

use super::profile::{Profile, ScoringStrategy};
use crate::{plugin_set::Plugin, state::resources::Resource};
use k8s_openapi::api::core::v1::{NodeAffinity, TopologySpreadConstraint};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use std::{ops::RangeInclusive, time::Duration};

/// Sets the arguments of one plugin. Errors and warnings begin with the path below `args`.
pub(super) fn apply(
    plugin: Plugin,
    args: Map<String, Value>,
    profile: &mut Profile,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let mut args = Arguments(args);
    args.0.retain(|name, _| name != "apiVersion" && name != "kind");
    let mut without_effect: &[&str] = &[];
    match plugin {
        Plugin::NodeResourcesFit => resources_fit(&mut args, profile)?,
        Plugin::NodeResourcesBalancedAllocation => {
            let resources = weighted(args.take("resources")?.unwrap_or_default(), "resources", 1..=1)?;
            profile.balanced_resources = resources.into_iter().map(|(resource, _)| resource).collect();
        }
        Plugin::NodeAffinity => profile.added_affinity = added_affinity(&mut args)?,
        Plugin::PodTopologySpread => profile.default_constraints = default_constraints(&mut args)?,
        Plugin::InterPodAffinity => {
            profile.hard_pod_affinity_weight = args.number("hardPodAffinityWeight", 0..=100)?.unwrap_or(1);
            profile.ignores_preferred_terms_of_existing_pods =
                args.take("ignorePreferredTermsOfExistingPods")?.unwrap_or(false);
        }
        Plugin::DefaultPreemption => {
            let (percentage, absolute) = &mut profile.preemption_candidates;
            *percentage =
                args.number("minCandidateNodesPercentage", 0..=100)?.map_or(*percentage, |n| n as usize);
            *absolute =
                args.number("minCandidateNodesAbsolute", 0..=1 << 31)?.map_or(*absolute, |n| n as usize);
        }
        Plugin::VolumeBinding => {
            if let Some(seconds) = args.number("bindTimeoutSeconds", 0..=1 << 31)? {
                profile.volume_timeout = Duration::from_secs(seconds as u64);
            }
            without_effect = &["shape"];
        }
        Plugin::DynamicResources => without_effect = &["filterTimeout", "bindingTimeout"],
        _ => {}
    }
    for name in args.0.keys() {
        if !without_effect.contains(&name.as_str()) {
            return Err(format!("{name}: unknown argument of {plugin:?}"));
        }
        warnings.push(format!("{name}: no effect"));
    }
    Ok(())
}

/// Arguments that were not read yet.
struct Arguments(Map<String, Value>);

impl Arguments {
    fn take<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, String> {
        serde_json::from_value(self.0.remove(name).unwrap_or_default())
            .map_err(|error| format!("{name}: {error}"))
    }

    /// Like [`Self::take`], for types of the API, which would drop unknown fields.
    fn take_exactly<T: DeserializeOwned + Serialize>(&mut self, name: &str) -> Result<Option<T>, String> {
        let written = self.0.get(name).cloned().unwrap_or_default();
        let read = self.take(name)?;
        match first_dropped(&written, &serde_json::json!(read)) {
            Some(field) => Err(format!("{name}: unknown field {field}")),
            None => Ok(read),
        }
    }

    fn number(&mut self, name: &str, range: RangeInclusive<i64>) -> Result<Option<i64>, String> {
        self.take(name)?.map(|number| in_range(name, number, range)).transpose()
    }
}

/// Returns the first field of `written` that `read` lacks.
fn first_dropped<'a>(written: &'a Value, read: &Value) -> Option<&'a str> {
    match written {
        Value::Array(items) => items.iter().enumerate().find_map(|(i, item)| first_dropped(item, &read[i])),
        Value::Object(fields) => fields.iter().find_map(|(name, value)| match &read[name] {
            Value::Null if !value.is_null() => Some(name.as_str()),
            read => first_dropped(value, read),
        }),
        _ => None,
    }
}

pub(super) fn in_range(path: &str, number: i64, range: RangeInclusive<i64>) -> Result<i64, String> {
    match range.contains(&number) {
        true => Ok(number),
        false => Err(format!("{path}: {number} is not between {} and {}", range.start(), range.end())),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Strategy {
    r#type: String,
    #[serde(default)]
    resources: Vec<WeightedResource>,
    requested_to_capacity_ratio: Option<Ratio>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WeightedResource {
    name: String,
    #[serde(default)]
    weight: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ratio {
    shape: Vec<Point>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Point {
    utilization: i64,
    score: i64,
}

fn resources_fit(args: &mut Arguments, profile: &mut Profile) -> Result<(), String> {
    profile.ignored_resources = args.take("ignoredResources")?.unwrap_or_default();
    profile.ignored_resource_groups = args.take("ignoredResourceGroups")?.unwrap_or_default();
    let Some(strategy) = args.take::<Strategy>("scoringStrategy")? else { return Ok(()) };
    profile.scored_resources = weighted(strategy.resources, "scoringStrategy.resources", 1..=100)?;
    profile.scoring = match (strategy.r#type.as_str(), strategy.requested_to_capacity_ratio) {
        ("LeastAllocated", None) => ScoringStrategy::LeastAllocated,
        ("MostAllocated", None) => ScoringStrategy::MostAllocated,
        ("RequestedToCapacityRatio", Some(ratio)) => {
            ScoringStrategy::RequestedToCapacityRatio(shape(&ratio.shape)?)
        }
        (other, _) => {
            return Err(format!(
                "scoringStrategy.type: {other:?}: use LeastAllocated, MostAllocated, or RequestedToCapacityRatio together with \
                 requestedToCapacityRatio"
            ));
        }
    };
    Ok(())
}

/// Returns resources with their weights; CPU and memory if there are none.
fn weighted(
    resources: Vec<WeightedResource>,
    path: &str,
    weights: RangeInclusive<i64>,
) -> Result<Vec<(Resource, i64)>, String> {
    if resources.is_empty() {
        return Ok(Profile::default().scored_resources);
    }
    let convert = |(i, WeightedResource { name, weight }): (usize, WeightedResource)| {
        let weight = if weight == 0 { 1 } else { weight };
        Ok((Resource::new(&name), in_range(&format!("{path}[{i}].weight"), weight, weights.clone())?))
    };
    resources.into_iter().enumerate().map(convert).collect()
}

fn shape(points: &[Point]) -> Result<Vec<(i64, i64)>, String> {
    const PATH: &str = "scoringStrategy.requestedToCapacityRatio.shape";
    if points.is_empty() || !points.is_sorted_by(|a, b| a.utilization < b.utilization) {
        return Err(format!("{PATH}: needs points in ascending order of utilization"));
    }
    let convert = |(i, point): (usize, &Point)| {
        let utilization = in_range(&format!("{PATH}[{i}].utilization"), point.utilization, 0..=100)?;
        Ok((utilization, 10 * in_range(&format!("{PATH}[{i}].score"), point.score, 0..=10)?))
    };
    points.iter().enumerate().map(convert).collect()
}

fn added_affinity(args: &mut Arguments) -> Result<Option<NodeAffinity>, String> {
    const OPERATORS: [&str; 6] = ["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];
    let Some(affinity) = args.take_exactly::<NodeAffinity>("addedAffinity")? else { return Ok(None) };
    let required = affinity.required_during_scheduling_ignored_during_execution.iter();
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution.iter().flatten();
    for term in preferred.clone() {
        in_range("addedAffinity: weight", term.weight.into(), 1..=100)?;
    }
    let terms = required.flat_map(|own| &own.node_selector_terms).chain(preferred.map(|own| &own.preference));
    for requirement in
        terms.flat_map(|term| term.match_expressions.iter().chain(&term.match_fields).flatten())
    {
        if !OPERATORS.contains(&requirement.operator.as_str()) {
            return Err(format!(
                "addedAffinity: operator {:?} is not one of {OPERATORS:?}",
                requirement.operator
            ));
        }
    }
    Ok(Some(affinity))
}

fn default_constraints(args: &mut Arguments) -> Result<Option<Vec<TopologySpreadConstraint>>, String> {
    let constraints: Vec<TopologySpreadConstraint> =
        args.take_exactly("defaultConstraints")?.unwrap_or_default();
    for (i, constraint) in constraints.iter().enumerate() {
        let path = format!("defaultConstraints[{i}]");
        in_range(&format!("{path}.maxSkew"), constraint.max_skew.into(), 1..=1 << 31)?;
        if constraint.label_selector.is_some() {
            return Err(format!("{path}.labelSelector: must not be set: it is derived for each pod"));
        }
        if constraint.topology_key.is_empty() {
            return Err(format!("{path}.topologyKey: required"));
        }
        if !matches!(constraint.when_unsatisfiable.as_str(), "DoNotSchedule" | "ScheduleAnyway") {
            return Err(format!("{path}.whenUnsatisfiable: use DoNotSchedule or ScheduleAnyway"));
        }
    }
    match args.take::<String>("defaultingType")?.as_deref() {
        Some("List") => Ok(Some(constraints)),
        None | Some("System") if constraints.is_empty() => Ok(None),
        _ => Err("defaultingType: use List with defaultConstraints, or System without".to_owned()),
    }
}
