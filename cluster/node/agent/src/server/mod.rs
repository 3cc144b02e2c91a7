//! The agent's HTTPS server (port 10250): logs, exec, attach, port-forward, metrics, the pods of the node.
//!
//! - `connections`; `routes`: paths, and `network_routes` those beside a kubelet; `tls`: validity of client certificates; `limits`: connection and session
//!   limits; `auth`: authentication and authorization; `response`: response bodies and query parameters
//! - `container_logs`; `log_search`; `sessions`: exec, attach and port forwarding; `dial`: ports of pods; `cri`: the read-only CRI socket
//! - `relay`: connections of other nodes to the API servers; `promises`: this node as their witness
//! - `local_volumes`: directories for the cluster's provisioner; `handlers`: the parts for extensions
//! - `info`: pods and metrics of the agent; `configz`: its settings; `stats`: resource usage of pods

mod auth;
mod configz;
mod connections;
mod container_logs;
pub(crate) mod cri;
mod dial;
pub mod handlers;
mod info;
mod limits;
mod local_volumes;
mod log_search;
mod network_routes;
mod promises;
mod relay;
mod response;
mod routes;
pub mod sessions;
mod stats;
mod tls;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use runtime::Runtime;
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::common::metrics::Metrics;
use crate::config::AgentError;
use crate::contact::credentials::ServingIdentity;
use crate::contact::tunnels::Tunnels;
use crate::fencer::WitnessService;
use crate::pod::workers::PodWorkers;
use crate::volumes::KeptVolumes;
pub use auth::Auth;
pub use configz::kubelet_config;
use connections::Gate;
use limits::Limits;
pub use log_search::LogSearch;
pub use network_routes::NetworkServer;
pub use relay::Relay;
pub use stats::{CpuRates, StatsProvider, StorageUsage, UsageSeries};

/// Components that the request handlers use.
pub struct Server {
    pub node_ips: Vec<IpAddr>,
    pub workers: PodWorkers,
    pub runtime: Arc<Runtime>,
    pub stats: StatsProvider,
    pub metrics: Metrics,
    pub registry: prometheus::Registry,
    pub kept_volumes: KeptVolumes,
    /// Routes of extensions.
    pub added_routes: axum::Router,
    /// Directory of all container logs.
    pub log_dir: PathBuf,
    pub log_search: LogSearch,
    pub relay: Relay,
    pub witness: Arc<WitnessService>,
    /// Response of `/configz`, see [`kubelet_config`].
    pub configz: Value,
    pub auth: Auth,
    pub limits: Arc<Limits>,
}

/// Binds the port. The returned future serves it and the tunnels until `shutdown`. `identity`: the serving certificate, updated
/// on renewal.
pub async fn start(
    server: Server,
    (addr, tunnels): (SocketAddr, Option<Tunnels>),
    identity: watch::Receiver<Option<ServingIdentity>>,
    shutdown: CancellationToken,
) -> Result<impl Future<Output = ()>, AgentError> {
    let gate = Gate {
        auth: server.auth.clone(),
        limits: server.limits.clone(),
        requests: server.metrics.http_requests.clone(),
    };
    connections::start(gate, routes::router(Arc::new(server)), (addr, tunnels), identity, shutdown).await
}
