//! Seccomp and AppArmor profiles: the fields, and the annotations that preceded them.

use std::collections::HashSet;

use super::container_list::{CONTAINER_LISTS, with_paths};
use super::paths::descending_path;
use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, has, items_mut, json, members, set, text};

pub const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub const SECCOMP_OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
pub const APP_ARMOR_OF_CONTAINER: &str = "container.apparmor.security.beta.kubernetes.io/";

const APP_ARMOR: &str = "securityContext.appArmorProfile";
const SECCOMP: &str = "securityContext.seccompProfile";

/// Validates the profiles in the security context of a pod or container.
pub fn validate_fields(context: &Value, path: &str, errors: &mut Errors) {
    const TYPES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];
    const LONGEST: usize = 4095;
    for (field, name) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let profile = get(context, field);
        if profile.is_null() {
            continue;
        }
        let kind = text(profile, "type");
        let at = format!("{path}.{field}.localhostProfile");
        match kind {
            "" => errors
                .required(format!("{path}.{field}.type"), format!("type is required when {field} is set")),
            kind => errors.supported(&format!("{path}.{field}.type"), kind, &TYPES),
        }
        let is_seccomp = name == "seccomp";
        match (kind, get(profile, "localhostProfile").as_str()) {
            ("Localhost", Some(file)) if is_seccomp => descending_path(file, &at, errors),
            ("Localhost", Some(file)) if file.trim() != file => {
                errors.invalid(at, file, "must not be padded with whitespace");
            }
            ("Localhost", None | Some("")) => {
                errors.required(at, format!("must be set when {name} type is Localhost"))
            }
            ("Localhost", Some(file)) if file.len() > LONGEST => {
                errors.push(FieldError::too_long(at, LONGEST))
            }
            ("Localhost", _) => {}
            (_, Some(file)) if is_seccomp || TYPES.contains(&kind) => {
                errors.invalid(at, file, format!("can only be set when {name} type is Localhost"));
            }
            _ => {}
        }
    }
}

/// Returns the field that an annotation's value stands for.
fn from_annotation(value: &str, is_seccomp: bool) -> Option<Value> {
    match value {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        "docker/default" if is_seccomp => Some(json!({"type": "RuntimeDefault"})),
        _ => value
            .strip_prefix("localhost/")
            .map(|file| json!({"type": "Localhost", "localhostProfile": file})),
    }
}

/// Validates the annotations of a pod or template, which are at `path`.
pub fn validate_annotations(pod: &Value, path: &str, errors: &mut Errors) {
    let mut containers: Option<HashSet<&str>> = None;
    for (key, value) in members(pod, "metadata.annotations") {
        let value = value.as_str().unwrap_or_default();
        if key == SECCOMP_OF_POD || key.starts_with(SECCOMP_OF_CONTAINER) {
            let at = format!("{path}.{key}");
            match from_annotation(value, true) {
                Some(profile) => descending_path(text(&profile, "localhostProfile"), &at, errors),
                None => errors.invalid(at, value, "must be a valid seccomp profile"),
            }
        } else if let Some(name) = key.strip_prefix(APP_ARMOR_OF_CONTAINER) {
            let at = format!("{path}[{key}]");
            let names =
                || with_paths(get(pod, "spec"), "").map(|(container, _)| text(container, "name")).collect();
            if !containers.get_or_insert_with(names).contains(name) {
                errors.invalid(&at, name, "container not found");
            }
            if !value.is_empty() && from_annotation(value, false).is_none() {
                errors.invalid(at, value, format!("invalid AppArmor profile name: {value:?}"));
            }
        }
    }
}

/// Checks that annotations and fields of a pod or template agree. Its spec is at `path`.
pub fn validate_agreement(pod: &Value, path: &str, errors: &mut Errors) {
    let spec = get(pod, "spec");
    let annotations = get(pod, "metadata.annotations");
    if annotations.is_null() {
        return;
    }
    let mut compare = |key: &str, field: &Value, at: String| {
        let (Some(value), Some(kind)) = (annotations[key].as_str(), field["type"].as_str()) else { return };
        let is_seccomp = !key.starts_with(APP_ARMOR_OF_CONTAINER);
        let name = if is_seccomp { "seccomp" } else { "apparmor" };
        let annotated = from_annotation(value, is_seccomp).unwrap_or_default();
        if annotated["type"] != kind {
            errors.forbidden(format!("{at}.type"), format!("{name} type in annotation and field must match"));
        } else if kind == "Localhost" && annotated["localhostProfile"] != field["localhostProfile"] {
            let detail = format!("{name} profile in annotation and field must match");
            errors.forbidden(format!("{at}.localhostProfile"), detail);
        }
    };
    compare(SECCOMP_OF_POD, get(spec, SECCOMP), format!("{path}.{SECCOMP}"));
    for (container, at) in with_paths(spec, path) {
        let name = text(container, "name");
        compare(&format!("{SECCOMP_OF_CONTAINER}{name}"), get(container, SECCOMP), format!("{at}.{SECCOMP}"));
        if text(spec, "os.name") != "windows" {
            let effective = get(if has(container, APP_ARMOR) { container } else { spec }, APP_ARMOR);
            compare(&format!("{APP_ARMOR_OF_CONTAINER}{name}"), effective, format!("{at}.{APP_ARMOR}"));
        }
    }
}

/// Sets the AppArmor profile of each container of a new pod that only has the annotation.
pub fn app_armor_from_annotations(pod: &mut Value) {
    let is_annotated =
        members(pod, "metadata.annotations").any(|(key, _)| key.starts_with(APP_ARMOR_OF_CONTAINER));
    if !is_annotated || text(pod, "spec.os.name") == "windows" {
        return;
    }
    let annotations = get(pod, "metadata.annotations").clone();
    let of_pod = get(get(pod, "spec"), APP_ARMOR).clone();
    for list in CONTAINER_LISTS {
        for container in
            items_mut(pod, &format!("spec.{list}")).filter(|container| !has(container, APP_ARMOR))
        {
            let value = annotations[format!("{APP_ARMOR_OF_CONTAINER}{}", text(container, "name"))].as_str();
            let Some(profile) = value.and_then(|value| from_annotation(value, false)) else { continue };
            let mut errors = Errors::default();
            validate_fields(&json!({"appArmorProfile": profile}), "", &mut errors);
            if errors.0.is_empty() && profile != of_pod {
                set(container, APP_ARMOR, profile);
            }
        }
    }
}
