//! Approval of nodes' certificates. A client certificate is approved if the requester is authorized (`nodeclient`:
//! for any node, with a bootstrap token; `selfnodeclient`: for the node itself), a serving certificate if it names
//! only the requesting node. All other requests wait for an administrator.

use super::{add_condition, certificate, has_condition, serving::OwnNames};
use api::user::User;
use client::Api;
use k8s_openapi::api::{
    authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
    certificates::v1::CertificateSigningRequest,
};
use kube::api::PostParams;
use pki::CertificateRequest;

const SELF: &str = "Auto approving self kubelet client certificate after SubjectAccessReview.";
const OTHER: &str = "Auto approving kubelet client certificate after SubjectAccessReview.";
const SERVING: &str =
    "Auto approving kubelet serving certificate: its names and addresses are the node's own.";

/// Returns whether the request is neither approved, denied, signed nor failed.
pub(super) fn is_undecided(request: &CertificateSigningRequest) -> bool {
    !["Approved", "Denied", "Failed"].iter().any(|kind| has_condition(request, kind))
        && certificate(request).is_none()
}

pub(super) fn approved(request: &CertificateSigningRequest, message: &str) -> CertificateSigningRequest {
    let mut next = request.clone();
    add_condition(&mut next, "Approved", "AutoApproved", message);
    next
}

/// Returns the reason for which a node's client certificate is approved.
pub(super) async fn client_certificate(
    client: &kube::Client,
    request: &CertificateSigningRequest,
    parsed: &CertificateRequest,
) -> Result<Option<&'static str>, kube::Error> {
    let is_own = request.spec.username.as_ref() == Some(&parsed.common_name);
    if is_own && is_allowed(client, request, "selfnodeclient").await? {
        return Ok(Some(SELF));
    }
    Ok(is_allowed(client, request, "nodeclient").await?.then_some(OTHER))
}

/// Returns whether the requester may create this subresource of certificate signing requests.
async fn is_allowed(
    client: &kube::Client,
    request: &CertificateSigningRequest,
    subresource: &str,
) -> Result<bool, kube::Error> {
    let spec = &request.spec;
    let attributes = ResourceAttributes {
        group: Some("certificates.k8s.io".to_owned()),
        resource: Some("certificatesigningrequests".to_owned()),
        subresource: Some(subresource.to_owned()),
        verb: Some("create".to_owned()),
        version: Some("*".to_owned()),
        ..ResourceAttributes::default()
    };
    let review = SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: spec.username.clone(),
            uid: spec.uid.clone(),
            groups: spec.groups.clone(),
            extra: spec.extra.clone(),
            resource_attributes: Some(attributes),
            ..SubjectAccessReviewSpec::default()
        },
        ..SubjectAccessReview::default()
    };
    let api: Api<SubjectAccessReview> = Api::all(client.clone());
    let review = api.create(&PostParams::default(), &review).await?;
    Ok(review.status.is_some_and(|status| status.allowed))
}

/// Checks that a node requests a serving certificate for itself, with only its own names and addresses. Returns the
/// reason for the approval, or for waiting.
pub(super) fn serving_certificate(
    names: &OwnNames,
    request: &CertificateSigningRequest,
    parsed: &CertificateRequest,
) -> Result<&'static str, &'static str> {
    let groups: Vec<&str> = request.spec.groups.iter().flatten().map(String::as_str).collect();
    let requester = User::new(request.spec.username.as_deref().unwrap_or_default(), &groups);
    let node = parsed.node().ok_or("the subject is not a node's")?;
    if requester.node() != Some(node) {
        return Err("the requester is not the node that the subject names");
    }
    names.check(node, &parsed.dns_names, &parsed.addresses).map(|()| SERVING)
}
