//! Rules about signers, which certificate requests, trust bundles and projected volumes share.

use crate::definitions::checks::{Errors, NameCheck};
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, members};
use api::meta::NameRule;

const MAX_NAME_BYTES: usize = 571;
const MAX_ANNOTATION_BYTES: usize = 256 << 10;
/// Shortest lifetime of a pod's certificate, in seconds.
pub const MIN_LIFETIME: i64 = 3600;

/// Validates a signer's name: `DOMAIN/PATH`.
pub fn validate_name(name: &str, at: &str, errors: &mut Errors) {
    let labels = |part: &str, rule: NameCheck, errors: &mut Errors| {
        if let Some(label) = part.split('.').find(|label| !rule(label).is_empty()) {
            errors.invalid(at, part, format!("validating label {label:?}: {}", rule(label).join(", ")));
        }
    };
    match name.split('/').collect::<Vec<_>>().as_slice() {
        [""] => errors.required(at, ""),
        [domain, path] => {
            if domain.len() > 253 {
                errors.push(FieldError::too_long(at, 253));
            }
            labels(domain, names::label, errors);
            if !domain.contains('.') {
                let detail = "should be a domain with at least two segments separated by dots";
                errors.invalid(at, *domain, detail);
            }
            labels(path, names::subdomain, errors);
            if name.len() > MAX_NAME_BYTES {
                errors.push(FieldError::too_long(at, MAX_NAME_BYTES));
            }
        }
        _ => {
            let detail = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
            errors.invalid(at, name, detail);
        }
    }
}

/// Returns the longest lifetime of a pod's certificate that a signer may be asked for, in seconds.
pub fn max_lifetime(signer: &str) -> i64 {
    let domain = signer.split('/').next().unwrap_or_default();
    let days = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { 1 } else { 91 };
    days * 24 * 3600
}

/// Returns why `name` is invalid for a ClusterTrustBundle of this signer. `is_prefix`: it is a generateName.
pub fn bundle_name(name: &str, signer: &str, is_prefix: bool) -> Vec<String> {
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        _ if signer.is_empty() && name.contains(':') => {
            vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()]
        }
        _ if signer.is_empty() => NameRule::Subdomain.check(name, is_prefix),
        Some(rest) => NameRule::Subdomain.check(rest, is_prefix),
        None => {
            vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")]
        }
    }
}

/// Validates the annotations that a pod passes to a signer.
pub fn validate_user_annotations(parent: &Value, path: &str, field: &str, errors: &mut Errors) {
    let at = format!("{path}.{field}");
    let mut bytes = 0;
    for (key, value) in members(parent, field) {
        bytes += key.len() + value.as_str().map_or(0, str::len);
        let key = key.to_lowercase();
        match names::qualified(&key) {
            _ if key.is_empty() => errors.required(at.as_str(), ""),
            reasons if !reasons.is_empty() => errors.reasons(&at, &key, reasons),
            _ if key.contains('/') => {}
            _ => errors.invalid(at.as_str(), key, "must be a domain-prefixed key (such as \"acme.io/foo\")"),
        }
    }
    if bytes > MAX_ANNOTATION_BYTES {
        errors.push(FieldError::too_long(at, MAX_ANNOTATION_BYTES));
    }
}
