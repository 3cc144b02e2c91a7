//! Identity Leases: one in `kube-system` for each server, by which clients count and find the API servers. Every
//! server renews its own, and deletes those that have expired.

use std::sync::Arc;
use std::time::Duration;

use api::json::{Value, json};
use api::meta::RENEWED_BY_HEARTBEATS;
use api::writes::delete::DeleteOptions;
use api::{Status, User};
use base::lease_heartbeats::LeaseHeartbeats;
use jiff::Timestamp;
use registry::pipeline::{Writer, server_write};
use sha2::{Digest, Sha256};
use store::AlignedTimer;

use crate::health::{Startup, Step};
use crate::peers::server_heartbeats::ServerHeartbeats;

const IDENTITY_LABEL: &str = "apiserver.kubernetes.io/identity";
const IDENTITY: &str = "kube-apiserver";
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// Age at which a Lease is written in spite of heartbeats. Servers of all releases find expired ones by the stored time.
const REWRITE_AGE_S: i64 = 1800;
const LEASE_DURATION_S: i64 = 3600;

pub(super) async fn run(
    server_name: String,
    writer: Arc<Writer>,
    heartbeats: Arc<ServerHeartbeats>,
    startup: Startup,
) {
    startup.wait_for(&[Step::Bootstrap]).await;
    // With the member ID, because two servers may have been given the same name.
    let hash = Sha256::digest(format!("{server_name}/{}", writer.store.status().id));
    let name = format!("apiserver-{}", hex::encode(&hash[..13]));
    let holder = format!("{name}_{}", uuid::Uuid::new_v4());
    let timer = AlignedTimer::from_host_clock();
    loop {
        let is_heard = heartbeats.send(&name, &holder).await;
        if let Err(status) = renew(&writer, &server_name, &name, &holder, is_heard).await {
            tracing::debug!("cannot renew the identity Lease: {status}");
        }
        timer.tick(RENEW_INTERVAL).await;
    }
}

async fn renew(
    writer: &Writer,
    server_name: &str,
    name: &str,
    holder: &str,
    is_heard: bool,
) -> Result<(), Status> {
    let served = writer.served.get();
    let user = User::server();
    let now = Timestamp::now();
    let resource =
        served.resource_set.get("coordination.k8s.io", "v1", "leases").ok_or_else(Status::no_such_path)?;
    let write = &server_write(resource, "kube-system", &user);
    let view = writer.store.local_view().await?;
    let exists = view.get(&write.key(name)).is_some();
    let leases: Vec<Value> =
        view.range(&write.key("apiserver-"), None).filter_map(|o| o.parse_value().ok()).collect();
    drop(view);
    let spec = json!({
        "holderIdentity": holder, "leaseDurationSeconds": LEASE_DURATION_S,
        "renewTime": now.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string(),
    });
    if exists {
        let edit = |lease: &mut Value| {
            let needs_write = !is_heard || !is_current(lease, holder, now);
            lease["metadata"]["annotations"][RENEWED_BY_HEARTBEATS] = holder.into();
            lease["spec"] = spec.clone();
            needs_write
        };
        writer.edit(write, name, edit).await?;
    } else {
        let mut metadata = json!({"name": name, "labels": {IDENTITY_LABEL: IDENTITY}});
        metadata["annotations"] = json!({RENEWED_BY_HEARTBEATS: holder});
        if api::formats::names::label_value(server_name).is_empty() {
            metadata["labels"]["kubernetes.io/hostname"] = server_name.into();
        }
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec});
        writer.create(write, lease).await?;
    }
    for lease in leases.iter().filter(|lease| is_expired(lease, now)) {
        let text = |field: &str| lease["metadata"][field].as_str().unwrap_or_default();
        // Fails if the Lease was renewed in the meantime.
        let options = DeleteOptions {
            precondition_resource_version: Some(text("resourceVersion").into()),
            ..Default::default()
        };
        writer.delete(write, text("name"), &options).await?;
    }
    Ok(())
}

/// Returns true if a heartbeat of `holder` is enough to renew the Lease.
fn is_current(lease: &Value, holder: &str, now: Timestamp) -> bool {
    lease["spec"]["holderIdentity"] == holder
        && lease["metadata"]["annotations"][RENEWED_BY_HEARTBEATS] == holder
        && age_s(lease, now).is_some_and(|age| (0..REWRITE_AGE_S).contains(&age))
}

fn age_s(lease: &Value, now: Timestamp) -> Option<i64> {
    let renewed: Timestamp = lease["spec"]["renewTime"].as_str()?.parse().ok()?;
    Some(now.duration_since(renewed).as_secs())
}

fn is_expired(lease: &Value, now: Timestamp) -> bool {
    let duration = lease["spec"]["leaseDurationSeconds"].as_i64().unwrap_or(0);
    lease["metadata"]["labels"][IDENTITY_LABEL] == IDENTITY
        && age_s(lease, now).is_none_or(|age| age > duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_replace_writes_for_half_of_the_duration() {
        let spec = json!({"holderIdentity": "a", "renewTime": "2026-01-01T01:00:00.000000Z"});
        let lease = json!({"metadata": {"annotations": {RENEWED_BY_HEARTBEATS: "a"}}, "spec": spec});
        for (holder, time, expected) in
            [("a", "01:29", true), ("a", "01:30", false), ("a", "00:59", false), ("b", "01:01", false)]
        {
            let now = format!("2026-01-01T{time}:00Z").parse().unwrap();
            assert_eq!(is_current(&lease, holder, now), expected, "{holder} {time}");
        }
    }

    #[test]
    fn only_identity_leases_expire() {
        let now = "2026-01-01T02:00:00Z".parse().unwrap();
        for (identity, renewed, expected) in [
            (IDENTITY, "01:00:00", false),
            (IDENTITY, "00:59:59", true),
            ("other-apiserver", "00:00:00", false),
        ] {
            let spec =
                json!({"leaseDurationSeconds": 3600, "renewTime": format!("2026-01-01T{renewed}.000000Z")});
            let lease = json!({"metadata": {"labels": {IDENTITY_LABEL: identity}}, "spec": spec});
            assert_eq!(is_expired(&lease, now), expected, "{identity} {renewed}");
        }
    }
}
