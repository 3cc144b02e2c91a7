//! Matching of objects against a quota's scopes.

use super::{GroupResource, pod};
use api::json::{Value, get, has, items, json, text, texts};

/// Returns whether all scopes of the quota match the object. Scopes apply to pods (and one to claims): a quota with
/// scopes counts no other objects.
pub(super) fn selects(quota: &Value, of: GroupResource<'_>, object: &Value) -> bool {
    selectors(quota).iter().all(|selector| is_matched(selector, of, object))
}

/// Returns the scopes of a quota as selectors.
pub(super) fn selectors(quota: &Value) -> Vec<Value> {
    let plain = texts(quota, "spec.scopes").map(|scope| json!({"scopeName": scope, "operator": "Exists"}));
    plain.chain(items(quota, "spec.scopeSelector.matchExpressions").iter().cloned()).collect()
}

/// Returns the names of the selectors' scopes that match the object.
pub(super) fn matching(selectors: &[Value], of: GroupResource<'_>, object: &Value) -> Vec<String> {
    let matched = selectors.iter().filter(|selector| is_matched(selector, of, object));
    matched.map(|selector| text(selector, "scopeName").to_owned()).collect()
}

/// Formats a selector as Go does.
pub(super) fn written(selector: &Value) -> String {
    let values: Vec<&str> = texts(selector, "values").collect();
    format!("{{{} {} [{}]}}", text(selector, "scopeName"), text(selector, "operator"), values.join(" "))
}

fn is_matched(selector: &Value, of: GroupResource<'_>, object: &Value) -> bool {
    let values: Vec<&str> = texts(selector, "values").collect();
    holds(of, object, text(selector, "scopeName"), text(selector, "operator"), &values)
}

fn holds(of: GroupResource<'_>, object: &Value, scope: &str, operator: &str, values: &[&str]) -> bool {
    if scope == "VolumeAttributesClass" && of.is("persistentvolumeclaims") {
        // While a volume is modified, its claim counts for the old and the new class.
        let paths = [
            "spec.volumeAttributesClassName",
            "status.currentVolumeAttributesClassName",
            "status.modifyVolumeStatus.targetVolumeAttributesClassName",
        ];
        let mut classes = paths.iter().map(|path| text(object, path)).filter(|class| !class.is_empty());
        return matches(classes.next().unwrap_or_default(), operator, values)
            || classes.any(|class| matches(class, operator, values));
    }
    if !of.is("pods") {
        return false;
    }
    let terminating = get(object, "spec.activeDeadlineSeconds").as_i64().is_some_and(|s| s >= 0);
    match scope {
        "Terminating" => terminating,
        "NotTerminating" => !terminating,
        "BestEffort" => pod::is_best_effort(object),
        "NotBestEffort" => !pod::is_best_effort(object),
        "PriorityClass" => matches(text(object, "spec.priorityClassName"), operator, values),
        "CrossNamespacePodAffinity" => crosses_namespaces(object),
        _ => false,
    }
}

fn matches(value: &str, operator: &str, values: &[&str]) -> bool {
    match operator {
        "Exists" => !value.is_empty(),
        "DoesNotExist" => value.is_empty(),
        "In" => !value.is_empty() && values.contains(&value),
        "NotIn" => !values.contains(&value),
        _ => false,
    }
}

/// Returns whether an affinity term of the pod selects other namespaces.
fn crosses_namespaces(pod: &Value) -> bool {
    let crosses = |term: &Value| !items(term, "namespaces").is_empty() || has(term, "namespaceSelector");
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let of = &get(pod, "spec.affinity")[kind];
        items(of, "requiredDuringSchedulingIgnoredDuringExecution").iter().any(crosses)
            || items(of, "preferredDuringSchedulingIgnoredDuringExecution")
                .iter()
                .any(|weighted| crosses(get(weighted, "podAffinityTerm")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_that_changes_its_attributes_class_counts_for_both() {
        let of = GroupResource { group: "", plural: "persistentvolumeclaims" };
        let claim = json!({"spec": {"volumeAttributesClassName": "gold"},
            "status": {"currentVolumeAttributesClassName": "silver"}});
        for (class, expected) in [("gold", true), ("silver", true), ("bronze", false)] {
            assert_eq!(holds(of, &claim, "VolumeAttributesClass", "In", &[class]), expected, "{class}");
        }
        assert!(!holds(of, &claim, "VolumeAttributesClass", "DoesNotExist", &[]));
        assert!(holds(of, &json!({}), "VolumeAttributesClass", "DoesNotExist", &[]));
    }
}
