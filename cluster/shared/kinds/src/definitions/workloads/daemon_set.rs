//! DaemonSet.

use jiff::Timestamp;

use crate::definitions::checks::{Errors, is_zero};
use crate::definitions::pod_spec;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, ensure, get, has, json, same, set, set_default, set_text, text};
use api::resource::{Resource, Strategy};
use api::well_known::TEMPLATE_GENERATION_ANNOTATION;

use super::common;
use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::resource::columns::{age_cell, int_cell, name_cell, template_cells};
use api::selector;

pub const DAEMON_SET: Builtin = Builtin::new("apps", "v1", "DaemonSet", "daemonsets", "dd7pWHUlMKQ=")
    .namespaced()
    .short(&["ds"])
    .categories(&["all"])
    .subresources(&[("status", "DaemonSet", GET_PATCH_UPDATE)])
    .columns(DAEMON_SET_COLUMNS)
    .generation()
    .strategy(&DaemonSet);

const DAEMON_SET_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Desired", "integer", "", 0),
    ("Current", "integer", "", 0),
    ("Ready", "integer", "", 0),
    ("Up-to-date", "integer", "", 0),
    ("Available", "integer", "", 0),
    ("Node Selector", "string", "", 0),
    ("Age", "string", "", 0),
    ("Containers", "string", "", 1),
    ("Images", "string", "", 1),
    ("Selector", "string", "", 1),
];

struct DaemonSet;

impl Strategy for DaemonSet {
    fn default(&self, _r: &Resource, object: &mut Value) {
        pod_spec::default_template(object, "spec.template");
        set_text(object, "spec.updateStrategy.type", "RollingUpdate");
        if text(object, "spec.updateStrategy.type") == "RollingUpdate" {
            set_default(object, "spec.updateStrategy.rollingUpdate.maxUnavailable", 1);
            set_default(object, "spec.updateStrategy.rollingUpdate.maxSurge", 0);
        }
        set_default(object, "spec.revisionHistoryLimit", 10);
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        let status = json!({
            "currentNumberScheduled": 0,
            "numberMisscheduled": 0,
            "desiredNumberScheduled": 0,
            "numberReady": 0,
        });
        set(object, "status", status);
        set_template_generation(object, template_generation(object));
    }

    fn prepare_update(&self, _r: &Resource, new: &mut Value, old: &Value, _ctx: &Ctx) {
        let changed = !same(get(new, "spec.template"), get(old, "spec.template"));
        set_template_generation(new, template_generation(old).saturating_add(changed.into()));
    }

    fn prepare_subresource(&self, _r: &Resource, _s: &str, new: &mut Value, old: &Value, _ctx: &Ctx) {
        set_template_generation(new, template_generation(old));
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        common::selector(object, "daemonset", &mut errors);
        common::template(object, &mut errors);
        errors.non_negative(spec, "spec", "minReadySeconds");
        errors.non_negative(spec, "spec", "revisionHistoryLimit");
        validate_strategy(get(spec, "updateStrategy"), &mut errors);
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec.selector");
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        common::status(new, old, &[], &mut errors);
        errors.0
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        pod_spec::of_template(object, old, "spec.template")
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = template_cells(object, "spec.template.spec");
        vec![
            name_cell(object),
            int_cell(object, "status.desiredNumberScheduled"),
            int_cell(object, "status.currentNumberScheduled"),
            int_cell(object, "status.numberReady"),
            int_cell(object, "status.updatedNumberScheduled"),
            int_cell(object, "status.numberAvailable"),
            selector::format_map(get(object, "spec.template.spec.nodeSelector")).into(),
            age_cell(object, now),
            names,
            images,
            selector::format_value(get(object, "spec.selector")).into(),
        ]
    }
}

fn template_generation(object: &Value) -> i64 {
    let text = get(object, "metadata.annotations")[TEMPLATE_GENERATION_ANNOTATION].as_str();
    text.and_then(|text| text.parse().ok()).unwrap_or(1).max(1)
}

fn set_template_generation(object: &mut Value, generation: i64) {
    ensure(object, "metadata.annotations")
        .insert(TEMPLATE_GENERATION_ANNOTATION.into(), generation.to_string().into());
}

fn validate_strategy(strategy: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.updateStrategy.rollingUpdate";
    match text(strategy, "type") {
        "OnDelete" => {}
        "RollingUpdate" if !has(strategy, "rollingUpdate") => errors.required(PATH, ""),
        "RollingUpdate" => {
            let unavailable = get(strategy, "rollingUpdate.maxUnavailable");
            let surge = get(strategy, "rollingUpdate.maxSurge");
            errors.count_or_percent(unavailable, &format!("{PATH}.maxUnavailable"));
            errors.count_or_percent(surge, &format!("{PATH}.maxSurge"));
            match (is_zero(unavailable), is_zero(surge)) {
                (true, true) => {
                    errors.required(format!("{PATH}.maxUnavailable"), "cannot be 0 when maxSurge is 0")
                }
                (false, false) => {
                    let detail = "may not be set when maxUnavailable is non-zero";
                    errors.invalid(format!("{PATH}.maxSurge"), surge.clone(), detail);
                }
                _ => {}
            }
        }
        other => errors.supported("spec.updateStrategy", other, &["RollingUpdate", "OnDelete"]),
    }
}
