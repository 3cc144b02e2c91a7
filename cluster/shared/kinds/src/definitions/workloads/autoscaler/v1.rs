//! Conversion between `autoscaling/v2` and `v1`, which keeps the newer fields in annotations in an older form.

use jiff::Timestamp;

use super::{Autoscaler, SOURCES, cpu_metric};
use api::json::{
    Value, ensure, get, get_mut, has, int, items, json, remove, remove_empty, set, set_default, text,
};
use api::resource::{Resource, Strategy};
use api::schema;

const METRICS: &str = "spec.metrics";
const CURRENT: &str = "status.currentMetrics";
const BEHAVIOR: &str = "spec.behavior";

/// Fields that `v1` does not have, with their annotations.
const ANNOTATIONS: [(&str, &str); 4] = [
    (METRICS, "autoscaling.alpha.kubernetes.io/metrics"),
    (CURRENT, "autoscaling.alpha.kubernetes.io/current-metrics"),
    (BEHAVIOR, "autoscaling.alpha.kubernetes.io/behavior"),
    ("status.conditions", "autoscaling.alpha.kubernetes.io/conditions"),
];

/// Order of the members in Kubernetes' annotations.
const ORDER: &str = "type status lastTransitionTime reason message kind name apiVersion target metricName metricSelector \
    targetValue currentValue targetAverageUtilization currentAverageUtilization targetAverageValue currentAverageValue \
    selector averageValue container matchLabels matchExpressions key operator values \
    ScaleUp ScaleDown StabilizationWindowSeconds SelectPolicy Policies Tolerance Type Value PeriodSeconds";

pub(super) struct OldAutoscaler;

impl Strategy for OldAutoscaler {
    fn convert_stored(&self, r: &Resource, mut object: Value) -> Value {
        object["apiVersion"] = r.api_version().into();
        let cpu =
            |metric: &Value, path: &str| int(metric, path).filter(|_| text(metric, "resource.name") == "cpu");
        let target = |metric: &Value| cpu(metric, "resource.target.averageUtilization");
        let current = |metric: &Value| cpu(metric, "resource.current.averageUtilization");
        if let Some(percent) = items(&object, METRICS).iter().find_map(target) {
            set(&mut object, "spec.targetCPUUtilizationPercentage", percent);
        }
        if let Some(percent) = items(&object, CURRENT).iter().rev().find_map(current) {
            set(&mut object, "status.currentCPUUtilizationPercentage", percent);
        }
        for (path, annotation) in ANNOTATIONS {
            let mut value = remove(&mut object, path).unwrap_or_default();
            match (path, &mut value) {
                (METRICS | CURRENT, Value::Array(metrics)) => {
                    metrics.retain(|metric| target(metric).is_none());
                    metrics.iter_mut().for_each(|metric| flatten(metric, path));
                }
                (BEHAVIOR, Value::Object(behavior)) => {
                    for rules in behavior.values_mut().filter(|rules| rules.is_object()) {
                        set_default(rules, "stabilizationWindowSeconds", Value::Null);
                        set_default(rules, "tolerance", Value::Null);
                    }
                    change_initials(&mut value, str::make_ascii_uppercase);
                }
                _ => {}
            }
            if !value.is_null() && value != json!([]) {
                ensure(&mut object, "metadata.annotations").insert(annotation.into(), ordered(&value).into());
            }
        }
        set_default(&mut object, "status.currentReplicas", 0);
        set_default(&mut object, "status.desiredReplicas", 0);
        object
    }

    fn convert_to_stored(&self, _r: &Resource, mut object: Value) -> Value {
        object["apiVersion"] = "autoscaling/v2".into();
        if let Some(percent) = remove(&mut object, "status.currentCPUUtilizationPercentage") {
            let resource = json!({"name": "cpu", "current": {"averageUtilization": percent}});
            set(&mut object, CURRENT, json!([{"type": "Resource", "resource": resource}]));
        }
        for (path, annotation) in ANNOTATIONS {
            if let Some(value) =
                get(&object, "metadata.annotations")[annotation].as_str().and_then(|json| parse(json, path))
            {
                set(&mut object, path, value);
            }
        }
        drop_annotations(&mut object);
        if let Some(percent) =
            remove(&mut object, "spec.targetCPUUtilizationPercentage").and_then(|p| p.as_i64())
        {
            let metrics = [items(&object, METRICS), &[cpu_metric(percent)]].concat();
            set(&mut object, METRICS, metrics);
        }
        object
    }

    fn row(&self, r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        Autoscaler.row(r, &self.convert_to_stored(r, object.clone()), now)
    }
}

/// Removes the annotations of `v1`, which are never stored.
pub(super) fn drop_annotations(object: &mut Value) {
    if let Some(Value::Object(annotations)) = get_mut(object, "metadata.annotations") {
        annotations.retain(|key, _| ANNOTATIONS.iter().all(|(_, annotation)| key != annotation));
        remove_empty(object, "metadata.annotations");
    }
}

/// Returns the value of the field at `path` from its annotation. Malformed annotations are ignored, as in Kubernetes.
fn parse(annotation: &str, path: &str) -> Option<Value> {
    let mut value: Value = serde_json::from_str(annotation).ok()?;
    match path {
        METRICS | CURRENT => value.as_array_mut()?.iter_mut().for_each(|metric| nest(metric, path)),
        BEHAVIOR => change_initials(&mut value, str::make_ascii_lowercase),
        _ => {}
    }
    let schema = schema::builtin("autoscaling", "v2", "HorizontalPodAutoscaler")?;
    let mut alone = json!({});
    set(&mut alone, path, value);
    schema::check_types(&schema, &alone).ok()?;
    schema::prune(&schema, &mut alone);
    remove(&mut alone, path).filter(|value| *value != json!({}))
}

/// Returns the paths of a metric source's fields in `v2`, with their names in `v1`. `part` is `target` or `current`.
fn renamed(kind: &str, part: &str) -> [(String, String); 6] {
    let average = if kind == "Object" { "averageValue".into() } else { format!("{part}AverageValue") };
    [
        ("metric.name".into(), "metricName".into()),
        ("metric.selector".into(), if kind == "External" { "metricSelector" } else { "selector" }.into()),
        (format!("{part}.value"), format!("{part}Value")),
        (format!("{part}.averageValue"), average),
        (format!("{part}.averageUtilization"), format!("{part}AverageUtilization")),
        ("describedObject".into(), "target".into()),
    ]
}

/// Converts an item of the list at `path` to the form of `v1`.
fn flatten(metric: &mut Value, path: &str) {
    let part = if path == METRICS { "target" } else { "current" };
    for (kind, field) in SOURCES {
        let Some(source) = get_mut(metric, field) else { continue };
        let old = source.clone();
        remove(source, "metric");
        remove(source, "describedObject");
        remove(source, part);
        for (from, to) in renamed(kind, part).iter().filter(|(from, _)| has(&old, from)) {
            set(source, to, get(&old, from).clone());
        }
        let required = match (kind, path) {
            ("Object", _) | ("External", CURRENT) => "Value",
            ("Pods", _) | (_, CURRENT) => "AverageValue",
            _ => continue,
        };
        set_default(source, &format!("{part}{required}"), "0");
    }
}

/// The reverse of [`flatten`].
fn nest(metric: &mut Value, path: &str) {
    let part = if path == METRICS { "target" } else { "current" };
    for (kind, field) in SOURCES {
        let Some(source) = get_mut(metric, field).filter(|source| source.is_object()) else { continue };
        let values = renamed(kind, part).map(|(to, from)| (to, remove(source, &from)));
        for (to, value) in values {
            value.into_iter().for_each(|value| set(source, &to, value));
        }
        if path == METRICS {
            let is_average = has(source, "target.averageValue");
            if is_average && text(source, "target.value") == "0" {
                remove(source, "target.value");
            }
            let target = match kind {
                _ if has(source, "target.averageUtilization") => "Utilization",
                "Object" if !is_average => "Value",
                "External" if has(source, "target.value") => "Value",
                _ => "AverageValue",
            };
            set(source, "target.type", target);
        }
    }
}

/// Changes the case of the first letter of all member names.
fn change_initials(value: &mut Value, change: fn(&mut str)) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(|item| change_initials(item, change)),
        Value::Object(members) => {
            for (mut name, mut member) in std::mem::take(members) {
                name.get_mut(..1).into_iter().for_each(change);
                change_initials(&mut member, change);
                members.insert(name, member);
            }
        }
        _ => {}
    }
}

/// Serializes a value with its members in [`ORDER`].
fn ordered(value: &Value) -> String {
    match value {
        Value::Array(list) => format!("[{}]", list.iter().map(ordered).collect::<Vec<_>>().join(",")),
        Value::Object(members) => {
            let mut members: Vec<_> = members.iter().collect();
            members.sort_by_cached_key(|(name, _)| {
                ORDER.split(' ').position(|known| known == *name).unwrap_or(usize::MAX)
            });
            let members = members.iter().map(|(name, member)| format!("{}:{}", json!(name), ordered(member)));
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        }
        scalar => scalar.to_string(),
    }
}
