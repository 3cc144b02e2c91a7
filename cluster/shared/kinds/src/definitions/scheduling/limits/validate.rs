//! Validation of LimitRange and ResourceQuota.

use std::collections::{BTreeSet, HashSet};

use crate::definitions::checks::Errors;
use crate::definitions::resources::{self, is_for_quota};
use api::field::FieldError;
use api::formats::names;
use api::formats::quantity::Quantity;
use api::json::{Value, get, has, items, members, text, texts};

const LISTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

pub fn limit_range(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, limit) in items(object, "spec.limits").iter().enumerate() {
        let path = format!("spec.limits[{i}]");
        let kind = text(limit, "type");
        limit_type(kind, &format!("{path}.type"), &mut errors);
        if seen.contains(kind) {
            errors.duplicate(format!("{path}.type"), kind);
        }
        seen.insert(kind);
        let mut names = BTreeSet::new();
        for list in LISTS {
            let of_pod = kind == "Pod" && list.starts_with("default");
            if of_pod && members(limit, list).next().is_some() {
                let detail = "may not be specified when `type` is 'Pod'";
                errors.forbidden(format!("{path}.{list}"), detail);
                continue;
            }
            for (name, _) in members(limit, list) {
                limit_name(kind, name, &format!("{path}.{list}[{name}]"), &mut errors);
                names.insert(name.as_str());
            }
        }
        let has_storage_bound = has(get(limit, "min"), "storage") || has(get(limit, "max"), "storage");
        if kind == "PersistentVolumeClaim" && !has_storage_bound {
            let detail = "either minimum or maximum storage value is required, but neither was provided";
            errors.required(format!("{path}.limits"), detail);
        }
        for name in names {
            limits_of(limit, kind, name, &path, &mut errors);
        }
    }
    errors.0
}

fn limit_type(kind: &str, path: &str, errors: &mut Errors) {
    let reasons = names::qualified(kind);
    let standard = matches!(kind, "Pod" | "Container" | "PersistentVolumeClaim");
    if reasons.is_empty() && !kind.contains('/') && !standard {
        errors.invalid(path, kind, "must be a standard limit type or fully qualified");
    }
    errors.reasons(path, kind, reasons);
}

fn limit_name(kind: &str, name: &str, path: &str, errors: &mut Errors) {
    match kind {
        "Pod" | "Container" => resources::container_name(name, path, errors),
        _ => _ = resources::validate_name(name, path, errors),
    }
}

/// Checks min <= defaultRequest <= default <= max for a resource, and that the ratio is possible within them.
fn limits_of(limit: &Value, kind: &str, name: &str, path: &str, errors: &mut Errors) {
    // The type `Pod` has no defaults.
    let of = |list: &str| match kind == "Pod" && list.starts_with("default") {
        true => None,
        false => Quantity::from_json(get(limit, list).get(name)?).ok(),
    };
    let [max, min, default, request, ratio] = LISTS.map(of);
    let mut ordered = |low: (&str, &Option<Quantity>), high: (&str, &Option<Quantity>), at: &str, shown| {
        if let (Some(low_amount), Some(high_amount)) = (low.1, high.1)
            && low_amount > high_amount
        {
            let detail =
                format!("{} value {low_amount} is greater than {} value {high_amount}", low.0, high.0);
            let shown = if shown { low_amount } else { high_amount };
            errors.invalid(format!("{path}.{at}[{name}]"), shown.to_string(), detail);
        }
    };
    ordered(("min", &min), ("max", &max), "min", true);
    ordered(("min", &min), ("default request", &request), "defaultRequest", false);
    ordered(("default request", &request), ("max", &max), "defaultRequest", true);
    ordered(("default request", &request), ("default limit", &default), "defaultRequest", true);
    ordered(("min", &min), ("default", &default), "default", true);
    ordered(("default", &default), ("max", &max), "default", false);
    if let Some(ratio) = &ratio {
        ratio_of(ratio, min.as_ref(), max.as_ref(), &format!("{path}.maxLimitRequestRatio[{name}]"), errors);
    }
    if let (Some(default), Some(request)) = (&default, &request)
        && !resources::allows_overcommit(name)
        && default != request
    {
        let detail =
            format!("default value {default} must equal to defaultRequest value {request} in {name}");
        errors.invalid(format!("{path}.defaultRequest[{name}]"), request.to_string(), detail);
    }
}

fn ratio_of(
    ratio: &Quantity,
    min: Option<&Quantity>,
    max: Option<&Quantity>,
    path: &str,
    errors: &mut Errors,
) {
    if ratio.milli_value() < 1000 {
        errors.invalid(path, ratio.to_string(), format!("ratio {ratio} is less than 1"));
    }
    let (Some(min), Some(max)) = (min, max) else { return };
    // For greater values, thousandths are insignificant and would overflow.
    const LARGE: i64 = i64::MAX / 1000;
    let fine = [ratio, min, max].iter().all(|q| q.value() < LARGE);
    let number = |q: &Quantity| match fine {
        true => q.milli_value() as f64,
        false => q.value() as f64,
    };
    let allowed = number(max) / number(min);
    let given = number(ratio) / if fine { 1000.0 } else { 1.0 };
    if given > allowed {
        let detail = format!("ratio {ratio} is greater than max/min = {allowed:.6}");
        errors.invalid(path, ratio.to_string(), detail);
    }
}

/// Validates the spec of a ResourceQuota.
pub fn quota(spec: &Value, errors: &mut Errors) {
    of_resources(get(spec, "hard"), "spec.hard", errors);
    let scopes: Vec<&str> = texts(spec, "scopes").collect();
    let shown = get(spec, "scopes");
    if scopes.iter().any(|scope| !SCOPES.contains(scope)) {
        errors.invalid("spec.scopes", shown.clone(), UNSUPPORTED);
    }
    fits_resources(&scopes, spec, "spec.scopes", shown, errors);
    contradictions(&scopes, "spec.scopes", shown, errors);
    let selector = get(spec, "scopeSelector");
    if !selector.is_null() {
        scope_selector(selector, spec, errors);
    }
}

/// Validates quantities whose names must be valid in a quota.
pub fn amounts(object: &Value, path: &str, errors: &mut Errors) {
    of_resources(get(object, path), path, errors);
}

fn of_resources(amounts: &Value, path: &str, errors: &mut Errors) {
    for (name, value) in amounts.as_object().into_iter().flatten() {
        let at = format!("{path}[{name}]");
        resources::validate_name(name, &at, errors);
        if !name.contains('/') && !is_for_quota(name) {
            errors.invalid(at.as_str(), name.as_str(), "must be a standard resource for quota");
        }
        resources::amount(name, value, &at, errors);
    }
}

const SCOPES: [&str; 7] = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
];
const UNSUPPORTED: &str = "unsupported scope";

/// Checks that a scope and the resources are compatible: scopes apply to pods or to claims.
fn fits_resources(scopes: &[&str], spec: &Value, path: &str, shown: &Value, errors: &mut Errors) {
    let computed = ["cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
    let fits = |scope: &str, name: &str| match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => matches!(name, "persistentvolumeclaims" | "requests.storage"),
        "Terminating"
        | "NotTerminating"
        | "NotBestEffort"
        | "PriorityClass"
        | "CrossNamespacePodAffinity" => name == "pods" || computed.contains(&name),
        _ => true,
    };
    let mut given = SCOPES.iter().filter(|scope| scopes.contains(scope));
    if given.any(|scope| members(spec, "hard").any(|(name, _)| is_for_quota(name) && !fits(scope, name))) {
        errors.invalid(path, shown.clone(), "unsupported scope applied to resource");
    }
}

fn contradictions(scopes: &[&str], path: &str, shown: &Value, errors: &mut Errors) {
    for pair in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
        if pair.iter().all(|scope| scopes.contains(scope)) {
            errors.invalid(path, shown.clone(), "conflicting scopes");
        }
    }
}

fn scope_selector(selector: &Value, spec: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.scopeSelector.matchExpressions";
    let mut scopes = Vec::new();
    for expression in items(selector, "matchExpressions") {
        let scope = text(expression, "scopeName");
        let operator = text(expression, "operator");
        if !SCOPES.contains(&scope) {
            errors.invalid(format!("{PATH}.scopeName"), expression["scopeName"].clone(), UNSUPPORTED);
        }
        let with_values = matches!(scope, "PriorityClass" | "VolumeAttributesClass");
        if !with_values && SCOPES.contains(&scope) && operator != "Exists" {
            let detail = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.invalid(format!("{PATH}.operator"), operator, detail);
        }
        let values = items(expression, "values");
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail =
                    "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.required(format!("{PATH}.values"), detail);
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail =
                    "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errors.invalid(format!("{PATH}.values"), values.to_vec(), detail);
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.invalid(format!("{PATH}.operator"), other, "not a valid selector operator"),
        }
        scopes.push(scope);
    }
    fits_resources(&scopes, spec, PATH, selector, errors);
    contradictions(&scopes, PATH, get(spec, "scopes"), errors);
}
