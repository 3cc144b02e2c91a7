//! StorageVersionMigration.

use jiff::Timestamp;

use crate::definitions::builtin::{Builtin, GET_PATCH_UPDATE};
use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, items, text};
use api::resource::columns::name_cell;
use api::resource::{Resource, Strategy};

pub const STORAGE_VERSION_MIGRATION: Builtin = Builtin::new(
    "storagemigration.k8s.io",
    "v1",
    "StorageVersionMigration",
    "storageversionmigrations",
    "fG8W2W0mBLo=",
)
.subresources(&[("status", "StorageVersionMigration", GET_PATCH_UPDATE)])
.columns(&[("Name", "string", "", 0), ("Resource", "string", "", 0), ("Status", "string", "", 0)])
.conditional_update()
.status_keeps_metadata()
.strategy(&Migration);

const GROUP: &str = "spec.resource.group";
const RESOURCE: &str = "spec.resource.resource";
const CONDITIONS: &str = "status.conditions";
const REVISION: &str = "status.resourceVersion";

struct Migration;

impl Strategy for Migration {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let group = text(object, GROUP);
        let resource = text(object, RESOURCE);
        if resource.is_empty() {
            errors.required(RESOURCE, "resource is required to be set");
        }
        for (path, name, reasons) in
            [(RESOURCE, resource, names::label_1035(resource)), (GROUP, group, names::subdomain(group))]
        {
            if !name.is_empty() && !reasons.is_empty() {
                errors.invalid(path, name, reasons.join(","));
            }
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec");
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let revision = text(new, REVISION);
        if revision.starts_with('0') || !revision.bytes().all(|byte| byte.is_ascii_digit()) {
            errors.invalid(REVISION, revision, format!("resource version is not well formed: {revision}"));
        }
        errors.standard_conditions(items(new, CONDITIONS), CONDITIONS);
        if !text(old, REVISION).is_empty() && text(old, REVISION) != revision {
            errors.invalid(REVISION, revision, "field is immutable");
        }
        let is = |object, kind| true_conditions(object).any(|found| found == kind);
        let is_revoked = |kind| is(old, kind) && !is(new, kind);
        for (is_wrong, detail) in [
            (
                is(new, "Succeeded") && is(new, "Failed"),
                "Both success and failed conditions cannot be true at the same time",
            ),
            (is_revoked("Succeeded"), "Success condition cannot be set to false once it is true"),
            (is_revoked("Failed"), "Failed condition cannot be set to false once it is true"),
        ] {
            if is_wrong {
                errors.invalid(CONDITIONS, get(new, CONDITIONS).clone(), detail);
            }
        }
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, _now: Timestamp) -> Vec<Value> {
        let resource = format!("{}.{}", text(object, RESOURCE), text(object, GROUP));
        let state = true_conditions(object).rfind(|kind| ["Running", "Succeeded", "Failed"].contains(kind));
        vec![name_cell(object), resource.trim_end_matches('.').into(), state.unwrap_or("Unknown").into()]
    }
}

fn true_conditions(object: &Value) -> impl DoubleEndedIterator<Item = &str> {
    let conditions = items(object, CONDITIONS).iter();
    conditions
        .filter(|condition| text(condition, "status") == "True")
        .map(|condition| text(condition, "type"))
}
