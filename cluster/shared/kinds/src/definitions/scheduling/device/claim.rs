//! Validation of ResourceClaims and DeviceClasses.

use std::collections::HashSet;

use crate::definitions::checks::Errors;
use crate::definitions::resources;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, int, items, text};

const MAX_REQUESTS: usize = 32;
const MAX_CONSTRAINTS: usize = 32;
pub(super) const MAX_CONFIGS: usize = 32;
const MAX_SELECTORS: usize = 32;
const MAX_ALTERNATIVES: usize = 8;
const MAX_EXPRESSION: usize = 10 << 10;
const MAX_PARAMETERS: usize = 10 << 10;
const MAX_IDENTIFIER: usize = 32;

/// Returns the list at a path; if it is too long, adds an error and returns an empty one.
pub(super) fn bounded<'v>(
    object: &'v Value,
    path: &str,
    field: &str,
    max: usize,
    errors: &mut Errors,
) -> &'v [Value] {
    let list = items(object, field);
    if list.len() > max {
        errors.push(FieldError::too_many(format!("{path}.{field}"), list.len(), max));
        return &[];
    }
    list
}

/// Rejects items with the same key.
pub(super) fn distinct<'v>(
    list: &'v [Value],
    key: impl Fn(&'v Value) -> &'v str,
    path: &str,
    errors: &mut Errors,
) {
    let mut seen = HashSet::new();
    for (i, item) in list.iter().enumerate() {
        if !seen.insert(key(item)) {
            errors.duplicate(format!("{path}[{i}]"), key(item));
        }
    }
}

/// Validates the spec of a claim or claim template.
pub fn spec(object: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let claim = get(get(object, path), "devices");
    let path = format!("{path}.devices");
    let requests = bounded(claim, &path, "requests", MAX_REQUESTS, &mut errors);
    for (i, of) in requests.iter().enumerate() {
        request(of, &format!("{path}.requests[{i}]"), &mut errors);
    }
    distinct(requests, |r| text(r, "name"), &format!("{path}.requests"), &mut errors);
    let all = items(claim, "requests");
    for (i, constraint) in
        bounded(claim, &path, "constraints", MAX_CONSTRAINTS, &mut errors).iter().enumerate()
    {
        let at = format!("{path}.constraints[{i}]");
        references(constraint, all, &at, &mut errors);
        match (get(constraint, "matchAttribute").as_str(), get(constraint, "distinctAttribute").as_str()) {
            (Some(name), _) => attribute_name(name, &format!("{at}.matchAttribute"), &mut errors),
            (None, Some(name)) => attribute_name(name, &format!("{at}.distinctAttribute"), &mut errors),
            (None, None) => {
                let detail = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set";
                errors.required(at, detail);
            }
        }
    }
    for (i, config) in bounded(claim, &path, "config", MAX_CONFIGS, &mut errors).iter().enumerate() {
        let at = format!("{path}.config[{i}]");
        references(config, all, &at, &mut errors);
        configuration(config, &at, &mut errors);
    }
    errors.0
}

fn request(request: &Value, path: &str, errors: &mut Errors) {
    let name = text(request, "name");
    errors.reasons(&format!("{path}.name"), name, names::label(name));
    const ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    match (has(request, "exactly"), !items(request, "firstAvailable").is_empty()) {
        (false, false) => errors.required(path, ONE),
        (true, true) => errors.invalid(path, Value::Null, format!("{ONE}, but multiple fields are set")),
        (true, false) => exact_request(get(request, "exactly"), &format!("{path}.exactly"), errors),
        (false, true) => {
            let list = bounded(request, path, "firstAvailable", MAX_ALTERNATIVES, errors);
            for (i, alternative) in list.iter().enumerate() {
                let at = format!("{path}.firstAvailable[{i}]");
                let name = text(alternative, "name");
                errors.reasons(&format!("{at}.name"), name, names::label(name));
                exact_request(alternative, &at, errors);
            }
            distinct(list, |a| text(a, "name"), &format!("{path}.firstAvailable"), errors);
        }
    }
}

/// Validates the requested devices and their count.
fn exact_request(exact_request: &Value, path: &str, errors: &mut Errors) {
    let class = text(exact_request, "deviceClassName");
    if errors.present(exact_request, path, "deviceClassName") {
        errors.reasons(&format!("{path}.deviceClassName"), class, names::subdomain(class));
    }
    selectors(exact_request, path, errors);
    let mode = text(exact_request, "allocationMode");
    let count = int(exact_request, "count").unwrap_or_default();
    let at = format!("{path}.count");
    match mode {
        "All" if count != 0 => {
            errors.invalid(at, count, "must not be specified when allocationMode is 'All'");
        }
        "ExactCount" if count <= 0 => errors.invalid(at, count, "must be greater than zero"),
        "All" | "ExactCount" => {}
        mode => {
            let modes = ["All", "ExactCount"];
            errors.push(FieldError::not_supported(format!("{path}.allocationMode"), mode, modes));
        }
    }
    for (i, of) in items(exact_request, "tolerations").iter().enumerate() {
        toleration(of, &format!("{path}.tolerations[{i}]"), errors);
    }
}

fn selectors(of: &Value, path: &str, errors: &mut Errors) {
    for (i, selector) in bounded(of, path, "selectors", MAX_SELECTORS, errors).iter().enumerate() {
        let at = format!("{path}.selectors[{i}].cel");
        if !has(selector, "cel") {
            errors.required(at, "");
        } else if text(selector, "cel.expression").len() > MAX_EXPRESSION {
            errors.push(FieldError::too_long(format!("{at}.expression"), MAX_EXPRESSION));
        } else if let Err(error) = api::cel::DeviceSelector::compile(text(selector, "cel.expression")) {
            errors.invalid(format!("{at}.expression"), text(selector, "cel.expression"), error);
        }
    }
}

fn toleration(toleration: &Value, path: &str, errors: &mut Errors) {
    let key = text(toleration, "key");
    let value = text(toleration, "value");
    if !key.is_empty() {
        errors.reasons(&format!("{path}.key"), key, names::qualified(key));
    }
    match text(toleration, "operator") {
        "Exists" if !value.is_empty() => {
            errors.invalid(format!("{path}.value"), value, "must be empty for operator `Exists`");
        }
        "Equal" => errors.reasons(&format!("{path}.value"), value, names::label_value(value)),
        operator => errors.one_of(&format!("{path}.operator"), operator, &["Equal", "Exists"]),
    }
    effect(text(toleration, "effect"), path, errors);
}

pub(super) fn effect(effect: &str, path: &str, errors: &mut Errors) {
    errors.one_of_or_empty(&format!("{path}.effect"), effect, &["NoExecute", "NoSchedule", "None"]);
}

/// Validates references to requests: `NAME`, or `NAME/SUBREQUEST`.
pub(super) fn references(of: &Value, requests: &[Value], path: &str, errors: &mut Errors) {
    let list = bounded(of, path, "requests", MAX_REQUESTS, errors);
    let path = format!("{path}.requests");
    for (i, name) in list.iter().enumerate() {
        reference(name.as_str().unwrap_or_default(), requests, &format!("{path}[{i}]"), errors);
    }
    distinct(list, |name| name.as_str().unwrap_or_default(), &path, errors);
}

pub(super) fn reference(name: &str, requests: &[Value], path: &str, errors: &mut Errors) {
    const DETAIL: &str = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
    let parts: Vec<&str> = name.split('/').collect();
    if parts.len() > 2 {
        return errors.invalid(path, name, DETAIL);
    }
    for part in &parts {
        errors.reasons(path, part, names::label(part));
    }
    let known = requests.iter().any(|request| {
        let alternative = |name: &&str| items(request, "firstAvailable").iter().any(|a| a["name"] == *name);
        request["name"] == parts[0] && parts.get(1).is_none_or(alternative)
    });
    if !known {
        errors.invalid(path, name, DETAIL);
    }
}

/// Validates the configuration for a driver.
pub(super) fn configuration(config: &Value, path: &str, errors: &mut Errors) {
    let path = format!("{path}.opaque");
    let opaque = get(config, "opaque");
    if opaque.is_null() {
        return errors.required(path, "");
    }
    errors.driver_name(text(opaque, "driver"), &format!("{path}.driver"));
    any_object(get(opaque, "parameters"), &format!("{path}.parameters"), errors);
}

pub(super) fn any_object(value: &Value, path: &str, errors: &mut Errors) {
    if value.is_null() {
        errors.required(path, "");
    } else if value.to_string().len() > MAX_PARAMETERS {
        errors.push(FieldError::too_long(path, MAX_PARAMETERS));
    } else if !value.is_object() {
        errors.invalid(path, "<value omitted>", "must be a valid JSON object");
    }
}

/// Validates `DOMAIN/NAME`.
fn attribute_name(name: &str, path: &str, errors: &mut Errors) {
    qualified(name, path, errors);
    if !name.contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errors.invalid(path, name, detail);
    }
}

/// Validates `NAME` or `DOMAIN/NAME`. The name must be a C identifier.
pub(super) fn qualified(name: &str, path: &str, errors: &mut Errors) {
    let identifier = |id: &str, errors: &mut Errors| {
        if id.len() > MAX_IDENTIFIER {
            errors.push(FieldError::too_long(path, MAX_IDENTIFIER));
        }
        errors.reasons(path, id, names::c_identifier(id));
    };
    match name.split('/').collect::<Vec<_>>().as_slice() {
        [id] => identifier(id, errors),
        [domain, id] => {
            match domain.is_empty() {
                true => errors.invalid(path, "", "the domain must not be empty"),
                false => errors.driver_name(domain, path),
            }
            match id.is_empty() {
                true => errors.invalid(path, "", "the name must not be empty"),
                false => identifier(id, errors),
            }
        }
        _ => {}
    }
}

pub(super) fn pool_name(name: &str, path: &str, errors: &mut Errors) {
    const LONGEST: usize = 253;
    if name.is_empty() {
        return errors.required(path, "");
    }
    if name.len() > LONGEST {
        errors.push(FieldError::too_long(path, LONGEST));
    }
    for part in name.split('/') {
        errors.reasons(path, part, names::subdomain(part));
    }
}

/// Validates a DeviceClass.
pub fn class(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = get(object, "spec");
    selectors(spec, "spec", &mut errors);
    for (i, config) in bounded(spec, "spec", "config", MAX_CONFIGS, &mut errors).iter().enumerate() {
        configuration(config, &format!("spec.config[{i}]"), &mut errors);
    }
    if let Some(name) =
        get(spec, "extendedResourceName").as_str().filter(|name| !resources::is_extended(name))
    {
        errors.invalid("spec.extendedResourceName", name, "must be a valid extended resource name");
    }
    errors.0
}
