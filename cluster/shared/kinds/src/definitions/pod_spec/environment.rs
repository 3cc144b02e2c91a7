//! Validation of a container's environment variables.

use super::references::{ENV_FIELDS, field_reference, resource_reference};
use crate::definitions::checks::Errors;
use crate::definitions::volume_source::no_backsteps;
use api::formats::names;
use api::json::{Value, get, has, items, text};
use api::meta::NameRule;

const ONLY_ONE: &str = "may not have more than one field specified at a time";

/// Validates `env` and `envFrom` of a container in the pod `spec`.
pub fn validate(container: &Value, path: &str, spec: &Value, errors: &mut Errors) {
    for (i, variable) in items(container, "env").iter().enumerate() {
        let at = format!("{path}.env[{i}]");
        errors.required_name(variable, &at, "name", names::env_var);
        if has(variable, "valueFrom") {
            value_from(variable, &format!("{at}.valueFrom"), spec, errors);
        }
    }
    for (i, source) in items(container, "envFrom").iter().enumerate() {
        let at = format!("{path}.envFrom[{i}]");
        errors.name_if_set(source, &at, "prefix", names::env_var);
        let given: Vec<_> =
            ["configMapRef", "secretRef"].into_iter().filter(|field| has(source, field)).collect();
        for field in &given {
            errors.required_name(source, &at, &format!("{field}.name"), |name| {
                NameRule::Subdomain.check(name, true)
            });
        }
        match given.len() {
            0 => errors.invalid(
                format!("{path}.envFrom"),
                "",
                "must specify one of: `configMapRef` or `secretRef`",
            ),
            1 => {}
            _ => errors.invalid(format!("{path}.envFrom"), "", ONLY_ONE),
        }
    }
}

fn value_from(variable: &Value, path: &str, spec: &Value, errors: &mut Errors) {
    let mut count = 0;
    for field in ["fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef"] {
        let reference = get(get(variable, "valueFrom"), field);
        if reference.is_null() {
            continue;
        }
        count += 1;
        let at = &format!("{path}.{field}");
        match field {
            "fieldRef" => field_reference(reference, at, &ENV_FIELDS, errors),
            "resourceFieldRef" => resource_reference(reference, at, false, errors),
            "fileKeyRef" => file_reference(reference, at, spec, errors),
            _ => {
                let name = text(reference, "name");
                errors.reasons(&format!("{at}.name"), name, names::subdomain(name));
                errors.required_name(reference, at, "key", names::config_key);
            }
        }
    }
    let detail = match count {
        0 => {
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`"
        }
        _ if !text(variable, "value").is_empty() => "may not be specified when `value` is not empty",
        1 => return,
        _ => ONLY_ONE,
    };
    errors.invalid(path, "", detail);
}

fn file_reference(reference: &Value, path: &str, spec: &Value, errors: &mut Errors) {
    errors.required_name(reference, path, "key", names::env_var);
    errors.required_name(reference, path, "volumeName", names::label);
    errors.present(reference, path, "path");
    no_backsteps(text(reference, "path"), &format!("{path}.path"), errors);
    let name = text(reference, "volumeName");
    let at = format!("{path}.volumeName");
    match items(spec, "volumes").iter().find(|volume| text(volume, "name") == name) {
        None => errors.not_found(at, name),
        Some(volume) if has(volume, "emptyDir") => {}
        Some(_) => errors.invalid(at, name, "referenced volume must be of type emptyDir"),
    }
}
