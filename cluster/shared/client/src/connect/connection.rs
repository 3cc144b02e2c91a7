//! Connections to API servers: dialing, TLS and HTTP/2.

use crate::connect::stream::{AbortableStream, Stream};
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use http::uri::Authority;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::Body;
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use std::{
    future::Future,
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

/// Timeout for the TCP handshake with one address. Allows for one lost packet.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for connecting to one server, with name resolution and TLS. It delays nothing while another server
/// answers.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before the next server is dialed, too; it is dialed at once if an attempt fails.
pub(crate) const STAGGER: Duration = Duration::from_millis(150);
/// The same in a large cluster. Its servers are slow while many nodes connect, and each further attempt costs them a handshake.
pub(crate) const SLOW_STAGGER: Duration = Duration::from_secs(1);
/// Stagger of a node's main connection in a large cluster. Its handshake waits behind those of all heartbeats.
pub(crate) const QUEUED_STAGGER: Duration = Duration::from_secs(5);
/// A near server that does not acknowledge data for this long is considered dead (`TCP_USER_TIMEOUT`).
const USER_TIMEOUT: Duration = Duration::from_millis(1500);
pub(crate) const FAST_PINGS: Pings =
    Pings { interval: Duration::from_millis(400), timeout: Duration::from_secs(1) };
pub(crate) const SLOW_PINGS: Pings =
    Pings { interval: Duration::from_secs(10), timeout: Duration::from_secs(10) };
/// The timeouts of data and of pings grow by this multiple of the time that the handshake took, up to a limit.
const HANDSHAKES_PER_TIMEOUT: u32 = 10;
const LONGEST_TIMEOUT: Duration = Duration::from_secs(15);
/// HTTP/2 flow-control windows in bytes: a list of some megabytes must not wait for round trips.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;

/// Alternative route to the servers, for when none can be reached directly.
pub trait Detour: Send + Sync + 'static {
    /// Opens a connection to any API server. The detour need not be trusted: the server authenticates itself by
    /// TLS.
    fn open(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;
}

/// One API server.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub host: String,
    pub port: u16,
    pub name: ServerName<'static>,
    pub authority: Authority,
}

/// Servers and TLS settings for new connections.
#[derive(Clone)]
pub(crate) struct Target {
    /// In order of preference; at least one.
    pub servers: Vec<Arc<Server>>,
    pub tls: TlsConnector,
    /// Name that certificates must be valid for; `None` for the host of the URL.
    pub server_name: Option<ServerName<'static>>,
    pub pings: Option<Pings>,
    /// See [`STAGGER`].
    pub stagger: Duration,
    /// See [`crate::Endpoints::resume_delay`].
    pub resume_delay: Duration,
}

/// Interval of HTTP/2 keepalive pings, and their timeout with a near and fast server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pings {
    interval: Duration,
    timeout: Duration,
}

/// HTTP/2 connection to one server.
pub(crate) struct Connection {
    pub sender: http2::SendRequest<Body>,
    pub server: Arc<Server>,
    pub is_detour: bool,
    /// Since when the server has answered every request with 503.
    pub unavailable_since: Mutex<Option<Instant>>,
    /// Closes the connection and all its streams.
    pub close: CancellationToken,
}

impl Connection {
    pub fn is_open(&self) -> bool {
        !self.sender.is_closed() && !self.close.is_cancelled()
    }
}

/// Dials `servers`, each shortly after the one before. Returns the first success, or the reasons of all failures.
pub(crate) async fn race<T, F>(
    servers: Vec<Arc<Server>>,
    stagger: Duration,
    connect: impl Fn(Arc<Server>) -> F,
) -> Result<T, Vec<String>>
where
    F: Future<Output = Result<T, String>>,
{
    let mut attempts = FuturesUnordered::new();
    let mut reasons = Vec::new();
    let mut waiting = servers.into_iter();
    loop {
        attempts.extend(waiting.next().map(&connect));
        if attempts.is_empty() {
            return Err(reasons);
        }
        tokio::select! {
            Some(attempt) = attempts.next() => match attempt {
                Ok(connected) => return Ok(connected),
                Err(reason) => reasons.push(reason),
            },
            () = tokio::time::sleep(stagger), if waiting.len() > 0 => {}
        }
    }
}

/// Returns `timeout`, extended for a distant server or a slow machine, on which a handshake took `handshake`.
fn scaled(timeout: Duration, handshake: Duration) -> Duration {
    (timeout + handshake * HANDSHAKES_PER_TIMEOUT).min(LONGEST_TIMEOUT)
}

/// Opens a TCP connection to the first address of the server that accepts it.
pub(crate) async fn connect_tcp(server: &Server) -> io::Result<TcpStream> {
    let mut last_error = io::Error::other("the name has no address");
    for address in tokio::net::lookup_host((server.host.as_str(), server.port)).await? {
        let began = Instant::now();
        match tokio::time::timeout(TCP_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(tcp)) => {
                tcp.set_nodelay(true)?;
                let timeout = scaled(USER_TIMEOUT, began.elapsed());
                rustix::net::sockopt::set_tcp_user_timeout(&tcp, timeout.as_millis() as u32)?;
                return Ok(tcp);
            }
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last_error)
}

/// Connects to any server through `detour`.
pub(crate) async fn connect_through(detour: &dyn Detour, target: &Target) -> io::Result<Connection> {
    // The detour may lead to any server: it authenticates with the name that all certificates have.
    let Some(server) = target.servers.first().filter(|_| target.server_name.is_some()) else {
        return Err(io::Error::other("a detour needs a name that all server certificates have"));
    };
    handshake(target, server, detour.open().await?, true).await
}

/// Starts TLS and HTTP/2 on `stream`.
pub(crate) async fn handshake(
    target: &Target,
    server: &Arc<Server>,
    stream: Box<dyn Stream>,
    is_detour: bool,
) -> io::Result<Connection> {
    let name = target.server_name.clone().unwrap_or_else(|| server.name.clone());
    let close = CancellationToken::new();
    let stream = AbortableStream::new(stream, close.clone());
    let began = Instant::now();
    let tls = target.tls.connect(name, stream).await?;
    let (sender, driver) = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(target.pings.map(|pings| pings.interval))
        .keep_alive_timeout(scaled(target.pings.unwrap_or(FAST_PINGS).timeout, began.elapsed()))
        .keep_alive_while_idle(true)
        .handshake(TokioIo::new(tls))
        .await
        .map_err(io::Error::other)?;
    let name = server.authority.to_string();
    // The connection outlives its last request: open watches still read from it. It is closed when
    // another server replaces it; otherwise it ends with its last stream.
    tokio::spawn(async move {
        if let Err(error) = driver.await {
            https::log_failure(&name, &error);
        }
    });
    Ok(Connection { sender, server: server.clone(), is_detour, unavailable_since: Mutex::new(None), close })
}
