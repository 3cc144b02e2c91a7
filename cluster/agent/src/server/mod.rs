//! The agent's HTTPS server (port 10250): logs, exec, attach, port-forward, metrics, the pods of the node.
//!
//! - this file: connections and routes; `tls`: validity of client certificates; `limits`: connection and session
//!   limits; `auth`: authentication and authorization; `response`: response bodies and query parameters
//! - `container_logs`; `log_search`; `exec`: exec and attach; `remote_command`: their data, independent of the transport; `ws` and
//!   `spdy`: the two transports; `port_forward` and `dial`: ports of pods
//! - `relay`: connections of other nodes to the API servers
//! - `local_volumes`: directories for the cluster's provisioner
//! - `info`: pods and metrics of the agent; `configz`: its settings; `stats`: resource usage of pods

mod auth;
mod configz;
mod container_logs;
mod dial;
mod exec;
mod info;
mod limits;
mod local_volumes;
mod log_search;
mod port_forward;
mod relay;
mod remote_command;
mod response;
mod spdy;
mod stats;
mod tls;
mod ws;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use runtime::Runtime;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::AgentError;
use crate::credentials::ServingIdentity;
use crate::metrics::Metrics;
use crate::pod::workers::PodWorkers;
use crate::volumes::Layout;
pub use auth::Auth;
use auth::Caller;
pub use configz::kubelet_config;
pub use limits::Limits;
use limits::{ConnectionSlot, SessionGuard};
pub use log_search::LogSearch;
pub use relay::Relay;
use response::{Body, Query, json, text};
pub use stats::{CpuRates, StatsProvider, UsageHistory};
use tls::{ClientCertificate, Tls};

const PATHS: [&str; 16] = [
    "attach",
    "configz",
    "contact",
    "containerLogs",
    "dial",
    "exec",
    "healthz",
    "localVolumes",
    "logSearch",
    "machineProbes",
    "metrics",
    "pods",
    "portForward",
    "relay",
    "runningpods",
    "stats",
];
/// Time limit for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for receiving a complete request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for which connections beyond the limit get an error response.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent requests on one connection.
const MAX_STREAMS: u32 = 100;

/// Components that the request handlers use.
pub struct Server {
    pub workers: PodWorkers,
    pub runtime: Arc<Runtime>,
    pub stats: StatsProvider,
    pub metrics: Metrics,
    pub registry: prometheus::Registry,
    pub layout: Layout,
    /// Directory of all container logs.
    pub log_dir: PathBuf,
    pub log_search: LogSearch,
    pub relay: Relay,
    /// Response of `/configz`, see [`kubelet_config`].
    pub configz: Value,
    pub auth: Auth,
    pub limits: Limits,
}

/// Binds the port. The returned future serves requests until `shutdown`. `identity`: the serving certificate, updated
/// on renewal.
pub async fn start(
    server: Server,
    addr: SocketAddr,
    mut identity: watch::Receiver<Option<ServingIdentity>>,
    shutdown: CancellationToken,
) -> Result<impl Future<Output = ()>, AgentError> {
    let server = Arc::new(server);
    let tls = watch::Sender::new(read_identity(&mut identity)?);
    let listener = TcpListener::bind(addr).await.map_err(|source| AgentError::Listen { addr, source })?;
    Ok(async move {
        loop {
            let accepted = tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                // If the sender is gone, the current certificate remains in use.
                Ok(()) = identity.changed() => {
                    match read_identity(&mut identity) {
                        Ok(new) => drop(tls.send_replace(new)),
                        Err(error) => tracing::error!(%error, "new serving certificate not usable"),
                    }
                    continue;
                }
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((tcp, from)) => match server.limits.connection(from.ip().to_canonical()) {
                    Some(slot) => {
                        let connection =
                            server.clone().serve_connection(tls.subscribe(), tcp, slot, shutdown.clone());
                        drop(tokio::spawn(connection));
                    }
                    None => tracing::debug!(%from, "connection closed: too many connections"),
                },
                Err(error) => {
                    tracing::warn!(%error, "connection not accepted");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    })
}

fn read_identity(identity: &mut watch::Receiver<Option<ServingIdentity>>) -> Result<Option<Tls>, AgentError> {
    identity.borrow_and_update().as_ref().map(Tls::new).transpose()
}

impl Server {
    async fn serve_connection(
        self: Arc<Self>,
        tls: watch::Receiver<Option<Tls>>,
        tcp: TcpStream,
        mut slot: ConnectionSlot,
        shutdown: CancellationToken,
    ) {
        let Some(acceptor) = tls.borrow().as_ref().map(|tls| tls.acceptor.clone()) else {
            return tracing::debug!("connection closed: no serving certificate yet");
        };
        // Avoids delays of small terminal frames. A connection without the option still works.
        let _ = tcp.set_nodelay(true);
        let replaced = slot.replaced.clone();
        let handshake =
            replaced.run_until_cancelled(tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)));
        let Some(Ok(Ok(stream))) = handshake.await else { return };
        let session = stream.get_ref().1;
        let certificate = ClientCertificate::new(tls, session.peer_certificates().unwrap_or_default());
        let caller = certificate.der().map_or(Caller::Unknown, |der| auth::of_certificate(der));
        if caller != Caller::Unknown {
            slot.set_authenticated();
        }
        let builder = builder(session.alpn_protocol() == Some(b"h2"));
        let (is_rejected, invalid) = (slot.is_rejected, certificate.clone().invalid());
        let service = service_fn(move |request| {
            let (server, caller, certificate) = (self.clone(), caller.clone(), certificate.clone());
            async move {
                let is_head = request.method() == Method::HEAD;
                let response = match is_rejected {
                    true => limits::too_many_connections(),
                    false => server.respond(request, caller, certificate).await,
                };
                let response = if is_head { response::without_body(response) } else { response };
                Ok::<_, std::convert::Infallible>(response)
            }
        });
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::select! {
            result = connection => if let Err(error) = result {
                tracing::debug!(%error, "connection ended");
            },
            () = invalid => tracing::info!("connection closed: the client's certificate is no longer valid"),
            () = tokio::time::sleep(REJECTION_TIMEOUT), if is_rejected => {}
            () = replaced.cancelled() => {
                tracing::debug!("connection without a client certificate closed in favour of a new one");
            }
            () = shutdown.cancelled() => {}
        }
        drop(slot);
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        certificate: ClientCertificate,
    ) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let route = parts.first().copied().unwrap_or_default();
        self.count(request.method(), route);
        if let Err(response) = self.auth.check(&request, caller).await {
            return response;
        }
        let query = Query::of(request.uri());
        match (request.method(), route) {
            (&Method::GET | &Method::HEAD, "healthz") => text(StatusCode::OK, "ok"),
            (&Method::GET, "metrics") => self.metrics(&parts).await,
            (&Method::GET, "pods") => info::pods(self),
            (&Method::GET, "runningpods") => info::running_pods(self),
            (&Method::GET | &Method::POST, "stats") if parts.get(1) == Some(&"summary") => {
                let cpu_and_memory_only = query.get("only_cpu_and_memory") == Some("true");
                json(&stats::summary(&self.stats, cpu_and_memory_only).await)
            }
            (&Method::GET, "configz") => json(&self.configz),
            (&Method::PUT | &Method::DELETE, "localVolumes") => {
                local_volumes::serve(&self.layout, request.method(), &parts).await
            }
            (&Method::GET, "stats") if parts.get(1) == Some(&"history") => self.usage_history(&query),
            (&Method::GET, "logSearch") => self.log_search.serve(request.uri()),
            (&Method::GET, "containerLogs") => container_logs::serve(self, &parts, &query).await,
            (&Method::GET | &Method::POST, "exec" | "attach" | "portForward") => {
                let pod = parts.get(1..3).unwrap_or_default().join("/");
                let slot = match self.limits.session(&pod) {
                    Ok(slot) => slot,
                    Err(limit) => return limit.response(),
                };
                let guard = SessionGuard { slot, certificate };
                match route {
                    "portForward" => port_forward::serve(self, request, &parts, &query, guard).await,
                    _ => exec::serve(self, request, &parts, query, guard).await,
                }
            }
            (&Method::GET, "dial") => match self.limits.pod_connection() {
                Ok(slot) => dial::serve(self, request, &parts, SessionGuard { slot, certificate }).await,
                Err(limit) => limit.response(),
            },
            (&Method::GET, "contact") => self.relay.contact(),
            (&Method::PUT, "machineProbes") => self.relay.probe(parts.get(1).unwrap_or(&"")).await,
            (&Method::GET, "relay") => match self.limits.relayed_connection() {
                Ok(slot) => self.relay.serve(request, SessionGuard { slot, certificate }).await,
                Err(limit) => limit.response(),
            },
            // Host log files are not served: any pod that can create links below `/var/log` could read every file of
            // the machine.
            (_, "logs") => text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled."),
            (_, known) if PATHS.contains(&known) && known != "stats" => {
                text(StatusCode::METHOD_NOT_ALLOWED, "405 method not allowed")
            }
            _ => text(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }

    /// Counts only known methods and paths by name, because clients can send any.
    fn count(&self, method: &Method, route: &str) {
        let methods = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH"];
        let method = methods.into_iter().find(|m| *m == method.as_str()).unwrap_or("other");
        let path = PATHS.into_iter().find(|p| *p == route).unwrap_or("other");
        let long_running = matches!(path, "exec" | "attach" | "portForward");
        let labels = [method, path, "readwrite", if long_running { "true" } else { "false" }];
        self.metrics.http_requests.with_label_values(&labels).inc();
    }

    /// Returns the usage of the pod in the query, or else of the node.
    fn usage_history(&self, query: &Query) -> Response<Body> {
        let Some(name) = query.get("pod") else { return json(&self.stats.history.points("")) };
        let pod = self
            .workers
            .find(query.get("namespace").unwrap_or_default(), name, None)
            .map(|worker| worker.pod());
        json(
            &pod.and_then(|pod| Some(self.stats.history.points(pod.metadata.uid.as_ref()?)))
                .unwrap_or_default(),
        )
    }

    async fn metrics(&self, parts: &[&str]) -> Response<Body> {
        match parts.get(1).copied() {
            None => info::metrics(self).await,
            Some("resource") => response::metrics(stats::resource(&self.stats)),
            Some("cadvisor") => response::metrics(stats::cadvisor(&self.stats).await),
            Some("probes") => info::probes(self),
            Some(_) => text(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }
}

/// The handshake has determined the protocol.
fn builder(is_h2: bool) -> Builder<TokioExecutor> {
    let builder = Builder::new(TokioExecutor::new());
    let mut builder = if is_h2 { builder.http2_only() } else { builder.http1_only() };
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .keep_alive_interval(IDLE_TIMEOUT)
        .keep_alive_timeout(HANDSHAKE_TIMEOUT);
    builder
}
