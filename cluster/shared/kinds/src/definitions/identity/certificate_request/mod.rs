//! CertificateSigningRequest.

mod validate;

use jiff::Timestamp;

use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, copy, has, int, items, remove, set, set_default, text};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::meta;
use api::resource::columns::{age_cell, human_duration, name_cell, or_none, text_cell};

pub const CERTIFICATE_SIGNING_REQUEST: Builtin = Builtin::new(
    "certificates.k8s.io",
    "v1",
    "CertificateSigningRequest",
    "certificatesigningrequests",
    "95fRKMXA+00=",
)
.short(&["csr"])
.subresources(&[
    ("approval", "CertificateSigningRequest", GET_PATCH_UPDATE),
    ("status", "CertificateSigningRequest", GET_PATCH_UPDATE),
])
.columns(CERTIFICATE_SIGNING_REQUEST_COLUMNS)
.names(meta::NameRule::PathSegment)
.selectable(&[("spec.signerName", "")])
.strategy(&Request);

const CERTIFICATE_SIGNING_REQUEST_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Age", "string", "", 0),
    ("SignerName", "string", "", 0),
    ("Requestor", "string", "", 0),
    ("RequestedDuration", "string", "", 0),
    ("Condition", "string", "", 0),
];

struct Request;

impl Strategy for Request {
    /// Sets the requester to the authenticated user; the client's values are ignored.
    fn prepare_create(&self, _r: &Resource, object: &mut Value, ctx: &Ctx) {
        let user = &ctx.user;
        for path in ["spec.username", "spec.uid", "spec.groups", "spec.extra"] {
            remove(object, path);
        }
        set(object, "spec.username", user.name.as_str());
        if !user.uid.is_empty() {
            set(object, "spec.uid", user.uid.as_str());
        }
        if !user.groups.is_empty() {
            set(object, "spec.groups", user.groups.clone());
        }
        for (key, values) in &user.extra {
            let extra = api::json::ensure(object, "spec.extra");
            extra.insert(key.clone(), values.clone().into());
        }
    }

    fn prepare_update(&self, _r: &Resource, new: &mut Value, old: &Value, _ctx: &Ctx) {
        copy(old, new, "spec");
    }

    fn prepare_subresource(&self, _r: &Resource, subresource: &str, new: &mut Value, old: &Value, ctx: &Ctx) {
        if subresource == "approval" {
            copy(old, new, "spec");
            copy(old, new, "status.certificate");
        }
        let now = Value::from(meta::time(ctx.now));
        let stored = items(old, "status.conditions");
        for condition in api::json::items_mut(new, "status.conditions") {
            let before = stored.iter().find(|before| before["type"] == condition["type"]);
            // Only the subresource `approval` changes an approval or denial.
            if let Some(before) =
                before.filter(|c| subresource == "status" && validate::DECISIONS.contains(&text(c, "type")))
            {
                *condition = before.clone();
            }
            let since = before.filter(|c| c["status"] == condition["status"] && has(c, "lastTransitionTime"));
            set_default(condition, "lastUpdateTime", now.clone());
            set_default(
                condition,
                "lastTransitionTime",
                since.map_or(&now, |c| &c["lastTransitionTime"]).clone(),
            );
        }
    }

    /// Updates cannot change the spec. Stored requests that do not pass this check must stay updatable.
    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        validate::request(object)
    }

    fn validate_subresource(&self, _r: &Resource, s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = validate::conditions(new, old, s == "approval");
        errors.extend(validate::certificate(new, old));
        errors
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let duration = match int(object, "spec.expirationSeconds") {
            Some(seconds) => human_duration(seconds),
            None => "<none>".into(),
        };
        vec![
            name_cell(object),
            age_cell(object, now),
            or_none(text(object, "spec.signerName")).into(),
            text_cell(object, "spec.username"),
            duration.into(),
            status(object).into(),
        ]
    }
}

fn status(object: &Value) -> String {
    let is = |kind: &str| items(object, "status.conditions").iter().any(|c| text(c, "type") == kind);
    let mut word = match (is("Denied"), is("Approved")) {
        (true, _) => "Denied".to_owned(),
        (false, true) => "Approved".to_owned(),
        (false, false) => "Pending".to_owned(),
    };
    if is("Failed") {
        word.push_str(",Failed");
    }
    if has(object, "status.certificate") {
        word.push_str(",Issued");
    }
    word
}
