//! Lifetimes of certificate signing requests, as in Kubernetes.

use super::{certificate, conditions};
use crate::common::objects::creation_time;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;

/// Lifetime of signed, denied and failed requests.
const DECIDED: SignedDuration = SignedDuration::from_hours(1);
/// Lifetime of undecided requests, and of approved ones that were not signed.
const PENDING: SignedDuration = SignedDuration::from_hours(24);

/// Returns the time at which the request is deleted, if there is one.
pub(super) fn of(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let certificate = certificate(request);
    let decided = conditions(request).iter().filter_map(|condition| {
        let lifetime = match condition.type_.as_str() {
            "Denied" | "Failed" => DECIDED,
            "Approved" if certificate.is_some() => DECIDED,
            "Approved" => PENDING,
            _ => return None,
        };
        condition.last_update_time.as_ref()?.0.checked_add(lifetime).ok()
    });
    let undecided = match conditions(request) {
        [] if request.metadata.creation_timestamp.is_some() => {
            creation_time(&request.metadata).checked_add(PENDING).ok()
        }
        _ => None,
    };
    let end_of_certificate =
        certificate.and_then(|pem| std::str::from_utf8(pem).ok()).and_then(|pem| pki::not_after(pem).ok());
    decided.chain(undecided).chain(end_of_certificate).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use base64::{Engine, engine::general_purpose::STANDARD};
    use serde_json::{Value, json};

    fn request(created: Timestamp, status: Value) -> CertificateSigningRequest {
        object(json!({
            "metadata": {"creationTimestamp": created},
            "spec": {"request": "", "signerName": "x"},
            "status": status,
        }))
    }

    #[test]
    fn requests_end_after_the_times_of_kubernetes() {
        let now: Timestamp = "2026-01-02T12:00:00Z".parse().unwrap();
        let at = |minutes: i64| now - SignedDuration::from_mins(minutes);
        let with = |conditions: Value, certificate: &str| {
            request(at(30 * 60), json!({"conditions": conditions, "certificate": certificate}))
        };
        let condition = |kind: &str, minutes: i64| json!([{"type": kind, "status": "True", "lastUpdateTime": at(minutes)}]);
        let cases = [
            (request(at(23 * 60), json!({})), false),
            (with(json!([]), ""), true),
            (with(condition("Approved", 59), "eA=="), false),
            (with(condition("Approved", 61), "eA=="), true),
            (with(condition("Approved", 61), ""), false),
            (with(condition("Approved", 24 * 60 + 1), ""), true),
            (with(condition("Denied", 59), ""), false),
            (with(condition("Denied", 61), ""), true),
            (with(condition("Failed", 61), ""), true),
            (with(condition("Other", 9999), ""), false),
        ];
        for (request, expected) in cases {
            assert_eq!(of(&request).is_some_and(|end| end < now), expected, "{request:?}");
        }
    }

    #[test]
    fn the_request_of_an_expired_certificate_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let pki = pki::Pki::create(dir.path()).unwrap();
        let pem = pki.issue_client("bob", &[]).unwrap().cert_pem;
        let end = pki::not_after(&pem).unwrap();
        let approved = |at: Timestamp| {
            let conditions = json!([{"type": "Approved", "status": "True", "lastUpdateTime": at}]);
            request(at, json!({"certificate": STANDARD.encode(&pem), "conditions": conditions}))
        };
        let now = Timestamp::now();
        assert!(of(&approved(now)).unwrap() < end, "an hour after the approval");
        assert_eq!(of(&approved(end + SignedDuration::from_hours(24))), Some(end));
    }
}
