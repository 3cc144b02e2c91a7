//! PodGroup and Workload: the API of gang scheduling.

use std::collections::HashSet;

use jiff::Timestamp;

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, int, items, text};
use api::resource::columns::{age_cell, name_cell, or_none};
use api::resource::{Resource, Strategy};

pub const POD_GROUP: Builtin =
    Builtin::new("scheduling.k8s.io", "v1alpha2", "PodGroup", "podgroups", "YYgX3v5V204=")
        .namespaced()
        .subresources(&[("status", "PodGroup", GET_PATCH_UPDATE)])
        .columns(POD_GROUP_COLUMNS)
        .strategy(&PodGroup);

pub const WORKLOAD: Builtin =
    Builtin::new("scheduling.k8s.io", "v1alpha2", "Workload", "workloads", "vSX7gJe5Mx8=")
        .namespaced()
        .columns(&[("Name", "string", "name", 0), ("Age", "string", "", 0)])
        .strategy(&Workload);

const POD_GROUP_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Policy", "string", "", 0),
    ("Workload", "string", "", 0),
    ("Status", "string", "", 0),
    ("Age", "string", "", 0),
];

const MAX_TEMPLATES: usize = 8;

/// Fields of groups and their templates that Kubernetes has behind further feature gates, with the alternative.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("schedulingConstraints", "use pod affinity"),
    ("resourceClaims", "set resourceClaims in the pods"),
    ("disruptionMode", "pods are preempted one by one"),
    ("priorityClassName", "set priorityClassName in the pods"),
    ("priority", "set priorityClassName in the pods"),
];

struct PodGroup;

impl Strategy for PodGroup {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        validate_group(get(object, "spec"), "spec", &mut errors);
        if has(object, "spec.podGroupTemplateRef") {
            const PATH: &str = "spec.podGroupTemplateRef.workload";
            validate_name(get(object, PATH), PATH, "workloadName", names::subdomain, &mut errors);
            validate_name(get(object, PATH), PATH, "podGroupTemplateName", names::label, &mut errors);
        }
        errors.conditions(items(object, "status.conditions"), "status.conditions");
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec.podGroupTemplateRef");
        errors.immutable(new, old, "spec.schedulingPolicy");
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let policy = if has(object, "spec.schedulingPolicy.gang") { "Gang" } else { "Basic" };
        let mut conditions = items(object, "status.conditions").iter();
        let status = match conditions.find(|condition| text(condition, "type") == "PodGroupScheduled") {
            None => "Pending",
            Some(condition) if text(condition, "status") == "True" => "Scheduled",
            Some(_) => "Unschedulable",
        };
        let workload = or_none(text(object, "spec.podGroupTemplateRef.workload.workloadName"));
        vec![name_cell(object), policy.into(), workload.into(), status.into(), age_cell(object, now)]
    }
}

struct Workload;

impl Strategy for Workload {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        const PATH: &str = "spec.podGroupTemplates";
        let mut errors = Errors::default();
        if has(object, "spec.controllerRef") {
            for field in ["kind", "name"] {
                let reference = get(object, "spec.controllerRef");
                validate_name(reference, "spec.controllerRef", field, names::path_segment, &mut errors);
            }
        }
        let templates = items(object, PATH);
        match templates.len() {
            0 => errors.required(PATH, ""),
            count if count > MAX_TEMPLATES => errors.push(FieldError::too_many(PATH, count, MAX_TEMPLATES)),
            _ => {}
        }
        let mut seen = HashSet::new();
        for (i, template) in templates.iter().enumerate() {
            let path = format!("{PATH}[{i}]");
            validate_name(template, &path, "name", names::label, &mut errors);
            if !seen.insert(text(template, "name")) {
                errors.duplicate(&path, text(template, "name"));
            }
            validate_group(template, &path, &mut errors);
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec.controllerRef");
        errors.immutable(new, old, "spec.podGroupTemplates");
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), age_cell(object, now)]
    }
}

/// Validates the fields that groups and their templates have in common.
fn validate_group(group: &Value, path: &str, errors: &mut Errors) {
    let policy = get(group, "schedulingPolicy");
    let at = format!("{path}.schedulingPolicy");
    match (has(policy, "basic"), has(policy, "gang"), int(policy, "gang.minCount").unwrap_or(0)) {
        (false, false, _) => errors.invalid(at, "", "must specify one of: `basic`, `gang`"),
        (true, true, _) => {
            errors.invalid(at, "{basic, gang}", "must specify exactly one of: `basic`, `gang`")
        }
        (_, true, 0) => errors.required(format!("{at}.gang.minCount"), ""),
        (_, true, count @ ..0) => {
            errors.invalid(format!("{at}.gang.minCount"), count, "must be greater than or equal to 1");
        }
        _ => {}
    }
    for (field, alternative) in UNSUPPORTED.iter().filter(|(field, _)| has(group, field)) {
        errors.forbidden(format!("{path}.{field}"), format!("not supported: {alternative}"));
    }
}

/// Validates a required name.
fn validate_name(
    object: &Value,
    path: &str,
    field: &str,
    rule: fn(&str) -> Vec<String>,
    errors: &mut Errors,
) {
    if errors.present(object, path, field) {
        let name = text(object, field);
        errors.reasons(&format!("{path}.{field}"), name, rule(name));
    }
}
