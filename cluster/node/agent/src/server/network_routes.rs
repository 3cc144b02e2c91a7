//! Paths of an agent beside a kubelet: those that the kubelet lacks, and the metrics of the network.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use axum::response::Response;
use axum::routing::get;
use client::Cache;
use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use prometheus::{Encoder, TextEncoder};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::auth::Auth;
use super::connections::{self, Gate};
use super::limits::Limits;
use super::response::{self, text};
use super::tls::ClientCertificate;
use super::{dial, local_volumes, stats};
use crate::common::metrics::http_requests;
use crate::config::AgentError;
use crate::contact::credentials::ServingIdentity;
use crate::contact::tunnels::Tunnels;
use crate::pod::spec;
use crate::volumes::KeptVolumes;

/// Components that the request handlers use.
pub struct NetworkServer {
    pub node_ip: IpAddr,
    pub auth: Auth,
    /// Pods of this node.
    pub pods: Cache<Pod>,
    pub kept_volumes: KeptVolumes,
    pub registry: prometheus::Registry,
}

type Agent = State<(Arc<NetworkServer>, Arc<Limits>)>;

impl NetworkServer {
    /// Like [`super::start`].
    pub async fn start(
        self,
        (addr, tunnels): (SocketAddr, Tunnels),
        identity: watch::Receiver<Option<ServingIdentity>>,
        shutdown: CancellationToken,
    ) -> Result<impl Future<Output = ()>, AgentError> {
        let gate = Gate {
            auth: self.auth.clone(),
            limits: Arc::default(),
            requests: http_requests(&self.registry)?,
        };
        let router = Router::new()
            .route("/healthz", get(async || text(StatusCode::OK, "ok")))
            .route("/metrics", get(metrics))
            .route("/dial/{ip}/{port}", get(connect))
            .nest("/localVolumes", local_volumes::router(self.kept_volumes.clone()))
            .with_state((Arc::new(self), gate.limits.clone()));
        connections::start(gate, router, (addr, Some(tunnels)), identity, shutdown).await
    }
}

async fn metrics(State((server, _)): Agent) -> Response {
    let mut out = stats::process();
    match TextEncoder::new().encode(&server.registry.gather(), &mut out) {
        Ok(()) => response::metrics(out),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

async fn connect(
    State((server, limits)): Agent,
    Path(address): Path<(IpAddr, u16)>,
    Extension(certificate): Extension<ClientCertificate>,
    request: Request,
) -> Response {
    let has_address = |pod: &Arc<Pod>| {
        let mut ips = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
        spec::spec(pod).host_network != Some(true) && ips.any(|own| own.ip.parse() == Ok(address.0))
    };
    let is_own = address.0 == server.node_ip || server.pods.list().iter().any(has_address);
    dial::serve(&limits, certificate, request, address, is_own).await
}
