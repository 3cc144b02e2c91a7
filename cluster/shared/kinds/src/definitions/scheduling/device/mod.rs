//! Devices: DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice.

mod claim;
mod claim_status;
mod request_policy;
mod slice;
mod taint_rule;

pub use taint_rule::DEVICE_TAINT_RULE;

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, get_mut, has, int, items, items_mut, set, set_default, set_text, text};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::context::Ctx;
use api::meta;
use api::resource::columns::{age_cell, name_cell, or_none, text_cell};

pub const DEVICE_CLASS: Builtin =
    Builtin::new("resource.k8s.io", "v1", "DeviceClass", "deviceclasses", "Yk2PTc1Ybxk=")
        .columns(DEVICE_CLASS_COLUMNS)
        .generation()
        .strategy(&Class);

pub const RESOURCE_CLAIM: Builtin =
    Builtin::new("resource.k8s.io", "v1", "ResourceClaim", "resourceclaims", "wgAZaHcZxUg=")
        .namespaced()
        .subresources(&[("status", "ResourceClaim", GET_PATCH_UPDATE)])
        .columns(RESOURCE_CLAIM_COLUMNS)
        .status_keeps_metadata()
        .strategy(&CLAIM);

pub const RESOURCE_CLAIM_TEMPLATE: Builtin =
    Builtin::new("resource.k8s.io", "v1", "ResourceClaimTemplate", "resourceclaimtemplates", "TuzjC49aUfM=")
        .namespaced()
        .columns(RESOURCE_CLAIM_TEMPLATE_COLUMNS)
        .strategy(&TEMPLATE);

pub const RESOURCE_SLICE: Builtin =
    Builtin::new("resource.k8s.io", "v1", "ResourceSlice", "resourceslices", "KsC072WgaEY=")
        .columns(RESOURCE_SLICE_COLUMNS)
        .selectable(&[("spec.nodeName", ""), ("spec.driver", "")])
        .generation()
        .strategy(&Slice);

const DEVICE_CLASS_COLUMNS: &[Col] = &[("Name", "string", "name", 0), ("Age", "string", "", 0)];

const RESOURCE_CLAIM_COLUMNS: &[Col] =
    &[("Name", "string", "name", 0), ("State", "string", "", 0), ("Age", "string", "", 0)];

const RESOURCE_CLAIM_TEMPLATE_COLUMNS: &[Col] = &[("Name", "string", "name", 0), ("Age", "string", "", 0)];

const RESOURCE_SLICE_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Node", "string", "", 0),
    ("Driver", "string", "", 0),
    ("Pool", "string", "", 0),
    ("Age", "string", "", 0),
];

struct Class;

impl Strategy for Class {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        claim::class(object)
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), age_cell(object, now)]
    }
}

struct Claim {
    /// Path of the claim's spec.
    spec: &'static str,
}

const CLAIM: Claim = Claim { spec: "spec" };
const TEMPLATE: Claim = Claim { spec: "spec.spec" };

impl Strategy for Claim {
    fn default(&self, _r: &Resource, object: &mut Value) {
        let path = format!("{}.devices.requests", self.spec);
        for request in items_mut(object, &path) {
            if let Some(exact) = get_mut(request, "exactly") {
                default_request(exact);
            }
            items_mut(request, "firstAvailable").for_each(default_request);
        }
    }

    fn prepare_subresource(&self, _r: &Resource, _s: &str, new: &mut Value, old: &Value, _ctx: &Ctx) {
        claim_status::drop_deallocated(new, old);
    }

    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.template_metadata(get(object, "spec.metadata"), "spec.metadata");
        errors.extend(claim::spec(object, self.spec));
        errors.0
    }

    fn validate_update(&self, r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec");
        if self.spec == TEMPLATE.spec && !errors.0.is_empty() {
            errors.extend(self.validate_create(r, new));
        }
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        claim_status::validate(new, old)
    }

    fn row(&self, r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        match r.kind.as_str() {
            "ResourceClaim" => vec![name_cell(object), state(object).into(), age_cell(object, now)],
            _ => vec![name_cell(object), age_cell(object, now)],
        }
    }
}

fn default_request(request: &mut Value) {
    set_text(request, "allocationMode", "ExactCount");
    let exact = text(request, "allocationMode") == "ExactCount";
    if exact && int(request, "count").unwrap_or_default() == 0 {
        set(request, "count", 1);
    }
}

fn state(object: &Value) -> String {
    let mut states = Vec::new();
    if meta::is_deleting(object) {
        states.push("deleted");
    }
    if !has(object, "status.allocation") {
        if states.is_empty() {
            states.push("pending");
        }
    } else {
        states.push("allocated");
        if !items(object, "status.reservedFor").is_empty() {
            states.push("reserved");
        }
    }
    states.join(",")
}

struct Slice;

impl Strategy for Slice {
    /// Sets the time of new taints, from which tolerations count their seconds.
    fn prepare_create(&self, _r: &Resource, object: &mut Value, ctx: &Ctx) {
        for taint in items_mut(object, "spec.devices").flat_map(|device| items_mut(device, "taints")) {
            set_default(taint, "timeAdded", meta::time(ctx.now));
        }
    }

    fn prepare_update(&self, r: &Resource, new: &mut Value, _old: &Value, ctx: &Ctx) {
        self.prepare_create(r, new, ctx);
    }

    fn warnings(&self, _r: &Resource, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let driver = text(object, "spec.driver");
        let warning = || {
            format!("spec.driver: driver names should be lowercase; {driver:?} contains uppercase characters")
        };
        driver.contains(char::is_uppercase).then(warning).into_iter().collect()
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        slice::validate(object)
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        for path in ["spec.driver", "spec.pool.name", "spec.nodeName"] {
            errors.immutable(new, old, path);
        }
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            name_cell(object),
            or_none(text(object, "spec.nodeName")).into(),
            text_cell(object, "spec.driver"),
            text_cell(object, "spec.pool.name"),
            age_cell(object, now),
        ]
    }
}
