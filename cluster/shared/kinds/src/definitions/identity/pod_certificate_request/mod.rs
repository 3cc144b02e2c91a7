//! PodCertificateRequest. Admission verifies the signature of the request, and compares `notBefore` with the clock.

mod status;

use jiff::Timestamp;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ED25519,
};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::signer;
use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::formats::{byte_string, names};
use api::json::{Value, get, int, items, members, set_default, text};
use api::resource::columns::{name_cell, or_none, text_cell};
use api::resource::{Resource, Strategy};

pub const POD_CERTIFICATE_REQUEST: Builtin = Builtin::new(
    "certificates.k8s.io",
    "v1",
    "PodCertificateRequest",
    "podcertificaterequests",
    "y6DwA8NQC8M=",
)
.namespaced()
.subresources(&[("status", "PodCertificateRequest", GET_PATCH_UPDATE)])
.columns(COLUMNS)
.selectable(&[("spec.signerName", ""), ("spec.podName", ""), ("spec.nodeName", "")])
.conditional_update()
.status_keeps_metadata()
.strategy(&Request);

const COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("PodName", "string", "", 0),
    ("ServiceAccountName", "string", "", 0),
    ("NodeName", "string", "", 0),
    ("SignerName", "string", "", 0),
    ("State", "string", "", 0),
    ("UnverifiedUserAnnotations", "string", "", 1),
];

const STUB: &str = "spec.stubPKCS10Request";
const LIFETIME: &str = "spec.maxExpirationSeconds";
const MAX_STUB_BYTES: usize = 10 << 10;
const MAX_UID_BYTES: usize = 128;

struct Request;

impl Strategy for Request {
    fn default(&self, _r: &Resource, object: &mut Value) {
        set_default(object, LIFETIME, 24 * 3600);
    }

    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        signer::validate_name(text(spec, "signerName"), "spec.signerName", &mut errors);
        signer::validate_user_annotations(spec, "spec", "unverifiedUserAnnotations", &mut errors);
        for subject in ["pod", "serviceAccount", "node"] {
            let name = format!("spec.{subject}Name");
            let uid = format!("spec.{subject}UID");
            errors.reasons(&name, text(object, &name), names::subdomain(text(object, &name)));
            match text(object, &uid).len() {
                0 => errors.invalid(uid, "", "must not be empty"),
                1..=MAX_UID_BYTES => {}
                _ => errors.push(FieldError::too_long(uid, MAX_UID_BYTES)),
            }
        }
        let min = signer::MIN_LIFETIME;
        let max = signer::max_lifetime(text(spec, "signerName"));
        if let Some(seconds) = int(object, LIFETIME).filter(|seconds| !(min..=max).contains(seconds)) {
            errors.invalid(LIFETIME, seconds, format!("must be in the range [{min}, {max}]"));
        }
        let der = stub(object);
        match requested_key(&der) {
            _ if der.is_empty() => errors.required(STUB, ""),
            _ if der.len() > MAX_STUB_BYTES => errors.push(FieldError::too_long(STUB, MAX_STUB_BYTES)),
            None => errors.invalid(STUB, Value::Null, "must be a valid PKCS#10 CSR"),
            Some(key) => errors.extend(key_error(&key)),
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec");
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        status::validate(new, old)
    }

    fn row(&self, _r: &Resource, object: &Value, _now: Timestamp) -> Vec<Value> {
        let annotations = members(object, "spec.unverifiedUserAnnotations");
        let mut annotations: Vec<String> =
            annotations.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
        annotations.sort();
        let fields = ["spec.podName", "spec.serviceAccountName", "spec.nodeName", "spec.signerName"];
        let mut cells = vec![name_cell(object)];
        cells.extend(fields.map(|field| text_cell(object, field)));
        cells.extend([decision(object).unwrap_or("Pending").into(), or_none(&annotations.join(",")).into()]);
        cells
    }
}

/// Returns `Issued`, `Denied` or `Failed`: a valid status has at most one condition.
fn decision(object: &Value) -> Option<&str> {
    items(object, "status.conditions").first().map(|condition| text(condition, "type"))
}

fn stub(object: &Value) -> Vec<u8> {
    byte_string::decode(text(object, STUB)).unwrap_or_default()
}

fn requested_key(der: &[u8]) -> Option<SubjectPublicKeyInfo<'_>> {
    let (rest, request) = X509CertificationRequest::from_der(der).ok()?;
    rest.is_empty().then_some(request.certification_request_info.subject_pki)
}

fn key_error(key: &SubjectPublicKeyInfo<'_>) -> Option<FieldError> {
    let algorithm = &key.algorithm;
    let (value, detail) = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => match rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8 {
            3072 | 4096 => return None,
            bits => (format!("{bits}-bit modulus").into(), "RSA keys must have modulus size 3072 or 4096"),
        },
        _ if algorithm.algorithm == OID_SIG_ED25519 => return None,
        _ if algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY => {
            match algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok()) {
                Some(curve) if [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve) => {
                    return None;
                }
                _ => (Value::Null, "elliptic public keys must use curve P256, P384, or P521"),
            }
        }
        _ => (Value::Null, "unknown public key type; supported types are Ed25519, ECDSA, and RSA"),
    };
    Some(FieldError::invalid(STUB, value, detail))
}
