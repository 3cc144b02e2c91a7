//! Range of the addresses of Services.

use std::time::Duration;

use anyhow::{Context, Result};
use ipnet::IpNet;
use pki::Pki;
use registry::encryption::{Vault, VaultConfig, is_sealed};
use serde_json::Value;
use store::{Consistency, Object, ReadError, Store, View};

use super::settings::Settings;
use terminal::families::service_cidrs;

/// Store key of the ServiceCIDR with the range of the cluster. Its first server creates it.
const CLUSTER_RANGE: &str = "/networking.k8s.io/servicecidrs/kubernetes";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the ranges that `--service-cidr` sets. Without it, a cluster keeps the ranges that it was created or imported
/// with.
pub(super) async fn of_cluster(settings: &Settings, pki: &Pki, store: &Store) -> Result<Vec<IpNet>> {
    if let Some(ranges) = &settings.service_cidrs {
        return Ok(ranges.clone());
    }
    let pods: Vec<IpNet> = settings.cluster_cidrs.iter().map(|(cidr, _)| *cidr).collect();
    // The local state is available without a quorum. A server that has just joined may not have the object yet.
    let mut view = store.view(Consistency::Local).await.context("read the range of Services")?;
    if view.get(CLUSTER_RANGE).is_none() {
        view = current_view(store).await?;
    }
    let json = loop {
        let Some(object) = view.get(CLUSTER_RANGE) else { return service_cidrs(&pods, &[]) };
        match plain_text(settings, pki, &view, &object).await {
            Ok(json) => break json,
            Err(error) => tracing::warn!(
                "waiting for the range of Services; check --encryption-provider-config and its KMS plugin, or set \
                 --service-cidr: {error}"
            ),
        }
        // A KMS plugin may still start, and the other servers may have encrypted the object with a newer key.
        tokio::time::sleep(RETRY_DELAY).await;
        view = current_view(store).await?;
    };
    let stored = ranges(&json, &pods);
    let ranges = service_cidrs(&pods, &stored)?;
    if stored.is_empty() {
        tracing::warn!(
            "cannot read the range of Services: the ServiceCIDR kubernetes has no range in the families of \
             --cluster-cidr. Using {}; if the cluster has another range, set --service-cidr",
            ranges[0]
        );
    }
    Ok(ranges)
}

/// Decrypts an object if necessary. The API server, which has the keys later, needs the range for its start.
async fn plain_text(settings: &Settings, pki: &Pki, view: &View, object: &Object) -> Result<Vec<u8>> {
    if !is_sealed(object) {
        return Ok(object.value.bytes().into());
    }
    let vault = Vault::load(&VaultConfig {
        key_dir: &settings.data_dir.join("pki"),
        seed: pki.encryption_seed(),
        configuration: settings.encryption_provider_config.as_deref(),
        registry: &prometheus::Registry::new(),
    })?;
    vault.follow(view).await;
    Ok(vault.open(object)?.into())
}

/// Returns the current state of the cluster. Waits for a quorum, and until this server has caught up.
async fn current_view(store: &Store) -> Result<View> {
    loop {
        match store.view(Consistency::Linearizable).await {
            Ok(view) => return Ok(view),
            Err(ReadError::ShuttingDown) => {
                return Err(anyhow::Error::new(store.stopped().await).context("the store stopped"));
            }
            Err(error) => tracing::info!(%error, "waiting for the range of Services"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns the ranges of a ServiceCIDR in the families of `pods`.
fn ranges(object: &[u8], pods: &[IpNet]) -> Vec<IpNet> {
    let object: Value = serde_json::from_slice(object).unwrap_or_default();
    let all = object["spec"]["cidrs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|range| range.as_str()?.parse().ok());
    all.filter(|range: &IpNet| pods.iter().any(|cidr| cidr.addr().is_ipv4() == range.addr().is_ipv4()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ranges_in_the_families_of_pods_are_used() {
        let table = [
            (r#"{"spec": {"cidrs": ["10.43.0.0/16"]}}"#, Some("10.43.0.0/16")),
            (r#"{"spec": {"cidrs": ["fd00::/112", "10.96.0.0/12"]}}"#, Some("10.96.0.0/12")),
            (r#"{"spec": {}}"#, None),
            ("not JSON", None),
        ];
        for (object, expected) in table {
            let found = ranges(object.as_bytes(), &["10.244.0.0/16".parse().unwrap()]);
            assert_eq!(found, Vec::from_iter(expected.map(|range| range.parse::<IpNet>().unwrap())));
        }
    }
}
