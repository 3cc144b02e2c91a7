//! Certificate signing requests: approves those whose requester is entitled to the certificate, signs approved ones,
//! and deletes old ones. These are Kubernetes' controllers `csrapproving`, `csrsigning` and `csrcleaner`, with the
//! same checks. Also approves nodes' serving certificates, which Kubernetes leaves to other controllers.

mod approve;
mod expiration;
mod serving;
mod sign;

use crate::{
    common::{
        api_errors::ignore_not_found,
        objects::{name, uid_precondition, update_status},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
    identity::servers::ServerNames,
    selection::Selection,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use client::{Api, Cache, Change, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::{
    certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition},
    core::v1::Node,
};
use kube::api::PostParams;
use pki::{CertificateRequest, CsrError, Pki, Signer};
use serving::{NodeNames, OwnNames};
use std::time::Duration;

/// Interval at which a request for a node's certificate is checked again that was not approved. A change of the
/// requester's permissions causes no event, nor does one of the store's members, whose addresses nodes cannot have.
const CHECK_AGAIN: Duration = Duration::from_secs(60);

pub(crate) async fn run(
    context: ControllerContext,
    pki: Pki,
    server_names: ServerNames,
    selection: Selection,
) {
    let caches = &context.caches;
    let requests = caches.certificate_requests.clone();
    let nodes = mapped_keys(&caches.nodes, move |change| {
        if has_other_names(change) { waiting_for_approval(&requests) } else { Vec::new() }
    });
    let requests = caches.certificate_requests.clone();
    // The API servers publish their addresses there.
    let servers = mapped_keys(&caches.endpoints, move |change| {
        let is_of_servers = &*change.key.namespace == "default" && &*change.key.name == "kubernetes";
        if is_of_servers { waiting_for_approval(&requests) } else { Vec::new() }
    });
    let sources = vec![changed_keys(&caches.certificate_requests), nodes, servers];
    run_controller(context.clone(), CertificateController { context, pki, server_names, selection }, sources)
        .await;
}

/// Returns whether a node was created or deleted, or has reported other addresses.
fn has_other_names(change: &Change<Node>) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => NodeNames::of(old) != NodeNames::of(new),
        _ => true,
    }
}

/// Returns the requests for serving certificates without a decision.
fn waiting_for_approval(requests: &Cache<CertificateSigningRequest>) -> Vec<ObjectKey> {
    let all = requests.list().into_iter();
    let waiting = all.filter(|r| signer(r) == Some(Signer::NodeServing) && approve::is_undecided(r));
    waiting.map(|request| ObjectKey::from_object(&*request)).collect()
}

struct CertificateController {
    context: ControllerContext,
    pki: Pki,
    server_names: ServerNames,
    selection: Selection,
}

impl Controller for CertificateController {
    fn name(&self) -> &'static str {
        "certificate"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let cache = &self.context.caches.certificate_requests;
        let Some(request) = cache.get("", &key.name) else { return Ok(None) };
        let api: Api<CertificateSigningRequest> = Api::all(self.context.client.clone());
        let left = expiration::of(&request).map(|at| time_until(at, Timestamp::now()));
        let left = left.filter(|_| self.selection.has("certificatesigningrequest-cleaner"));
        if left.is_some_and(|left| left.is_zero()) {
            ignore_not_found(api.delete(&key.name, &uid_precondition(&request.metadata)).await)?;
            tracing::info!(request = %key.name, "deleted an old certificate signing request");
            return Ok(None);
        }
        if sign::is_waiting(&request) && self.selection.has("certificatesigningrequest-signing") {
            let signed =
                sign::signed(&self.pki, &request).map_err(|error| kube::Error::Service(error.into()))?;
            update_status(&api, cache, &signed).await?;
        } else if approve::is_undecided(&request) && self.selection.has("certificatesigningrequest-approving")
        {
            let Some(message) = self.approval(&request).await? else {
                return Ok(left.into_iter().chain(next_check(signer(&request))).min());
            };
            let approved = approve::approved(&request, message);
            let parameters = PostParams::default();
            cache.record_write(api.replace_subresource("approval", &key.name, &parameters, &approved).await?);
        }
        Ok(left)
    }
}

impl CertificateController {
    /// Returns the reason for which the request is approved; `None` if an administrator has to decide.
    async fn approval(
        &self,
        request: &CertificateSigningRequest,
    ) -> Result<Option<&'static str>, kube::Error> {
        // A request that does not parse fails when it is approved manually.
        let Ok(parsed) = parse(request) else { return Ok(None) };
        let Some(signer) = signer(request) else { return Ok(None) };
        if signer == Signer::Client || signer.check(&parsed, &usages(request)).is_err() {
            return Ok(None);
        }
        let client = &self.context.client;
        if signer == Signer::NodeClient {
            return approve::client_certificate(client, request, &parsed).await;
        }
        let names = OwnNames::find(client, &self.context.caches.nodes, &self.server_names).await?;
        match approve::serving_certificate(&names, request, &parsed) {
            Ok(message) => Ok(Some(message)),
            Err(reason) => {
                let request = name(&request.metadata);
                tracing::debug!(request, reason, "a serving certificate waits for approval");
                Ok(None)
            }
        }
    }
}

fn next_check(signer: Option<Signer>) -> Option<Duration> {
    matches!(signer, Some(Signer::NodeServing | Signer::NodeClient)).then_some(CHECK_AGAIN)
}

fn time_until(at: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(at.duration_since(now)).unwrap_or_default()
}

/// Returns the cluster's signer that the request names; `None` if it is for another one.
fn signer(request: &CertificateSigningRequest) -> Option<Signer> {
    Signer::from_name(&request.spec.signer_name)
}

/// Parses the PKCS #10 request in `spec.request`.
fn parse(request: &CertificateSigningRequest) -> Result<CertificateRequest, CsrError> {
    CertificateRequest::parse(&STANDARD.encode(&request.spec.request.0))
}

fn usages(request: &CertificateSigningRequest) -> Vec<&str> {
    request.spec.usages.iter().flatten().map(String::as_str).collect()
}

fn conditions(request: &CertificateSigningRequest) -> &[CertificateSigningRequestCondition] {
    request.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// Returns whether a condition of this type exists and is not false.
fn has_condition(request: &CertificateSigningRequest, kind: &str) -> bool {
    conditions(request).iter().any(|c| c.type_ == kind && c.status != "False")
}

/// Returns the issued certificate.
fn certificate(request: &CertificateSigningRequest) -> Option<&[u8]> {
    let certificate = request.status.as_ref()?.certificate.as_ref()?;
    Some(certificate.0.as_slice()).filter(|bytes| !bytes.is_empty())
}

/// Adds a condition, whose times the API server sets.
fn add_condition(request: &mut CertificateSigningRequest, kind: &str, reason: &str, message: &str) {
    request.status.get_or_insert_default().conditions.get_or_insert_default().push(
        CertificateSigningRequestCondition {
            type_: kind.to_owned(),
            status: "True".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: None,
            last_update_time: None,
        },
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_lacks_the_permission_is_checked_again() {
        assert_eq!(
            [Some(Signer::NodeClient), Some(Signer::Client), None].map(next_check),
            [Some(CHECK_AGAIN), None, None]
        );
    }
}
