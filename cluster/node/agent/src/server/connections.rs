//! Accepts connections, and authorizes their requests before they reach a router.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::Either;
use http::{Method, Request, Response, Uri};
use https::Stream;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prometheus::IntCounterVec;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt;

use super::auth::{self, Auth, Caller};
use super::limits::{self, ConnectionSlot, Limits};
use super::response::{self, Body};
use super::tls::{ClientCertificate, Tls};
use crate::config::AgentError;
use crate::contact::credentials::ServingIdentity;
use crate::contact::tunnels::Tunnels;

/// First segments of the paths, as labels of metrics.
const PATHS: [&str; 19] = [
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
    "promise",
    "relay",
    "runningpods",
    "silences",
    "stats",
    "volumeData",
];
/// Time limit for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for receiving a complete request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for which connections beyond the limit get an error response.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit of the URL and the headers in HTTP/1. The default for HTTP/2 is lower.
const MAX_HEADER_BYTES: usize = 64 << 10;
/// Concurrent requests on one connection.
const MAX_STREAMS: u32 = 100;
/// While the agent hangs, each probe and each request for a promise stays in the backlog, even after its client has left.
/// With a full backlog, the kernel ignores probes and the machine counts as dead. So the backlog must last until the pods
/// are evicted anyway. The kernel reduces it to `net.core.somaxconn`.
const LISTEN_BACKLOG: u32 = 65_535;

/// Checks that every connection and request passes.
pub struct Gate {
    pub auth: Auth,
    pub limits: Arc<Limits>,
    pub requests: IntCounterVec,
}

/// Binds the port. The returned future serves it and the tunnels until `shutdown`. `identity`: the serving certificate, updated
/// on renewal.
pub async fn start(
    gate: Gate,
    router: Router,
    (addr, tunnels): (SocketAddr, Option<Tunnels>),
    mut identity: watch::Receiver<Option<ServingIdentity>>,
    shutdown: CancellationToken,
) -> Result<impl Future<Output = ()>, AgentError> {
    let server = Arc::new(gate);
    let tls = watch::Sender::new(read_identity(&mut identity)?);
    let listener = listen(addr).map_err(|source| AgentError::Listen { addr, source })?;
    let (sender, mut from_tunnels) = mpsc::unbounded_channel();
    let tunnels = tunnels.map(|tunnels| AbortOnDropHandle::new(tokio::spawn(tunnels.run(addr, sender))));
    Ok(async move {
        let _tunnels = tunnels;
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
                Some(accepted) = from_tunnels.recv() => Ok(accepted),
                accepted = listener.accept() => accepted.map(|(tcp, from)| {
                    // Avoids delays of small terminal frames. A connection without the option still works.
                    let _ = tcp.set_nodelay(true);
                    (Box::new(tunnel::ReadAhead::new(tcp)) as Box<dyn Stream>, from)
                }),
            };
            match accepted {
                Ok((stream, from)) => match server.limits.connection(from.ip().to_canonical()) {
                    Some(slot) => {
                        let connection = server.clone().serve_connection(
                            router.clone(),
                            tls.subscribe(),
                            (stream, from),
                            slot,
                            shutdown.clone(),
                        );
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

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

fn read_identity(identity: &mut watch::Receiver<Option<ServingIdentity>>) -> Result<Option<Tls>, AgentError> {
    identity.borrow_and_update().as_ref().map(Tls::new).transpose()
}

impl Gate {
    async fn serve_connection(
        self: Arc<Self>,
        router: Router,
        tls: watch::Receiver<Option<Tls>>,
        (stream, peer): (Box<dyn Stream>, SocketAddr),
        mut slot: ConnectionSlot,
        shutdown: CancellationToken,
    ) {
        let Some(acceptor) = tls.borrow().as_ref().map(|tls| tls.acceptor.clone()) else {
            return tracing::debug!("connection closed: no serving certificate yet");
        };
        let replaced = slot.replaced.clone();
        let handshake =
            replaced.run_until_cancelled(tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)));
        let Some(Ok(accepted)) = handshake.await else { return };
        let Ok(stream) = accepted.inspect_err(|error| https::log_failure(&peer, error)) else { return };
        let session = stream.get_ref().1;
        let certificate = ClientCertificate::new(tls, session.peer_certificates().unwrap_or_default());
        let caller = certificate.der().map_or(Caller::Unknown, |der| auth::of_certificate(der));
        if caller != Caller::Unknown {
            slot.set_authenticated();
        }
        let is_h2 = session.alpn_protocol() == Some(b"h2");
        let is_rejected = slot.is_rejected;
        let invalid = certificate.clone().invalid();
        let service = service_fn(move |request: Request<Incoming>| {
            let server = self.clone();
            let router = router.clone();
            let caller = caller.clone();
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(certificate.clone());
            async move {
                Ok::<_, std::convert::Infallible>(match is_rejected {
                    true => response::for_method(request.method(), limits::too_many_connections()),
                    false => server.respond(router, request, caller).await,
                })
            }
        });
        let connection = match is_h2 {
            true => Either::Left(http2_builder().serve_connection(TokioIo::new(stream), service)),
            false => {
                Either::Right(http1_builder().serve_connection(TokioIo::new(stream), service).with_upgrades())
            }
        };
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

    /// Authorizes a request, and only then routes it.
    async fn respond(&self, router: Router, request: Request<Body>, caller: Caller) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        self.count(&head.method, auth::first(head.uri.path()));
        if let Err(response) = self.auth.check(&head, caller).await {
            return response::for_method(&head.method, response);
        }
        trim_slashes(&mut head.uri);
        let Ok(response) = router.oneshot(Request::from_parts(head, body)).await;
        response
    }

    /// Counts only known methods and paths by name, because clients can send any.
    fn count(&self, method: &Method, route: &str) {
        let methods = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH"];
        let method = methods.into_iter().find(|m| *m == method.as_str()).unwrap_or("other");
        let path = PATHS.into_iter().find(|p| *p == route).unwrap_or("other");
        let long_running = matches!(path, "exec" | "attach" | "portForward");
        let labels = [method, path, "readwrite", if long_running { "true" } else { "false" }];
        self.requests.with_label_values(&labels).inc();
    }
}

fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_header_size(MAX_HEADER_BYTES);
    builder
}

fn http2_builder() -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .keep_alive_interval(IDLE_TIMEOUT)
        .keep_alive_timeout(HANDSHAKE_TIMEOUT);
    builder
}

/// Removes further slashes at the ends of the path: clients of the kubelet write `/pods/`.
fn trim_slashes(uri: &mut Uri) {
    let query = uri.query().map_or(String::new(), |query| format!("?{query}"));
    if let Ok(trimmed) = format!("/{}{query}", uri.path().trim_matches('/')).parse() {
        *uri = trimmed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_machine_of_a_hung_agent_answers_until_its_pods_are_evicted() {
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = listener.local_addr().unwrap();
        // Three nodes and a server connect once a second, for 350 s.
        for connection in 0..4 * 350 {
            assert!(client::machine_probe::machine_answers(address).await, "connection {connection}");
        }
    }
}
