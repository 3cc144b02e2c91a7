//! Validation of the projected sources `clusterTrustBundle` and `podCertificate`.

use crate::definitions::checks::Errors;
use crate::definitions::identity::signer;
use api::json::{Value, get, has, int, text};

const KEY_TYPES: [&str; 6] = ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];

/// Validates the source at `path`, apart from the paths of its files. Returns those, each with its field.
pub fn validate<'a>(source: &'a Value, path: &str, errors: &mut Errors) -> Vec<(&'a str, String)> {
    let mut files = Vec::new();
    let bundle = get(source, "clusterTrustBundle");
    let certificate = get(source, "podCertificate");
    if !bundle.is_null() {
        let at = format!("{path}.clusterTrustBundle");
        trust_bundle(bundle, &at, errors);
        errors.present(bundle, &at, "path");
        files.push((text(bundle, "path"), format!("{at}.path")));
    }
    if !certificate.is_null() {
        let at = format!("{path}.podCertificate");
        let before = files.len();
        pod_certificate(certificate, &at, errors);
        let fields = ["credentialBundlePath", "keyPath", "certificateChainPath"];
        let all = fields.map(|field| (text(certificate, field), format!("{at}.{field}")));
        files.extend(all.into_iter().filter(|(file, _)| !file.is_empty()));
        if files.len() == before {
            errors.required(
                at,
                "specify at least one of credentialBundlePath, keyPath, and certificateChainPath",
            );
        }
    }
    files
}

fn trust_bundle(bundle: &Value, at: &str, errors: &mut Errors) {
    let selector = get(bundle, "labelSelector");
    let selector_at = format!("{at}.labelSelector");
    match (bundle["name"].as_str(), bundle["signerName"].as_str()) {
        (Some(_), Some(_)) => {
            errors.invalid(at, bundle.clone(), "only one of name and signerName may be used")
        }
        (Some(name), None) => {
            let at = format!("{at}.name");
            if name.is_empty() {
                errors.required(at.as_str(), "must be a valid object name");
            }
            let signer_name = name.rsplit_once(':').map(|(prefix, _)| prefix.replace(':', "/"));
            for reason in signer::bundle_name(name, &signer_name.unwrap_or_default(), false) {
                errors.invalid(at.as_str(), name, format!("not a valid clustertrustbundlename: {reason}"));
            }
            if has(bundle, "labelSelector") {
                errors.invalid(
                    selector_at,
                    selector.clone(),
                    "labelSelector must be unset if name is specified",
                );
            }
        }
        (None, Some(name)) => {
            let at = format!("{at}.signerName");
            if name.is_empty() {
                errors.required(at.as_str(), "must be a valid signer name");
            }
            signer::validate_name(name, &at, errors);
            errors.label_selector(selector, &selector_at);
        }
        (None, None) => errors.required(at, "either name or signerName must be specified"),
    }
}

fn pod_certificate(certificate: &Value, at: &str, errors: &mut Errors) {
    let signer_name = text(certificate, "signerName");
    signer::validate_name(signer_name, &format!("{at}.signerName"), errors);
    signer::validate_user_annotations(certificate, at, "userAnnotations", errors);
    errors.supported(&format!("{at}.keyType"), text(certificate, "keyType"), &KEY_TYPES);
    let min = signer::MIN_LIFETIME;
    let max = signer::max_lifetime(signer_name);
    if let Some(seconds) =
        int(certificate, "maxExpirationSeconds").filter(|seconds| !(min..=max).contains(seconds))
    {
        let bound = if seconds < min { format!(">= {min}") } else { format!("<= {max}") };
        let detail = format!("if provided, maxExpirationSeconds must be {bound}");
        errors.invalid(format!("{at}.maxExpirationSeconds"), seconds, detail);
    }
}
