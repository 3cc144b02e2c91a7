//! Validation that the kinds with a pod template share.

use crate::definitions::checks::{Errors, is_invalid_selector};
use crate::definitions::pod_spec;
use api::json::{Value, get, has, int, items, members, text};
use api::selector::LabelSelector;

const SELECTOR: &str = "spec.selector";

/// Checks that the selector selects the pods of the template. An absent selector selects none.
pub fn selects_template(object: &Value, errors: &mut Errors) {
    const LABELS: &str = "spec.template.metadata.labels";
    let selector = get(object, SELECTOR);
    let matches = match LabelSelector::from_value(selector) {
        _ if selector.is_null() => false,
        Ok(Some(parsed)) if !is_invalid_selector(selector) => parsed.matches_map(get(object, LABELS)),
        _ => true,
    };
    if !matches {
        errors.invalid(LABELS, get(object, LABELS).clone(), "`selector` does not match template `labels`");
    }
}

/// Validates the selector, which must not be empty. `owner` is the kind as Kubernetes' message names it.
pub fn selector(object: &Value, owner: &str, errors: &mut Errors) {
    let selector = get(object, SELECTOR);
    errors.label_selector(selector, SELECTOR);
    let is_empty =
        members(selector, "matchLabels").next().is_none() && items(selector, "matchExpressions").is_empty();
    if is_empty && !selector.is_null() {
        errors.invalid(SELECTOR, selector.clone(), format!("empty selector is invalid for {owner}"));
    }
    selects_template(object, errors);
}

/// Validates selector and template of a kind that requires a selector. The template is skipped if the selector is invalid.
pub fn selector_and_template(object: &Value, owner: &str, errors: &mut Errors) {
    if !has(object, SELECTOR) {
        errors.required(SELECTOR, "");
    }
    selector(object, owner, errors);
    match is_invalid_selector(get(object, SELECTOR)) {
        true => errors.invalid(SELECTOR, get(object, SELECTOR).clone(), "invalid label selector"),
        false => template(object, errors),
    }
}

/// Validates the template. Its pods must always restart, and have no deadline.
pub fn template(object: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.template.spec";
    pod_spec::validate_template(object, "spec.template", errors);
    let spec = get(object, PATH);
    errors.supported(&format!("{PATH}.restartPolicy"), text(spec, "restartPolicy"), &["Always"]);
    if has(spec, "activeDeadlineSeconds") {
        let kind = Some(text(object, "kind")).filter(|kind| *kind != "Deployment").unwrap_or("ReplicaSet");
        let detail = format!("activeDeadlineSeconds in {kind} is not Supported");
        errors.forbidden(format!("{PATH}.activeDeadlineSeconds"), detail);
    }
}

/// Validates the counts in the status: none is negative, `collisionCount` does not decrease, and those in `parts` are
/// parts of `replicas`.
pub fn status(new: &Value, old: &Value, parts: &[&str], errors: &mut Errors) {
    let status = get(new, "status");
    for (field, _) in members(new, "status") {
        errors.non_negative(status, "status", field);
    }
    let count = |field| int(status, field).unwrap_or_default();
    for field in parts.iter().filter(|field| count(field) > count("replicas")) {
        errors.invalid(format!("status.{field}"), count(field), "cannot be greater than status.replicas");
    }
    if count("availableReplicas") > count("readyReplicas") {
        let prefix = if text(new, "kind") == "StatefulSet" { "status." } else { "" };
        let detail = format!("cannot be greater than {prefix}readyReplicas");
        errors.invalid("status.availableReplicas", count("availableReplicas"), detail);
    }
    if int(status, "collisionCount") < int(old, "status.collisionCount") {
        errors.invalid("status.collisionCount", count("collisionCount"), "cannot be decremented");
    }
}
