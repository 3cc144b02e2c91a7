//! PodTolerationRestriction: annotations of a namespace define the default and the permitted tolerations of its pods.

use api::Status;
use api::json::{Value, json};
use serde::Deserialize;

use super::annotation;
use crate::admission::Attributes;
use crate::write::Operation;

const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const ALLOWED: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";

/// Returns the tolerations in an annotation of the namespace; none if it does not exist.
fn listed(attributes: &Attributes<'_>, key: &str) -> Result<Option<Vec<Value>>, Status> {
    let Some(text) = annotation(attributes, key)? else { return Ok(None) };
    if text.is_empty() {
        return Ok(Some(Vec::new()));
    }
    let list = serde_json::from_str(&text);
    list.map(Some).map_err(|e| Status::internal(format!("the annotation {key} does not parse: {e}")))
}

/// Tolerations for pods of namespaces without annotations.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct ClusterTolerations {
    /// Added to new pods.
    #[serde(default)]
    pub default: Vec<Value>,
    /// Permitted ones; empty: all.
    #[serde(default)]
    pub whitelist: Vec<Value>,
}

pub(crate) fn merge(
    cluster: &ClusterTolerations,
    attributes: &Attributes<'_>,
    pod: &mut Value,
) -> Result<(), Status> {
    let mut more = match attributes.operation {
        Operation::Create => listed(attributes, DEFAULTS)?.unwrap_or_else(|| cluster.default.clone()),
        _ => Vec::new(),
    };
    if kinds::qos_class(&pod["spec"]) != "BestEffort" {
        let key = "node.kubernetes.io/memory-pressure";
        more.push(json!({"key": key, "operator": "Exists", "effect": "NoSchedule"}));
    }
    let given = pod["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
    let merged = merged(given, more);
    if !merged.is_empty() {
        pod["spec"]["tolerations"] = merged.into();
    }
    check(cluster, attributes, pod)
}

pub(crate) fn check(
    cluster: &ClusterTolerations,
    attributes: &Attributes<'_>,
    pod: &Value,
) -> Result<(), Status> {
    let given = pod["spec"]["tolerations"].as_array().map(Vec::as_slice).unwrap_or_default();
    let (allowed, scope) = match listed(attributes, ALLOWED)? {
        Some(listed) => (listed, "namespace"),
        None => (cluster.whitelist.clone(), "cluster"),
    };
    if allowed.is_empty() {
        return Ok(());
    }
    let covered = |one: &Value| allowed.iter().any(|other| is_superset(other, one));
    match given.iter().all(covered) {
        true => Ok(()),
        false => Err(Status::internal(format!(
            "pod tolerations (possibly merged with namespace default tolerations) conflict with its {scope} whitelist"
        ))),
    }
}

/// Merges two lists and drops tolerations that another one covers.
fn merged(first: Vec<Value>, second: Vec<Value>) -> Vec<Value> {
    let all: Vec<Value> = first.into_iter().chain(second).collect();
    let mut kept: Vec<Value> = Vec::new();
    for (index, one) in all.iter().enumerate() {
        let later = all[index + 1..].iter().any(|other| is_superset(other, one));
        let earlier = kept.iter().any(|other| is_superset(other, one));
        if !later && !earlier {
            kept.push(one.clone());
        }
    }
    kept
}

/// Returns whether `wide` tolerates all taints that `narrow` tolerates.
fn is_superset(wide: &Value, narrow: &Value) -> bool {
    // The number of comparisons grows with the square of the list length, so the request's deadline is checked here.
    base::deadline::check();
    fn text<'v>(toleration: &'v Value, field: &str) -> &'v str {
        toleration[field].as_str().unwrap_or_default()
    }
    if wide == narrow {
        return true;
    }
    let key = text(wide, "key");
    let effect = text(wide, "effect");
    if !key.is_empty() && key != text(narrow, "key") {
        return false;
    }
    if !effect.is_empty() && effect != text(narrow, "effect") {
        return false;
    }
    if effect == "NoExecute"
        && let Some(wide) = wide["tolerationSeconds"].as_i64()
        && narrow["tolerationSeconds"].as_i64().is_none_or(|narrow| wide < narrow)
    {
        return false;
    }
    match text(wide, "operator") {
        "" | "Equal" => {
            matches!(text(narrow, "operator"), "" | "Equal") && text(wide, "value") == text(narrow, "value")
        }
        "Exists" => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redundant_tolerations_are_removed() {
        let all = json!({"operator": "Exists"});
        let one = json!({"key": "a", "operator": "Equal", "value": "1", "effect": "NoSchedule"});
        let other = json!({"key": "b", "operator": "Exists"});
        assert_eq!(merged(vec![one.clone()], vec![one.clone(), other.clone()]), [one.clone(), other]);
        assert_eq!(merged(vec![one.clone()], vec![all.clone()]), vec![all.clone()]);
        assert!(is_superset(&all, &one) && !is_superset(&one, &all));
        let short = json!({"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5});
        let long = json!({"key": "a", "operator": "Exists", "effect": "NoExecute"});
        assert!(is_superset(&long, &short) && !is_superset(&short, &long));
    }
}
