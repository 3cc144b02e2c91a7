//! Namespace.

use jiff::Timestamp;

use super::checks::Errors;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, copy, items, json, set, set_text, text, texts};
use api::resource::{Resource, Strategy};
use api::well_known::NAMESPACE_NAME_LABEL;

use super::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::meta::{self, NameRule};
use api::resource::columns::{age_cell, name_cell, text_cell};

pub const NAMESPACE: Builtin = Builtin::new("", "v1", "Namespace", "namespaces", "Q3oi5N2YM8M=")
    .short(&["ns"])
    .verbs(&["create", "delete", "get", "list", "patch", "update", "watch"])
    .subresources(&[("finalize", "Namespace", &["update"]), ("status", "Namespace", GET_PATCH_UPDATE)])
    .columns(NAMESPACE_COLUMNS)
    .names(NameRule::Label)
    .selectable(&[("status.phase", "")])
    .strategy(&Namespace);

const NAMESPACE_COLUMNS: &[Col] =
    &[("Name", "string", "name", 0), ("Status", "string", "", 0), ("Age", "string", "", 0)];

struct Namespace;

impl Strategy for Namespace {
    fn default(&self, _r: &Resource, object: &mut Value) {
        let name = meta::name(object).to_owned();
        if !name.is_empty() {
            api::json::ensure(object, "metadata.labels").insert(NAMESPACE_NAME_LABEL.into(), name.into());
        }
    }

    fn prepare_create(&self, r: &Resource, object: &mut Value, _ctx: &Ctx) {
        // The name may have been generated after defaulting.
        self.default(r, object);
        set(object, "status", json!({"phase": "Active"}));
        let mut finalizers = items(object, "spec.finalizers").to_vec();
        if !finalizers.iter().any(|f| f == "kubernetes") {
            finalizers.push("kubernetes".into());
        }
        set(object, "spec.finalizers", finalizers);
    }

    fn prepare_update(&self, _r: &Resource, new: &mut Value, old: &Value, _ctx: &Ctx) {
        copy(old, new, "spec.finalizers");
    }

    fn prepare_subresource(
        &self,
        _r: &Resource,
        subresource: &str,
        new: &mut Value,
        old: &Value,
        _ctx: &Ctx,
    ) {
        if subresource == "finalize" {
            copy(old, new, "status");
        }
        set_text(new, "status.phase", "Active");
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        finalizers(object, |_| "spec.finalizers".into())
    }

    fn validate_subresource(&self, _r: &Resource, s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        if s == "finalize" {
            return finalizers(new, |i| format!("spec.finalizers[{i}]"));
        }
        let mut errors = Errors::default();
        let phase = text(new, "status.phase");
        match meta::is_deleting(new) {
            true if phase != "Terminating" => {
                let detail = "may only be 'Terminating' if `deletionTimestamp` is not empty";
                errors.invalid("status.Phase", phase, detail);
            }
            false if phase != "Active" => {
                let detail = "may only be 'Active' if `deletionTimestamp` is empty";
                errors.invalid("status.Phase", phase, detail);
            }
            _ => {}
        }
        errors.0
    }

    fn prepare_delete(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        set(object, "status.phase", "Terminating");
        api::json::remove(object, "metadata.deletionGracePeriodSeconds");
    }

    fn waits_for_spec_finalizers(&self) -> bool {
        true
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), text_cell(object, "status.phase"), age_cell(object, now)]
    }
}

/// Validates `spec.finalizers`; `path` returns the path of an item in errors.
fn finalizers(object: &Value, path: impl Fn(usize) -> String) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (i, finalizer) in texts(object, "spec.finalizers").enumerate() {
        errors.reasons(&path(i), finalizer, api::formats::names::qualified(finalizer));
        errors.extend(api::writes::metadata_rules::unqualified_finalizer(finalizer, path(i)));
    }
    errors.0
}
