//! Accepts TCP connections and serves TLS and HTTP, with one task per connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use futures::stream::{FuturesUnordered, StreamExt};
use http::{Method, StatusCode, Version};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use super::handle::{RequestStages, boxed, handle};
use super::handshake::{Handshakes, Opened, is_abandoned};
use super::write_batch::batch_writes;
use super::{tls_files, watch_batch};
use crate::config::Config;
use crate::reply;
use crate::request::{Peer, RequestBody};
use pki::ClientTrust;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const PING_INTERVAL: Duration = Duration::from_secs(20);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent requests of one HTTP/2 connection. client-go opens one watch per informer on it.
const MAX_CONCURRENT_STREAMS: u32 = 1000;
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// A streamed response is encoded this far ahead of its client. Thousands of starting agents list all Nodes at once.
const STREAM_SEND_BUFFER: usize = 128 << 10;
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// The default limit of Linux. All nodes of a failed server connect at once for their heartbeats.
const LISTEN_BACKLOG: u32 = 4096;
/// Pause after a failed accept(2), for example when the process has no free file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time for which a stopping server keeps a new connection open. Its first request is on the way, and clients do not repeat
/// that one.
const FIRST_REQUEST_TIME: Duration = Duration::from_millis(250);

/// State that all connections share.
pub(super) struct HttpsServer {
    pub cfg: Arc<Config>,
    pub stages: Arc<RequestStages>,
    pub handshakes: Handshakes,
    /// Closes the listener and all connections.
    pub stop: CancellationToken,
}

/// Opens the listener.
pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => tokio::net::TcpSocket::new_v4()?,
        SocketAddr::V6(_) => tokio::net::TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

pub(super) async fn accept_loop(
    server: Arc<HttpsServer>,
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    trust: ClientTrust,
    tasks: TaskTracker,
) {
    let cfg = &server.cfg;
    let reserved = tls_files::reserved_names(cfg);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = server.stop.cancelled() => return,
        };
        match accepted {
            Ok((stream, _)) if is_abandoned(&stream) => {}
            Ok((stream, address)) => {
                let trust = trust.snapshot();
                let local = stream.local_addr().unwrap_or(cfg.listen).ip();
                let tls = cfg.pki.with_external_certificate(&tls, local, reserved.clone());
                let opening = open_connection(server.clone(), tls, trust, (stream, address), tasks.clone());
                tasks.spawn(base::panics::catch_future(Box::pin(opening)));
                // Handshakes are expensive. A flood of them waits in the backlog, and not before Raft and open connections.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Executor of HTTP/2 streams. A panic while a response is sent ends only that stream.
#[derive(Clone)]
struct StreamExecutor;

impl<F> Executor<F> for StreamExecutor
where
    F: Future<Output: Send> + Send + 'static,
{
    fn execute(&self, stream: F) {
        tokio::spawn(base::panics::catch_future(stream));
    }
}

/// Completes the handshake, and starts the task of the connection on the runtime for its client.
async fn open_connection(
    server: Arc<HttpsServer>,
    tls: Arc<rustls::ServerConfig>,
    trust: ClientTrust,
    (stream, address): (TcpStream, SocketAddr),
    tasks: TaskTracker,
) {
    // At the highest level, so that warnings name the peer with any log level. It is entered only while a handler runs,
    // and costs the frames of the connection and the events of a watch nothing.
    let span = tracing::error_span!("connection", peer = %address);
    if let Err(error) = set_socket_options(&stream) {
        tracing::debug!(parent: &span, %error, "cannot set socket options");
    }
    let opening = server.handshakes.complete(&server.cfg, tls, trust, (stream, address));
    let Opened { stream, peer, runtime } = match tokio::time::timeout(HANDSHAKE_TIMEOUT, opening).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return https::log_failure(&address, &error),
        Err(_) => return tracing::debug!(parent: &span, "TLS handshake timed out"),
    };
    // Boxed, because the future around it would hold two copies.
    let serving = Box::pin(serve_connection(server, stream, Arc::new(peer), span));
    tasks.spawn_on(base::panics::catch_future(serving), &runtime);
}

async fn serve_connection(
    server: Arc<HttpsServer>,
    stream: TlsStream<tunnel::ReadAhead<TcpStream>>,
    peer: Arc<Peer>,
    span: tracing::Span,
) {
    let shared = server.clone();
    let client = peer.clone();
    let request_span = span.clone();
    let service = service_fn(move |request: http::Request<Incoming>| {
        let stages = shared.stages.clone();
        let peer = client.clone();
        let span = request_span.clone();
        let (mut parts, body) = request.into_parts();
        let upgrade = parts.extensions.remove::<hyper::upgrade::OnUpgrade>();
        let is_head = parts.method == Method::HEAD;
        // Boxed with the request, because the task of an HTTP/2 stream keeps the memory of its future as long as a watch lasts.
        let body = RequestBody::new(body);
        let handling = (!has_oversized_head(&parts)).then(|| match watch_batch::is_batch(&parts, &peer) {
            true => Either::Left(boxed(|| {
                watch_batch::serve(stages, handshakes_are_idle(shared.clone()), body, peer)
            })),
            false => Either::Right(boxed(|| handle(stages, parts, body, peer, upgrade))),
        });
        async move {
            let reply = match handling {
                Some(handling) => handling.instrument(span).await,
                None => {
                    reply::text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the headers exceed 64 KiB\n")
                }
            };
            Ok::<_, std::convert::Infallible>(if is_head { reply::without_body(reply) } else { reply })
        }
    });
    let builder = http_builder(server.cfg.header_timeout);
    let (stream, flusher) = batch_writes(stream);
    let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(serving);
    let first_request_due = tokio::time::Instant::now() + FIRST_REQUEST_TIME;
    let stopping = async {
        server.stop.cancelled().await;
        tokio::time::sleep_until(first_request_due).await;
    };
    let ended = tokio::select! {
        ended = flusher.drive(serving.as_mut()) => ended,
        () = poll_when_woken(stopping) => {
            serving.as_mut().graceful_shutdown();
            flusher.drive(serving).await
        }
        () = poll_when_woken(peer.distrusted()) => {
            tracing::info!(parent: &span, "closing a connection: the client's certificate has expired, or its CA is no longer trusted");
            serving.as_mut().graceful_shutdown();
            // Requests in flight are answered. Watches have to reconnect with a valid certificate.
            tokio::time::timeout(server.cfg.shutdown_grace, flusher.drive(serving)).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(parent: &span, %error, "connection closed with an error");
    }
}

async fn handshakes_are_idle(server: Arc<HttpsServer>) {
    server.stop.run_until_cancelled(server.handshakes.wait_until_idle()).await;
}

/// Completes the limit for HTTP/1. Hyper checks the size of its buffer only while a head is incomplete, so one read can exceed it.
fn has_oversized_head(head: &http::request::Parts) -> bool {
    let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let fields = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    head.version != Version::HTTP_2 && target + fields.sum::<usize>() > MAX_HEADER_BYTES as usize
}

/// Waits for a rare event. Its future is polled only when it was woken itself, not with each request of the connection.
async fn poll_when_woken(event: impl Future<Output = ()>) {
    FuturesUnordered::from_iter([event]).next().await;
}

fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(15))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(5))?;
    Ok(())
}

fn http_builder(header_timeout: Duration) -> Builder<StreamExecutor> {
    let mut builder = Builder::new(StreamExecutor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        .max_buf_size(MAX_HEADER_BYTES as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(STREAM_SEND_BUFFER)
        .max_header_list_size(MAX_HEADER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}
