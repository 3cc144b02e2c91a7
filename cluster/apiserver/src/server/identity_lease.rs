//! Identity Leases: one in `kube-system` for each server, by which clients count and find the API servers. Every
//! server renews its own, and deletes those that have expired.

use std::sync::Arc;
use std::time::Duration;

use api::delete::DeleteOptions;
use api::json::{Value, json};
use api::{Status, User};
use jiff::Timestamp;
use registry::pipeline::{Writer, server_write};
use sha2::{Digest, Sha256};
use store::AlignedTimer;

use crate::health::{Startup, Step};

const IDENTITY_LABEL: &str = "apiserver.kubernetes.io/identity";
const IDENTITY: &str = "kube-apiserver";
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
const LEASE_DURATION_S: i64 = 3600;

pub(super) async fn run(server_name: String, writer: Arc<Writer>, startup: Startup) {
    startup.wait_for(&[Step::Bootstrap]).await;
    // With the member ID, because two servers may have been given the same name.
    let hash = Sha256::digest(format!("{server_name}/{}", writer.store.status().id));
    let name = format!("apiserver-{}", hex::encode(&hash[..13]));
    let holder = format!("{name}_{}", uuid::Uuid::new_v4());
    let timer = AlignedTimer::from_host_clock();
    loop {
        if let Err(status) = renew(&writer, &server_name, &name, &holder).await {
            tracing::debug!("cannot renew the identity Lease: {status}");
        }
        timer.tick(RENEW_INTERVAL).await;
    }
}

async fn renew(writer: &Writer, server_name: &str, name: &str, holder: &str) -> Result<(), Status> {
    let served = writer.served.get();
    let user = User::server();
    let now = Timestamp::now();
    let resource =
        served.registry.get("coordination.k8s.io", "v1", "leases").ok_or_else(Status::no_such_path)?;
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
            lease["spec"] = spec.clone();
            true
        };
        writer.edit(write, name, edit).await?;
    } else {
        let mut metadata = json!({"name": name, "labels": {IDENTITY_LABEL: IDENTITY}});
        if api::names::label_value(server_name).is_empty() {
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

fn is_expired(lease: &Value, now: Timestamp) -> bool {
    let renewed = lease["spec"]["renewTime"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
    let duration = lease["spec"]["leaseDurationSeconds"].as_i64().unwrap_or(0);
    lease["metadata"]["labels"][IDENTITY_LABEL] == IDENTITY
        && renewed.is_none_or(|renewed| now.duration_since(renewed).as_secs() > duration)
}

#[cfg(test)]
mod tests {
    use super::*;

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
