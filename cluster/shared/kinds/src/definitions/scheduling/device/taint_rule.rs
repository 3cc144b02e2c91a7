//! DeviceTaintRule, and the taints of devices.

use jiff::Timestamp;

use super::claim::{effect, pool_name};
use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use crate::definitions::checks::Errors;
use api::context::Ctx;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, items, set, set_default, text};
use api::meta;
use api::resource::columns::{age_cell, name_cell, since, text_cell};
use api::resource::{Resource, Strategy};

pub const DEVICE_TAINT_RULE: Builtin =
    Builtin::new("resource.k8s.io", "v1", "DeviceTaintRule", "devicetaintrules", "qvhYPLi0ox4=")
        .subresources(&[("status", "DeviceTaintRule", GET_PATCH_UPDATE)])
        .columns(COLUMNS)
        .generation()
        .status_keeps_metadata()
        .strategy(&Rule);

const COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Key", "string", "", 0),
    ("Value", "string", "", 0),
    ("Effect", "string", "", 0),
    ("TimeAdded", "string", "", 0),
    ("Age", "string", "", 0),
];

const TIME: &str = "spec.taint.timeAdded";
const EFFECT: &str = "spec.taint.effect";
const MAX_CONDITIONS: usize = 8;

struct Rule;

impl Strategy for Rule {
    fn prepare_create(&self, _r: &Resource, object: &mut Value, ctx: &Ctx) {
        set_default(object, TIME, meta::time(ctx.now));
    }

    /// Restarts the time of tolerations when the effect changes.
    fn prepare_update(&self, r: &Resource, new: &mut Value, old: &Value, ctx: &Ctx) {
        if text(new, EFFECT) != text(old, EFFECT) && get(new, TIME) == get(old, TIME) {
            set(new, TIME, meta::time(ctx.now));
        }
        self.prepare_create(r, new, ctx);
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        const AT: &str = "spec.deviceSelector";
        let mut errors = Errors::default();
        let selector = get(object, AT);
        if let Some(driver) = selector["driver"].as_str() {
            errors.driver_name(driver, &format!("{AT}.driver"));
        }
        if let Some(pool) = selector["pool"].as_str() {
            pool_name(pool, &format!("{AT}.pool"), &mut errors);
        }
        errors.name_if_set(selector, AT, "device", names::label);
        validate_taint(get(object, "spec.taint"), "spec.taint", &mut errors);
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.standard_conditions(items(new, "status.conditions"), "status.conditions");
        errors.at_most(get(new, "status"), "status", "conditions", MAX_CONDITIONS);
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let mut cells = vec![name_cell(object)];
        cells.extend(["spec.taint.key", "spec.taint.value", EFFECT].map(|path| text_cell(object, path)));
        cells.extend([since(get(object, TIME), now).into(), age_cell(object, now)]);
        cells
    }
}

pub(super) fn validate_taint(taint: &Value, at: &str, errors: &mut Errors) {
    let key = text(taint, "key");
    let value = text(taint, "value");
    errors.reasons(&format!("{at}.key"), key, names::qualified(key));
    errors.reasons(&format!("{at}.value"), value, names::label_value(value));
    errors.present(taint, at, "effect");
    effect(text(taint, "effect"), at, errors);
}
