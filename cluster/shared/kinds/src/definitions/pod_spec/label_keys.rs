//! `matchLabelKeys` and `mismatchLabelKeys`: selector requirements with values from the pod's own labels.

use std::collections::{HashMap, HashSet};

use super::{PREFERRED, REQUIRED};
use crate::definitions::checks::Errors;
use api::formats::names;
use api::json::{Value, get, get_mut, has, items, items_mut, json, members, set, text, texts};

const FIELDS: [(&str, &str); 2] = [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")];

/// Adds the keys with the new pod's label values to the selectors that the scheduler uses.
pub fn merge_label_keys(pod: &mut Value) {
    let labels = get(pod, "metadata.labels").clone();
    let Some(spec) = get_mut(pod, "spec") else {
        return;
    };
    for kind in ["podAffinity", "podAntiAffinity"] {
        for term in items_mut(spec, &format!("affinity.{kind}.{REQUIRED}")) {
            merge(term, &labels);
        }
        for preferred in items_mut(spec, &format!("affinity.{kind}.{PREFERRED}")) {
            if let Some(term) = get_mut(preferred, "podAffinityTerm") {
                merge(term, &labels);
            }
        }
    }
    for constraint in items_mut(spec, "topologySpreadConstraints") {
        merge(constraint, &labels);
    }
}

fn merge(term: &mut Value, labels: &Value) {
    const EXPRESSIONS: &str = "labelSelector.matchExpressions";
    // An absent selector matches nothing, which must not change.
    if !has(term, "labelSelector") {
        return;
    }
    let mut expressions = items(term, EXPRESSIONS).to_vec();
    let given = expressions.len();
    for (field, operator) in FIELDS {
        for key in texts(term, field) {
            if let Some(value) = labels.get(key) {
                expressions.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }
    if expressions.len() > given {
        set(term, EXPRESSIONS, expressions);
    }
}

/// Validates the keys of an affinity term or spread constraint at `path`, after they were merged.
pub fn validate(term: &Value, path: &str, errors: &mut Errors) {
    let selector = get(term, "labelSelector");
    for (field, _) in FIELDS {
        let at = format!("{path}.{field}");
        if selector.is_null() && !items(term, field).is_empty() {
            errors.forbidden(at, "must not be specified when labelSelector is not set");
            continue;
        }
        for (i, key) in texts(term, field).enumerate() {
            errors.reasons(&format!("{at}[{i}]"), key, names::qualified(key));
        }
    }
    // The merge added one expression per key: any other expression with that key is the client's.
    let wanted: HashMap<&str, usize> =
        texts(term, "matchLabelKeys").enumerate().map(|(i, key)| (key, i)).collect();
    let mut selected: HashSet<&str> = members(selector, "matchLabels").map(|(key, _)| key.as_str()).collect();
    for expression in items(selector, "matchExpressions") {
        let key = text(expression, "key");
        let again = !selected.insert(key);
        if let Some(i) = wanted.get(key)
            && again
        {
            let detail = "exists in both matchLabelKeys and labelSelector";
            errors.invalid(format!("{path}[{i}]"), key, detail);
        }
    }
    let mismatched: HashSet<&str> = texts(term, "mismatchLabelKeys").collect();
    for (i, key) in texts(term, "matchLabelKeys").enumerate().filter(|(_, key)| mismatched.contains(key)) {
        let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
        errors.invalid(format!("{path}.matchLabelKeys[{i}]"), key, detail);
    }
}
