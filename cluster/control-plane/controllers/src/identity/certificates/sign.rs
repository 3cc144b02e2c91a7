//! Signs approved requests for the built-in signers, or reports in a condition why that is impossible.

use super::{add_condition, certificate, has_condition, parse, signer, usages};
use k8s_openapi::{ByteString, api::certificates::v1::CertificateSigningRequest};
use pki::{CsrError, Pki, PkiError};

/// Returns whether the request is approved, for a built-in signer, and neither denied, signed nor failed.
pub(super) fn is_waiting(request: &CertificateSigningRequest) -> bool {
    let has = |kind: &str| has_condition(request, kind);
    has("Approved")
        && !has("Denied")
        && !has("Failed")
        && certificate(request).is_none()
        && signer(request).is_some()
}

/// Returns the request with its certificate or, if the signer refuses it, with the condition `Failed`.
///
/// # Errors
/// The CA cannot sign. The request may be signed later.
pub(super) fn signed(
    pki: &Pki,
    request: &CertificateSigningRequest,
) -> Result<CertificateSigningRequest, PkiError> {
    let mut next = request.clone();
    match sign(pki, request) {
        Ok(pem) => {
            next.status.get_or_insert_default().certificate = Some(ByteString(pem.into_bytes()));
        }
        Err(CsrError::Pki(error)) => return Err(error),
        Err(problem) => {
            add_condition(&mut next, "Failed", "SignerValidationFailure", &problem.to_string());
        }
    }
    Ok(next)
}

fn sign(pki: &Pki, request: &CertificateSigningRequest) -> Result<String, CsrError> {
    let Some(signer) = signer(request) else {
        return Err(CsrError::NotAllowed("the signer is not one of this cluster".to_owned()));
    };
    let parsed = parse(request)?;
    let usages = usages(request);
    signer.check(&parsed, &usages)?;
    pki.sign(&parsed, &usages, request.spec.expiration_seconds.map(Into::into))
}
