//! ReplicationController and ReplicaSet.

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use crate::definitions::pod_spec;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, get, has, json, members, set, set_default};
use api::resource::{Resource, Strategy};

use super::common;
use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::resource::columns::{age_cell, int_cell, name_cell, template_cells};
use api::selector;

pub const REPLICATION_CONTROLLER: Builtin =
    Builtin::new("", "v1", "ReplicationController", "replicationcontrollers", "Jond2If31h0=")
        .namespaced()
        .short(&["rc"])
        .categories(&["all"])
        .subresources(&[
            ("scale", "autoscaling/v1.Scale", GET_PATCH_UPDATE),
            ("status", "ReplicationController", GET_PATCH_UPDATE),
        ])
        .columns(COLUMNS)
        .selectable(&[("status.replicas", "0")])
        .generation()
        .strategy(&ReplicationController);

pub const REPLICA_SET: Builtin = Builtin::new("apps", "v1", "ReplicaSet", "replicasets", "P1RzHs8/mWQ=")
    .namespaced()
    .short(&["rs"])
    .categories(&["all"])
    .subresources(&[
        ("scale", "autoscaling/v1.Scale", GET_PATCH_UPDATE),
        ("status", "ReplicaSet", GET_PATCH_UPDATE),
    ])
    .columns(COLUMNS)
    .generation()
    .strategy(&ReplicaSet);

const COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Desired", "integer", "", 0),
    ("Current", "integer", "", 0),
    ("Ready", "integer", "", 0),
    ("Age", "string", "", 0),
    ("Containers", "string", "", 1),
    ("Images", "string", "", 1),
    ("Selector", "string", "", 1),
];

struct ReplicaSet;

impl Strategy for ReplicaSet {
    fn default(&self, _r: &Resource, object: &mut Value) {
        pod_spec::default_template(object, "spec.template");
        set_default(object, "spec.replicas", 1);
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        set(object, "status", json!({"replicas": 0}));
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        errors.non_negative(spec, "spec", "replicas");
        errors.non_negative(spec, "spec", "minReadySeconds");
        common::selector_and_template(object, "deployment", &mut errors);
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec.selector");
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        validate_status(new, old)
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        pod_spec::of_workload(object, old, "spec.template")
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        row(object, selector::format_value(get(object, "spec.selector")), now)
    }
}

struct ReplicationController;

impl Strategy for ReplicationController {
    fn default(&self, _r: &Resource, object: &mut Value) {
        if has(object, "spec.template") {
            pod_spec::default_template(object, "spec.template");
        }
        set_default(object, "spec.replicas", 1);
        let labels = get(object, "spec.template.metadata.labels").clone();
        if labels.as_object().is_some_and(|l| !l.is_empty()) {
            for path in ["spec.selector", "metadata.labels"] {
                if get(object, path).as_object().is_none_or(|l| l.is_empty()) {
                    set(object, path, labels.clone());
                }
            }
        }
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        set(object, "status", json!({"replicas": 0}));
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        errors.non_negative(spec, "spec", "minReadySeconds");
        const SELECTOR: &str = "spec.selector";
        if members(object, SELECTOR).next().is_none() {
            errors.required(SELECTOR, "");
        }
        errors.non_negative(spec, "spec", "replicas");
        if !has(spec, "template") {
            errors.required("spec.template", "");
            return errors.0;
        }
        let labels = get(object, "spec.template.metadata.labels");
        if members(object, SELECTOR).any(|(key, value)| labels.get(key) != Some(value)) {
            let detail = "`selector` does not match template `labels`";
            errors.invalid("spec.template.metadata.labels", labels.clone(), detail);
        }
        common::template(object, &mut errors);
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        validate_status(new, old)
    }

    /// `v1` has always orphaned the pods by default.
    fn orphans_by_default(&self) -> bool {
        true
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        pod_spec::of_workload(object, old, "spec.template")
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        row(object, selector::format_map(get(object, "spec.selector")), now)
    }
}

fn row(object: &Value, selector: String, now: Timestamp) -> Vec<Value> {
    let [names, images] = template_cells(object, "spec.template.spec");
    vec![
        name_cell(object),
        int_cell(object, "spec.replicas"),
        int_cell(object, "status.replicas"),
        int_cell(object, "status.readyReplicas"),
        age_cell(object, now),
        names,
        images,
        selector.into(),
    ]
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    common::status(new, old, &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"], &mut errors);
    errors.0
}
