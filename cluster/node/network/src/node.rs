//! Starts all parts of a node's network, and removes them.

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::caches::Caches;
use crate::cni::{Attachments, CniNetwork};
use crate::kernel::Kernel;
use crate::kernel::drift::Monitor;
use crate::metrics::register_repairs;
use crate::pod_network::cni_config;
use crate::services::node_services;
use crate::{NetworkConfig, NetworkError, PodNetwork, built_in, pods};

/// Starts the network of this node in the current network namespace; returns as soon as all parts run. Waits
/// for the node's pod CIDR in the background. When `shutdown` is cancelled, everything stops, but pods stay
/// connected and the cluster DNS continues.
///
/// The future is boxed so that its code is generated in this crate only, not in every caller.
pub fn start(
    cfg: NetworkConfig,
    caches: Caches,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Arc<dyn PodNetwork>, NetworkError>> {
    Box::pin(start_all(cfg, caches, shutdown))
}

async fn start_all(
    cfg: NetworkConfig,
    caches: Caches,
    shutdown: CancellationToken,
) -> Result<Arc<dyn PodNetwork>, NetworkError> {
    let kernel = Kernel::open().map_err(|e| NetworkError::Node(e.into()))?;
    let monitor = Monitor::start(register_repairs(&cfg.registry)?, &shutdown);
    let monitor = monitor.map_err(|e| NetworkError::Node(e.into()))?;
    if cfg.uses_cni {
        return start_with_cni(&cfg, &caches, (&kernel, &monitor), &shutdown).await;
    }
    let attachments = Attachments::new(&cfg.state_dir);
    refuse_pods_of("cni", attachments.pinned()?.len())?;
    attachments.remove_all()?;
    if let Some(path) = cni_config::first_file(&cfg.cni.conf_dir) {
        tracing::info!(path = %path.display(), "a CNI configuration is present, but unused without --pod-network=cni");
    }
    built_in::start(&cfg, &caches, (kernel, monitor), shutdown).await
}

async fn start_with_cni(
    cfg: &NetworkConfig,
    caches: &Caches,
    (kernel, monitor): (&Kernel, &Monitor),
    shutdown: &CancellationToken,
) -> Result<Arc<dyn PodNetwork>, NetworkError> {
    refuse_pods_of("builtin", pods::all_links(kernel).await.map_err(NetworkError::Node)?.len())?;
    built_in::remove(kernel, &cfg.state_dir).await?;
    tracing::info!("CNI plugins connect the pods: the agent does not enforce NetworkPolicies");
    Ok(CniNetwork::start(cfg, (caches, kernel, monitor), shutdown).await?)
}

/// Running pods cannot move to another pod network.
fn refuse_pods_of(network: &'static str, pods: usize) -> Result<(), NetworkError> {
    if pods == 0 { Ok(()) } else { Err(NetworkError::OtherPodNetwork { network, pods }) }
}

/// Removes everything that [`start`] and [`PodNetwork::attach`] created in the current network namespace and
/// under `state_dir`: links, routes, nftables tables, the cluster DNS, address leases. Sysctls keep their
/// values, and what CNI plugins have created outside of pods remains.
pub async fn cleanup(state_dir: &Path) -> Result<(), NetworkError> {
    let kernel = Kernel::open().map_err(|e| NetworkError::Node(e.into()))?;
    Attachments::new(state_dir).remove_all()?;
    built_in::remove(&kernel, state_dir).await?;
    for is_ipv6 in [false, true] {
        crate::kernel::placeholder::remove(is_ipv6).await.map_err(NetworkError::Node)?;
    }
    node_services::remove(&kernel, state_dir).await
}
