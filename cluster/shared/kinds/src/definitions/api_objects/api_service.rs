//! APIService.

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, flag, get, has, int, items, json, set_default, text};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::formats::{byte_string, names};
use api::meta::NameRule;
use api::resource::columns::{age_cell, name_cell};

pub const API_SERVICE: Builtin =
    Builtin::new("apiregistration.k8s.io", "v1", "APIService", "apiservices", "InPBPD7+PqM=")
        .categories(&["api-extensions"])
        .subresources(&[("status", "APIService", GET_PATCH_UPDATE)])
        .columns(API_SERVICE_COLUMNS)
        .names(NameRule::PathSegment)
        .conditional_update()
        .status_keeps_metadata()
        .strategy(&ApiService);

const API_SERVICE_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Service", "string", "", 0),
    ("Available", "string", "", 0),
    ("Age", "string", "", 0),
];

struct ApiService;

const LOCAL: &str = "Local APIServices are always available";

impl Strategy for ApiService {
    fn default(&self, _r: &Resource, object: &mut Value) {
        if has(object, "spec.service") {
            set_default(object, "spec.service.port", 443);
        }
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, ctx: &Ctx) {
        if !has(object, "spec.service") {
            let now = ctx.now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
            let available = json!({
                "type": "Available", "status": "True", "lastTransitionTime": now,
                "reason": "Local", "message": LOCAL,
            });
            object["status"] = json!({"conditions": [available]});
        }
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        let group = text(spec, "group");
        let version = text(spec, "version");
        let name = api::meta::name(object);
        let wanted = format!("{version}.{group}");
        if !name.is_empty() && name != wanted {
            let detail = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
            errors.invalid("metadata.name", name, detail);
        }
        if group.is_empty() && version != "v1" {
            let detail = "only v1 may have an empty group and it better be legacy kube";
            errors.required("spec.group", detail);
        }
        if !group.is_empty() {
            errors.reasons("spec.group", group, names::subdomain(group));
        }
        errors.reasons("spec.version", version, names::label_1035(version));
        for (field, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
            let value = int(spec, field).unwrap_or_default();
            if !(1..=max).contains(&value) {
                let detail = format!("must be positive and less than {max}");
                errors.invalid(format!("spec.{field}"), value, detail);
            }
        }
        backend(spec, &mut errors);
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        for (i, condition) in items(new, "status.conditions").iter().enumerate() {
            let status = text(condition, "status");
            let known = ["True", "False", "Unknown"];
            if !known.contains(&status) {
                let at = format!("status.conditions[{i}].status");
                errors.push(FieldError::not_supported(at, status, known));
            }
        }
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let service = get(object, "spec.service");
        let shown = match service.is_null() {
            true => "Local".to_owned(),
            false => format!("{}/{}", text(service, "namespace"), text(service, "name")),
        };
        let found = items(object, "status.conditions").iter().find(|c| text(c, "type") == "Available");
        let available = match found.map(|c| (text(c, "status"), text(c, "reason"))) {
            Some(("True", _)) => "True".to_owned(),
            Some((status, reason)) => format!("{status} ({reason})"),
            None => "Unknown".to_owned(),
        };
        vec![name_cell(object), shown.into(), available.into(), age_cell(object, now)]
    }
}

/// Validates the aggregated API server's service; without one, the group is served locally.
fn backend(spec: &Value, errors: &mut Errors) {
    let service = get(spec, "service");
    let bundle = text(spec, "caBundle");
    let insecure = flag(spec, "insecureSkipTLSVerify");
    const INSECURE: &str = "spec.insecureSkipTLSVerify";
    if service.is_null() {
        if !bundle.is_empty() {
            let bytes = byte_string::decode(bundle).map_or(bundle.len(), |bytes| bytes.len());
            let detail = "local APIServices may not have a caBundle";
            errors.invalid("spec.caBundle", format!("{bytes} bytes"), detail);
        }
        if insecure {
            errors.invalid(INSECURE, true, "local APIServices may not have insecureSkipTLSVerify");
        }
        return;
    }
    errors.present(service, "spec.service", "namespace");
    errors.present(service, "spec.service", "name");
    let port = int(service, "port").unwrap_or_default();
    let reasons = names::port(port);
    if !reasons.is_empty() {
        let detail = format!("port is not valid: {}", reasons.join(", "));
        errors.invalid("spec.service.port", port, detail);
    }
    if insecure && !bundle.is_empty() {
        errors.invalid(INSECURE, true, "may not be true if caBundle is present");
    }
}
