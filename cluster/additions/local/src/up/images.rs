//! Image settings of the nodes, and the announcement of the cluster's registry (KEP-1755).

use anyhow::{Context, Result};
use client::Api;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::json;

use crate::balancer::image_registry;
use crate::local_cluster::connect;
use crate::local_cluster::layout::{Cluster, Files};
use host::data_dir;

const CONFIG_MAP: &str = "local-registry-hosting";
/// Label and value that distinguish our ConfigMap from one for a registry of the user.
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const MANAGER: &str = "trireme-local";

/// Returns the key `images` of a node's configuration.
pub fn node_settings(files: &Files) -> serde_json::Value {
    let cache =
        data_dir::cache().inspect_err(|error| eprintln!("Pulled images are not cached: {error:#}")).ok();
    json!({
        // The disk belongs to the user of this machine. Unused images are deleted when a node's images take up as
        // much space as is free.
        "imageGcSharedDisk": true,
        "imageGcHighThreshold": 50,
        "imageGcLowThreshold": 40,
        "imageCacheDir": cache,
        "loadedImagesDir": files.loaded_images(),
        "userSettings": files.user_settings(),
    })
}

/// Publishes the address of the registry, or withdraws that of a registry that was turned off.
pub fn announce_registry(files: &Files, cluster: &Cluster) -> Result<()> {
    if !cluster.has_registry && !files.pushed_images().exists() {
        return Ok(());
    }
    let updated = super::requests::retry(async || update(files, cluster).await);
    updated.with_context(|| format!("update the ConfigMap kube-public/{CONFIG_MAP}"))
}

async fn update(files: &Files, cluster: &Cluster) -> Result<()> {
    let maps = Api::<ConfigMap>::namespaced(connect(files, cluster)?, "kube-public");
    let ours = ListParams::default().labels(&format!("{MANAGED_BY}={MANAGER}"));
    // The balancer records the port of the registry before it relays this request.
    let is_announced = !maps.list(&ours).await?.items.is_empty();
    if !cluster.has_registry {
        if is_announced {
            maps.delete(CONFIG_MAP, &DeleteParams::default()).await?;
        }
        return Ok(());
    }
    let port = image_registry::port(&files.pushed_images()).context("the registry has recorded no port")?;
    let map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": CONFIG_MAP, "labels": {MANAGED_BY: MANAGER}},
        "data": {"localRegistryHosting.v1": format!("host: \"localhost:{port}\"\n")},
    });
    maps.patch(CONFIG_MAP, &PatchParams::apply(MANAGER).force(), &Patch::Apply(&map)).await?;
    println!("The image registry is at localhost:{port}.");
    Ok(())
}
