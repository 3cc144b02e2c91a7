//! Sends nodes the sizes of their volumes, and shows the usage that they report in the claims.

use super::plan::directory_name;
use crate::{
    caches::BY_NODE,
    common::{
        api_errors::{error_message, ignore_not_found},
        objects::{api_in, namespace, update_status},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
    volumes::phase,
};
use client::ObjectKey;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use rules::volume_space::{node_of, node_space, quota_bytes, volume_bytes};
use rules::volume_usage::{Reports, SIZES_ROUTE, Size, Sizes, with_usage};
use rules::volumes::{claim_ref, is_reserved_for, volume_name};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Keys are nodes.
pub(super) async fn run(context: ControllerContext) {
    let volumes = context.caches.volumes.clone();
    let of_claims = mapped_keys(&context.caches.claims, move |change| {
        let capacity = |claim: &PersistentVolumeClaim| claim.status.as_ref()?.capacity.clone();
        let claim =
            change.new.as_deref().filter(|new| change.old.as_deref().map(capacity) != Some(capacity(new)))?;
        let volume = volumes.get("", volume_name(claim))?;
        node_of(&volume).map(|node| ObjectKey::new("", node))
    });
    let of_volumes = mapped_keys(&context.caches.volumes, |change| {
        change.new.as_deref().and_then(node_of).map(|node| ObjectKey::new("", node))
    });
    let of_nodes = mapped_keys(&context.caches.nodes, |change| {
        let differs =
            change.old.as_deref().and_then(node_space) != change.new.as_deref().and_then(node_space);
        differs.then(|| change.key.clone())
    });
    run_controller(context.clone(), UsageReporter { context }, vec![of_claims, of_volumes, of_nodes]).await;
}

/// Has the node set or raise the quota of a volume whose size is enforced. Returns the reason if it has not.
pub(super) async fn quota_problem(client: &kube::Client, volume: &PersistentVolume) -> Option<String> {
    quota_bytes(volume)?;
    let sizes: Sizes = size_entry(volume).into_iter().collect();
    match exchange(client, node_of(volume)?, &sizes).await {
        Ok(reports) => reports.into_values().find_map(|report| report.quota_problem),
        Err(error) => Some(format!("the node has not set the quota: {}", error_message(&error))),
    }
}

struct UsageReporter {
    context: ControllerContext,
}

impl Controller for UsageReporter {
    fn name(&self) -> &'static str {
        "local-volume-usage"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let ControllerContext { caches, client, .. } = &self.context;
        let node: &str = &key.name;
        let mut volumes = caches.volumes.by_index(BY_NODE, node);
        volumes.retain(|volume| node_of(volume) == Some(node));
        // Only a node that publishes its space measures its volumes.
        if volumes.is_empty() || caches.nodes.get("", node).as_deref().and_then(node_space).is_none() {
            return Ok(None);
        }
        let sizes: Sizes = volumes.iter().filter_map(|volume| size_entry(volume)).collect();
        let reports = exchange(client, node, &sizes).await.unwrap_or_else(|error| {
            tracing::debug!(node, %error, "usage of local volumes unavailable");
            Reports::new()
        });
        // An admission policy that refuses one claim must not hide the usage of the others.
        for volume in &volumes {
            let Some(claim) = self.changed_claim(volume, &reports) else { continue };
            let api = api_in(client, namespace(&claim.metadata));
            if let Err(error) = ignore_not_found(update_status(&api, &caches.claims, &claim).await) {
                tracing::info!(claim = %ObjectKey::from_object(&claim), %error, "usage not written");
            }
        }
        Ok(Some(POLL_INTERVAL))
    }
}

impl UsageReporter {
    fn changed_claim(&self, volume: &PersistentVolume, reports: &Reports) -> Option<PersistentVolumeClaim> {
        let report = reports.get(directory_name(volume)?)?;
        let reference = claim_ref(volume)?;
        let claim =
            self.context.caches.claims.get(reference.namespace.as_deref()?, reference.name.as_deref()?)?;
        let is_own =
            is_reserved_for(volume, &claim) && volume.metadata.name.as_deref() == Some(volume_name(&claim));
        if !is_own || phase(&claim) != "Bound" {
            return None;
        }
        with_usage(&claim, volume_bytes(volume), report, Time(Timestamp::now()))
    }
}

fn size_entry(volume: &PersistentVolume) -> Option<(String, Size)> {
    let size = Size { bytes: volume_bytes(volume), enforced: quota_bytes(volume).is_some() };
    Some((directory_name(volume)?.to_owned(), size))
}

async fn exchange(client: &kube::Client, node: &str, sizes: &Sizes) -> Result<Reports, kube::Error> {
    let body = serde_json::to_vec(sizes).map_err(kube::Error::SerdeError)?;
    let request =
        http::Request::put(format!("/api/v1/nodes/{node}/proxy/localVolumes/{SIZES_ROUTE}")).body(body);
    let response = client.request::<Reports>(request.map_err(kube::Error::HttpError)?);
    tokio::time::timeout(TIMEOUT, response).await.map_err(|elapsed| kube::Error::Service(elapsed.into()))?
}
