//! Validation of references to fields and resources of a pod, in environment variables and downward API files.

use crate::definitions::checks::Errors;
use api::formats::names;
use api::json::{Value, text};

/// Pod fields that an environment variable can refer to.
pub const ENV_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Validates a `fieldRef`: one of `fields`, or a label or annotation.
pub fn field_reference(reference: &Value, path: &str, fields: &[&str], errors: &mut Errors) {
    if !errors.present(reference, path, "apiVersion") || !errors.present(reference, path, "fieldPath") {
        return;
    }
    let field = text(reference, "fieldPath");
    let at = format!("{path}.fieldPath");
    const OTHERS: [&str; 5] = [
        "metadata.annotations",
        "metadata.labels",
        "spec.restartPolicy",
        "spec.schedulerName",
        "status.phase",
    ];
    let version = text(reference, "apiVersion");
    // `spec.host` is the former name of `spec.nodeName`.
    let name = if field == "spec.host" { "spec.nodeName" } else { field };
    let why = match name.strip_suffix("']").and_then(|start| start.split_once("['")) {
        _ if version != "v1" => format!("unsupported pod version: {version}"),
        Some(("metadata.annotations", key)) => {
            return errors.reasons(path, &key.to_lowercase(), names::qualified(&key.to_lowercase()));
        }
        Some(("metadata.labels", key)) => return errors.reasons(path, key, names::qualified(key)),
        Some((start, _)) if !start.is_empty() => format!("field label does not support subscript: {field}"),
        _ if ENV_FIELDS.contains(&name) || OTHERS.contains(&name) => {
            return errors.supported(&at, name, fields);
        }
        _ => format!("field label not supported: {field}"),
    };
    errors.invalid(at, field, format!("error converting fieldPath: {why}"));
}

const RESOURCE_FIELDS: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// Validates a `resourceFieldRef`. In a volume it must have a container name.
pub fn resource_reference(reference: &Value, path: &str, volume: bool, errors: &mut Errors) {
    let resource = text(reference, "resource");
    let huge_pages = resource.starts_with("limits.hugepages-") || resource.starts_with("requests.hugepages-");
    if volume && text(reference, "containerName").is_empty() {
        errors.required(format!("{path}.containerName"), "");
    } else if resource.is_empty() {
        errors.required(format!("{path}.resource"), "");
    } else if !huge_pages {
        errors.one_of_or_empty(&format!("{path}.resource"), resource, &RESOURCE_FIELDS);
    }
    const SIZES: [&str; 13] =
        ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
    let (allowed, name): (&[&str], _) = match resource {
        "limits.cpu" | "requests.cpu" => (&["1m", "1"], "cpu"),
        "limits.memory" | "requests.memory" => (&SIZES, "memory"),
        "limits.ephemeral-storage" | "requests.ephemeral-storage" => (&SIZES, "local ephemeral storage"),
        _ if huge_pages => (&SIZES, "hugepages"),
        _ => return,
    };
    let divisor = text(reference, "divisor");
    if !matches!(divisor, "" | "0") && !allowed.contains(&divisor) {
        let list = allowed.join(if name == "cpu" { " and " } else { ", " });
        let detail = format!("only divisor's values {list} are supported with the {name} resource");
        errors.invalid(format!("{path}.divisor"), resource, detail);
    }
}
