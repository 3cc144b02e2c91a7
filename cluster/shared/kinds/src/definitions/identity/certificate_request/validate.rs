//! Validation of a CertificateSigningRequest. The signer checks the request's signature.

use std::collections::HashSet;

use crate::definitions::checks::Errors;
use crate::definitions::identity::signer;
use api::field::FieldError;
use api::formats::pem;
use api::json::{Value, get, int, items, same, text, texts};

const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

const SHORTEST_SECONDS: i64 = 600;
const CONDITIONS: &str = "status.conditions";
/// Condition types that only the subresource `approval` sets.
pub const DECISIONS: [&str; 2] = ["Approved", "Denied"];

pub fn request(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = get(object, "spec");
    let request = text(spec, "request");
    if let Err(error) = pem::signing_request(request) {
        errors.invalid("spec.request", request, error.to_string());
    }
    let usages: Vec<&str> = texts(spec, "usages").collect();
    if usages.is_empty() {
        errors.required("spec.usages", "");
    }
    let mut seen = HashSet::new();
    for (i, usage) in usages.iter().enumerate() {
        if !USAGES.contains(usage) {
            errors.push(FieldError::not_supported(format!("spec.usages[{i}]"), *usage, USAGES));
        }
        if !seen.insert(usage) {
            errors.duplicate(format!("spec.usages[{i}]"), *usage);
        }
    }
    match text(spec, "signerName") {
        name @ "kubernetes.io/legacy-unknown" => {
            errors.invalid(
                "spec.signerName",
                name,
                "the legacy signerName is not allowed via this API version",
            );
        }
        name => signer::validate_name(name, "spec.signerName", &mut errors),
    }
    if let Some(seconds) = int(spec, "expirationSeconds").filter(|s| *s < SHORTEST_SECONDS) {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid("spec.expirationSeconds", seconds, detail);
    }
    errors.0
}

/// Validates conditions. Approval, denial and failure are final.
pub fn conditions(new: &Value, old: &Value, may_decide: bool) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let conditions = items(new, CONDITIONS);
    let of =
        |object: &Value, kind: &str| items(object, CONDITIONS).iter().filter(|c| c["type"] == kind).count();
    let mut decided: Vec<&str> = Vec::new();
    for (i, condition) in conditions.iter().enumerate() {
        let path = format!("{CONDITIONS}[{i}]");
        let kind = text(condition, "type");
        errors.present(condition, &path, "type");
        let known: &[&str] = match kind {
            "Approved" | "Denied" | "Failed" => &["True"],
            _ => &["False", "True", "Unknown"],
        };
        errors.one_of(&format!("{path}.status"), text(condition, "status"), known);
        let other = match kind {
            "Approved" => "Denied",
            "Denied" => "Approved",
            _ => "",
        };
        if !other.is_empty() && decided.contains(&other) {
            errors.invalid(CONDITIONS, kind, "Approved and Denied conditions are mutually exclusive");
        }
        if decided.contains(&kind) {
            errors.duplicate(format!("{path}.type"), kind);
        }
        decided.push(kind);
    }
    for kind in ["Approved", "Denied", "Failed"] {
        if of(new, kind) < of(old, kind) {
            errors.forbidden(CONDITIONS, format!("updates may not remove a condition of type {kind:?}"));
        } else if of(new, kind) > of(old, kind) && DECISIONS.contains(&kind) && !may_decide {
            errors.forbidden(CONDITIONS, format!("updates may not add a condition of type {kind:?}"));
        }
    }
    errors.0
}

/// Checks that a byte value contains certificates and no other data.
fn certificates(value: &str) -> Result<(), String> {
    if value.is_empty() {
        return Ok(());
    }
    let blocks = pem::encoded(value).map_err(|error| error.to_string())?;
    match blocks.iter().find(|block| block.label != "CERTIFICATE") {
        Some(other) => Err(format!("only CERTIFICATE PEM blocks are allowed, found {:?}", other.label)),
        None if blocks.is_empty() => Err("must contain at least one CERTIFICATE PEM block".to_owned()),
        None => Ok(()),
    }
}

/// Validates the issued certificate. It cannot be changed later.
pub fn certificate(new: &Value, old: &Value) -> Vec<FieldError> {
    const AT: &str = "status.certificate";
    let mut errors = Errors::default();
    let is = text(new, AT);
    let was = text(old, AT);
    if is == was {
        return errors.0;
    }
    if let Err(wrong) = certificates(is) {
        errors.invalid(AT, "<certificate data>", wrong);
    }
    if !was.is_empty() && !same(get(new, AT), get(old, AT)) {
        errors.forbidden(AT, "updates may not modify existing certificate content");
    }
    errors.0
}
