//! Validation of a signer's response. It is final.

use jiff::Timestamp;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{LIFETIME, decision, requested_key, stub};
use crate::definitions::checks::Errors;
use crate::definitions::identity::signer::MIN_LIFETIME;
use api::field::FieldError;
use api::formats::pem;
use api::json::{Value, get, has, int, items, same, text};

const DECISIONS: [&str; 3] = ["Issued", "Denied", "Failed"];
const CHAIN: &str = "status.certificateChain";
const NOT_BEFORE: &str = "status.notBefore";
const NOT_AFTER: &str = "status.notAfter";
const REFRESH: &str = "status.beginRefreshAt";
const MAX_CHAIN_BYTES: usize = 100 << 10;
/// Minimum distance of the renewal from both ends of the lifetime, in seconds.
const REFRESH_MARGIN: i64 = 600;

pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = conditions(items(new, "status.conditions"));
    if !errors.0.is_empty() || same(get(new, "status"), get(old, "status")) {
        return errors.0;
    }
    let has_certificate = [CHAIN, NOT_BEFORE, NOT_AFTER, REFRESH].iter().any(|path| has(new, path));
    let detail = match (decision(old), decision(new)) {
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, Some("Issued")) => return issued(new),
        _ if !has_certificate => return errors.0,
        (None, Some(_)) => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
    };
    errors.invalid("status", Value::Null, detail);
    errors.0
}

fn conditions(conditions: &[Value]) -> Errors {
    let mut errors = Errors::default();
    let mut is_decided = false;
    for (i, condition) in conditions.iter().enumerate() {
        let at = format!("status.conditions.[{i}]");
        let kind = text(condition, "type");
        if !DECISIONS.contains(&kind) {
            errors.push(FieldError::not_supported(format!("{at}.type"), kind, DECISIONS));
            continue;
        }
        if std::mem::replace(&mut is_decided, true) {
            let detail = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.invalid(format!("{at}.type"), kind, detail);
        }
        errors.supported(&format!("{at}.status"), text(condition, "status"), &["True"]);
    }
    errors.standard_conditions(conditions, "status.conditions");
    errors
}

fn issued(object: &Value) -> Vec<FieldError> {
    const OTHER_BLOCK: &str = "issued certificate chain must consist entirely of CERTIFICATE PEM blocks";
    let chain = text(object, CHAIN);
    let invalid = |detail: &str| vec![FieldError::invalid(CHAIN, chain, detail)];
    if chain.len() > MAX_CHAIN_BYTES {
        return vec![FieldError::too_long(CHAIN, MAX_CHAIN_BYTES)];
    }
    let blocks = match pem::blocks(chain) {
        Ok(blocks) if blocks.iter().any(|block| block.label != "CERTIFICATE") => return invalid(OTHER_BLOCK),
        Ok(blocks) => blocks,
        Err(error) => return invalid(&error.to_string()),
    };
    let Some((leaf, intermediates)) = blocks.split_first() else {
        return invalid("issued certificate chain must contain at least one certificate");
    };
    let Some(leaf) = leaf.certificate() else {
        return invalid("leaf certificate does not parse as valid X.509");
    };
    let mut errors = alternative_names(&leaf);
    let request = stub(object);
    let key = leaf.public_key();
    if requested_key(&request).is_none_or(|wanted| wanted.subject_public_key != key.subject_public_key) {
        errors.extend(invalid("leaf certificate was not issued to the requested public key"));
        return errors.0;
    }
    for path in [NOT_BEFORE, NOT_AFTER].into_iter().filter(|path| !has(object, path)) {
        errors.required(path, "must be present and consistent with the issued certificate");
    }
    if !has(object, REFRESH) {
        errors.required(REFRESH, "must be present and in the range [notbefore+10min, notafter-10min]");
    }
    if errors.0.is_empty() {
        errors.extend(time_error(object, &leaf));
    }
    if errors.0.is_empty() && intermediates.iter().any(|block| block.certificate().is_none()) {
        return invalid("intermediate certificate does not parse as valid X.509");
    }
    errors.0
}

fn alternative_names(leaf: &X509Certificate<'_>) -> Errors {
    let mut errors = Errors::default();
    let extension = leaf.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        match *name {
            GeneralName::DNSName("") => {
                errors.invalid(CHAIN, "", "leaf certificate should not contain empty DNSName")
            }
            GeneralName::DNSName(name) => {
                if name.contains("..") {
                    errors.invalid(CHAIN, name, "leaf certificate's DNSName should not contain '..'");
                }
                if name.starts_with('.') || name.ends_with('.') {
                    errors.invalid(
                        CHAIN,
                        name,
                        "leaf certificate's DNSName should not start or end with '.'",
                    );
                }
            }
            GeneralName::RFC822Name(address)
                if address
                    .split_once('@')
                    .is_none_or(|(user, domain)| user.is_empty() || domain.is_empty()) =>
            {
                errors.invalid(CHAIN, address, "leaf certificate should not contain invalid EmailAddress");
            }
            _ => {}
        }
    }
    errors
}

/// Returns the first time that does not fit the certificate or the request.
fn time_error(object: &Value, leaf: &X509Certificate<'_>) -> Option<FieldError> {
    let seconds = |path| text(object, path).parse().map_or(0, |time: Timestamp| time.as_second());
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();
    let max = int(object, LIFETIME).unwrap_or_default();
    let too_long = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max})");
    let rules = [
        (
            seconds(NOT_BEFORE) == start,
            NOT_BEFORE,
            "must be set to the NotBefore time encoded in the leaf certificate",
        ),
        (
            seconds(NOT_AFTER) == end,
            NOT_AFTER,
            "must be set to the NotAfter time encoded in the leaf certificate",
        ),
        (end - start >= MIN_LIFETIME, CHAIN, "leaf certificate lifetime must be >= 1 hour"),
        (end - start <= max, CHAIN, too_long.as_str()),
        (
            seconds(REFRESH) >= start + REFRESH_MARGIN,
            REFRESH,
            "must be at least 10 minutes after status.notBefore",
        ),
        (
            seconds(REFRESH) <= end - REFRESH_MARGIN,
            REFRESH,
            "must be at least 10 minutes before status.notAfter",
        ),
    ];
    let (_, path, detail) = rules.into_iter().find(|(holds, ..)| !holds)?;
    let value = if path == CHAIN {
        (end - start).saturating_mul(1_000_000_000).into()
    } else {
        get(object, path).clone()
    };
    Some(FieldError::invalid(path, value, detail))
}
