//! Certificates of nodes that have expired or are not yet valid: the node was off for a year, or a clock is or was wrong.
//!
//! Invariant: such a certificate authenticates a request only while its Node exists and lists it as in use. So a certificate
//! that was replaced ends at its date, and so does that of a deleted Node, also if another machine takes the name.
//!
//! The node has all its permissions. It could get them with a renewal anyway, and while the clocks of the servers differ, no
//! certificate is valid for all of them.

use api::Status;
use api::json::Value;
use base::LogLimit;
use jiff::Timestamp;
use pki::OutOfDate;
use pki::rotation::{NODE_ANNOTATION, NodeReport};
use registry::storage::View;

use super::settings::Authn;

/// Time after its expiry for which a certificate is accepted.
const MAX_AGE_S: i64 = 2 * 365 * 86_400;

/// Returns 401, with the cause, unless the certificate is accepted.
pub(super) async fn check(authn: &Authn, certificate: &OutOfDate) -> Result<(), Status> {
    static ACCEPTED: LogLimit = LogLimit::new();
    static REFUSED: LogLimit = LogLimit::new();
    let OutOfDate { node, problem, .. } = certificate;
    let reason = find_obstacle(authn, certificate).await?;
    authn.metrics.out_of_date_node_certificate(reason.is_none());
    let Some(reason) = reason else {
        if ACCEPTED.allows() {
            tracing::warn!(node, problem, "certificate of a node accepted outside of its dates");
        }
        return Ok(());
    };
    let mut refusal = Status::unauthorized();
    refusal.message = format!(
        "node {node}: {problem}, and {reason}: correct the server's clock, or start the node with a token of \
         `trireme admin token create --role node`"
    );
    if REFUSED.allows() {
        tracing::warn!(reason = %refusal.message, "certificate of a node refused");
    }
    Err(refusal)
}

/// Returns the reason to refuse the certificate, if there is one.
async fn find_obstacle(authn: &Authn, certificate: &OutOfDate) -> Result<Option<&'static str>, Status> {
    if certificate.expired_at.is_some() && !authn.settings.renews_expired_node_certificates {
        return Ok(Some("the server has --renew-expired-node-certificates=false"));
    }
    let store = &authn.writer.store;
    match obstacle_in(&store.local_view().await?, certificate)? {
        None => Ok(None),
        Some(_) => obstacle_in(&store.fresh_view().await?, certificate),
    }
}

fn obstacle_in(view: &View, certificate: &OutOfDate) -> Result<Option<&'static str>, Status> {
    let node = view.get(&format!("/core/nodes/{}", certificate.node)).map(|node| node.parse_value());
    let Some(node) = node.transpose()?.filter(|node| is_listed(node, certificate)) else {
        return Ok(Some("the Node does not exist or has another certificate"));
    };
    let created = node["metadata"]["creationTimestamp"].as_str().and_then(api::meta::parse_time);
    let clocks = [Timestamp::now().as_second(), (view.clock_ms() / 1000).cast_signed()];
    let created = created.map_or(0, Timestamp::as_second);
    let is_refused = certificate.expired_at.is_some_and(|end| is_too_old(end.cast_signed(), created, clocks));
    Ok(is_refused.then_some("that was more than two years ago"))
}

fn is_listed(node: &Value, certificate: &OutOfDate) -> bool {
    let report = node["metadata"]["annotations"][NODE_ANNOTATION].as_str().unwrap_or_default();
    serde_json::from_str::<NodeReport>(report).is_ok_and(|report| {
        report.certificates.iter().any(|listed| listed.fingerprint == certificate.fingerprint)
    })
}

/// Returns whether a certificate is too old by both the server's clock and the store's. The store's stands still while no
/// server runs, and ignores steps, so neither an outage of the cluster nor a clock that is ahead locks the nodes out. A
/// certificate that ended before its Node was created was issued with a wrong clock, and its age is unknown.
fn is_too_old(end: i64, node_created: i64, clocks: [i64; 2]) -> bool {
    end > node_created && clocks.into_iter().all(|now| now - end > MAX_AGE_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_years_in_which_the_cluster_ran_count_for_the_age() {
        let year = |year: i64| (year - 1970) * 365 * 86_400;
        for (case, end, server, store, expected) in [
            ("the node was off for two years", 2028, 2029, 2029, false),
            ("the node was off for six years", 2028, 2033, 2033, true),
            ("the cluster was off, or the server's clock is ahead", 2028, 2033, 2027, false),
            ("the store began with a clock that was ahead", 2028, 2029, 2099, false),
            ("the signer's clock was behind", 1971, 2027, 2027, false),
        ] {
            assert_eq!(is_too_old(year(end), year(2026), [year(server), year(store)]), expected, "{case}");
        }
    }
}
