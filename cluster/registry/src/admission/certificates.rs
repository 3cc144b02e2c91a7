//! CertificateApproval, CertificateSigning and CertificateSubjectRestriction: authorize approval and signing per
//! signer, and reject client certificates for `system:masters`.

use api::{FieldError, Status};
use serde_json::Value;

use super::Attributes;
use super::enabled::Plugin;
use crate::authorization::{self, Target};
use pki::{Subject, check_encoded, subject_of_request};

const CLIENT: &str = "kubernetes.io/kube-apiserver-client";

pub(super) async fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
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
            let (resource, error) =
                (attributes.resource(), FieldError::invalid(format!("{part}.{field}"), Value::Null, why));
            return Err(Status::invalid(&resource.group, &resource.kind, attributes.name, vec![error]));
        }
    }
    Ok(())
}

/// Returns 403 unless the user has this permission for the request's signer or for all signers of its domain.
async fn signer(attributes: &Attributes<'_>, request: &Value, verb: &str) -> Result<(), Status> {
    let name = request["spec"]["signerName"].as_str().unwrap_or_default();
    let domain = name.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    for name in [Some(name), domain.as_deref()].into_iter().flatten() {
        let target = Target::resource("certificates.k8s.io", "signers", "", name).with("*", "");
        let access = authorization::Attributes { verb, target };
        let write = attributes.write;
        if attributes.handles.authorizer.authorize(write.user, &access).await?.is_allowed() {
            return Ok(());
        }
    }
    Err(attributes.forbid(format!("user not permitted to {verb} requests with signerName {name:?}")))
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
pub(super) fn subject_of(request: &Value) -> Result<Subject, String> {
    subject_of_request(request["spec"]["request"].as_str().unwrap_or_default())
}
