//! CertificateApproval, CertificateSigning, ClusterTrustBundleAttest and CertificateSubjectRestriction: authorize approval,
//! signing and trust anchors per signer, and reject client certificates for `system:masters`.

use api::json::Value;
use api::{FieldError, Status};
use jiff::{SignedDuration, Timestamp};

use crate::admission::Attributes;
use crate::admission::enabled::Plugin;
use crate::authorization::{self, Target};
use pki::{Subject, check_encoded, has_valid_signature, subject_of_request};

const CLIENT: &str = "kubernetes.io/kube-apiserver-client";

pub(crate) async fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let (_, _, subresource) = attributes.target();
    match (subresource, attributes.old) {
        ("", None) if attributes.has(Plugin::CertificateSubjectRestriction) => subject(attributes, object),
        ("approval", Some(old)) if attributes.has(Plugin::CertificateApproval) => {
            signer(attributes, old, "approve").await
        }
        ("status", Some(old)) if attributes.has(Plugin::CertificateSigning) => {
            let differs = |field: &str| object["status"][field] != old["status"][field];
            match differs("certificate") || differs("conditions") {
                true => signer(attributes, old, "sign").await,
                false => Ok(()),
            }
        }
        _ => Ok(()),
    }?;
    check_contents(attributes, object)
}

/// Returns 422 if a new request or certificate cannot be parsed. Validation has only checked its PEM blocks.
fn check_contents(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    for (part, field) in [("spec", "request"), ("status", "certificate")] {
        let value = &object[part][field];
        if attributes.old.is_none_or(|old| old[part][field] != *value)
            && let Some(Err(why)) = value.as_str().map(check_encoded)
        {
            let resource = attributes.resource();
            let error = FieldError::invalid(format!("{part}.{field}"), Value::Null, why);
            return Err(Status::invalid(&resource.group, &resource.kind, attributes.name, vec![error]));
        }
    }
    Ok(())
}

/// Requires the permission `attest` for a ClusterTrustBundle of a signer. The garbage collector needs none.
pub(crate) async fn check_trust_bundle(attributes: &Attributes<'_>, bundle: &Value) -> Result<(), Status> {
    let is_unchanged = attributes.old.is_some_and(|old| {
        let same = |field: &str| old["metadata"][field] == bundle["metadata"][field];
        old["spec"] == bundle["spec"] && same("labels") && same("annotations")
    });
    let name = signer_name(bundle);
    match name.is_empty() || is_unchanged || is_permitted(attributes, name, "attest").await? {
        true => Ok(()),
        false => Err(attributes.forbid(format!("user not permitted to attest for signerName {name:?}"))),
    }
}

/// Completes the validation of a PodCertificateRequest with the checks that need cryptography, the clock or the user.
pub(crate) async fn check_pod_request(attributes: &Attributes<'_>, request: &Value) -> Result<(), Status> {
    const MAX_SKEW: SignedDuration = SignedDuration::from_mins(5);
    let name = signer_name(request);
    let start = &request["status"]["notBefore"];
    let is_skewed = |start: Timestamp| start.duration_since(Timestamp::now()).abs() >= MAX_SKEW;
    let error = match attributes.old {
        None if !has_valid_signature(request["spec"]["stubPKCS10Request"].as_str().unwrap_or_default()) => {
            FieldError::invalid("spec.stubPKCS10Request", Value::Null, "invalid signature")
        }
        None => return Ok(()),
        Some(old) if api::json::same(&old["status"], &request["status"]) => return Ok(()),
        Some(_) if start.as_str().and_then(|start| start.parse().ok()).is_some_and(is_skewed) => {
            let detail = "must be set to within 5 minutes of kube-apiserver's current time";
            FieldError::invalid("status.notBefore", start.clone(), detail)
        }
        Some(_) if is_permitted(attributes, name, "sign").await? => return Ok(()),
        Some(_) => {
            let user = &attributes.write.user.name;
            let detail = format!("User {user:?} is not permitted to \"sign\" for signer {name:?}");
            FieldError::forbidden("spec.signerName", detail)
        }
    };
    let resource = attributes.resource();
    Err(Status::invalid(&resource.group, &resource.kind, attributes.name, vec![error]))
}

fn signer_name(object: &Value) -> &str {
    object["spec"]["signerName"].as_str().unwrap_or_default()
}

/// Returns 403 unless the user has this permission for the request's signer.
async fn signer(attributes: &Attributes<'_>, request: &Value, verb: &str) -> Result<(), Status> {
    let name = signer_name(request);
    match is_permitted(attributes, name, verb).await? {
        true => Ok(()),
        false => {
            Err(attributes.forbid(format!("user not permitted to {verb} requests with signerName {name:?}")))
        }
    }
}

/// Returns whether the user has this permission for a signer, or for all signers of its domain.
async fn is_permitted(attributes: &Attributes<'_>, name: &str, verb: &str) -> Result<bool, Status> {
    let domain = name.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    for name in [Some(name), domain.as_deref()].into_iter().flatten() {
        let target = Target::resource("certificates.k8s.io", "signers", "", name).with("*", "");
        let access = authorization::Attributes { verb, target };
        if attributes.handles.authorizer.authorize(attributes.write.user, &access).await?.is_allowed() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Rejects client certificates for the group `system:masters`, which may do everything.
fn subject(attributes: &Attributes<'_>, request: &Value) -> Result<(), Status> {
    if request["spec"]["signerName"] != CLIENT {
        return Ok(());
    }
    let subject = subject_of(request);
    let subject = subject.map_err(|why| attributes.forbid(format!("failed to parse CSR: {why}")))?;
    match subject.organizations.iter().any(|group| group == api::user::MASTERS) {
        true => {
            Err(attributes.forbid(format!("use of {CLIENT} signer with system:masters group is not allowed")))
        }
        false => Ok(()),
    }
}

/// Returns the subject of the PKCS #10 request in a CertificateSigningRequest.
pub(crate) fn subject_of(request: &Value) -> Result<Subject, String> {
    subject_of_request(request["spec"]["request"].as_str().unwrap_or_default())
}
