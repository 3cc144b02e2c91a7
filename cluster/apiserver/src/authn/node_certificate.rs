//! Certificates of nodes that have expired or are not yet valid: the node was off for a year, or a clock is or was wrong.
//!
//! Invariant: such a certificate authenticates a request only while its Node exists and lists it as in use. So a certificate
//! that was replaced ends at its date, and so does that of a deleted Node, also if another machine takes the name.
//!
//! The node has all its permissions. It could get them with a renewal anyway, and while the clocks of the servers differ, no
//! certificate is valid for all of them.

use api::Status;
use base::LogLimit;
use pki::OutOfDate;
use pki::rotation::{NODE_ANNOTATION, NodeReport};
use registry::storage::View;

use super::settings::Authn;

/// Returns 401, with the cause, unless the certificate is accepted.
pub(super) async fn check(authn: &Authn, certificate: &OutOfDate) -> Result<(), Status> {
    static LIMIT: LogLimit = LogLimit::new();
    let store = &authn.writer.store;
    let reason = if certificate.is_expired && !authn.settings.renews_expired_node_certificates {
        "the server has --renew-expired-node-certificates=false"
    } else if is_listed(&store.local_view().await?, certificate)?
        || is_listed(&store.fresh_view().await?, certificate)?
    {
        return Ok(());
    } else {
        "the Node does not exist or has another certificate"
    };
    let mut refusal = Status::unauthorized();
    refusal.message = format!(
        "node {}: {}, and {reason}: correct the server's clock, or start the node with a token of \
         `trireme admin token create --role node`",
        certificate.node, certificate.problem
    );
    if LIMIT.allows() {
        tracing::warn!(reason = %refusal.message, "certificate of a node refused");
    }
    Err(refusal)
}

fn is_listed(view: &View, certificate: &OutOfDate) -> Result<bool, Status> {
    let Some(node) = view.get(&format!("/core/nodes/{}", certificate.node)) else { return Ok(false) };
    let node = node.parse_value()?;
    let report = node["metadata"]["annotations"][NODE_ANNOTATION].as_str().unwrap_or_default();
    Ok(serde_json::from_str::<NodeReport>(report).is_ok_and(|report| {
        report.certificates.iter().any(|listed| listed.fingerprint == certificate.fingerprint)
    }))
}
