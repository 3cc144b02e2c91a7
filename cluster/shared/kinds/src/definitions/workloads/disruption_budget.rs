//! PodDisruptionBudget.

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, get, items, json, set};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::meta::NameRule;
use api::resource::columns::{age_cell, int_cell, name_cell};

pub const POD_DISRUPTION_BUDGET: Builtin =
    Builtin::new("policy", "v1", "PodDisruptionBudget", "poddisruptionbudgets", "EVWiDmWqyJw=")
        .namespaced()
        .short(&["pdb"])
        .subresources(&[("status", "PodDisruptionBudget", GET_PATCH_UPDATE)])
        .columns(POD_DISRUPTION_BUDGET_COLUMNS)
        .names(NameRule::PathSegment)
        .conditional_update()
        .generation()
        .strategy(&Budget);

const POD_DISRUPTION_BUDGET_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Min Available", "string", "", 0),
    ("Max Unavailable", "string", "", 0),
    ("Allowed Disruptions", "integer", "", 0),
    ("Age", "string", "", 0),
];

struct Budget;

impl Strategy for Budget {
    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        let status = json!({
            "disruptionsAllowed": 0,
            "currentHealthy": 0,
            "desiredHealthy": 0,
            "expectedPods": 0,
        });
        set(object, "status", status);
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let least = get(object, "spec.minAvailable");
        let most = get(object, "spec.maxUnavailable");
        if !least.is_null() && !most.is_null() {
            let detail = "minAvailable and maxUnavailable cannot be both set";
            errors.invalid("spec", get(object, "spec").clone(), detail);
        }
        errors.count_or_percent(least, "spec.minAvailable");
        errors.count_or_percent(most, "spec.maxUnavailable");
        errors.label_selector(get(object, "spec.selector"), "spec.selector");
        let policies = ["AlwaysAllow", "IfHealthyBudget"];
        errors.supported_if_set(get(object, "spec"), "spec", "unhealthyPodEvictionPolicy", &policies);
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.standard_conditions(items(new, "status.conditions"), "status.conditions");
        for field in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
            errors.non_negative(get(new, "status"), "status", field);
        }
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let bound = |path: &str| match get(object, path) {
            Value::Null => Value::from("N/A"),
            Value::String(text) => text.clone().into(),
            number => number.to_string().into(),
        };
        vec![
            name_cell(object),
            bound("spec.minAvailable"),
            bound("spec.maxUnavailable"),
            int_cell(object, "status.disruptionsAllowed"),
            age_cell(object, now),
        ]
    }
}
