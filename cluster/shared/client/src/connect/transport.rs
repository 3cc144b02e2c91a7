//! One HTTP/2 connection to one of several API servers, with failover.
//!
//! Servers are dialed concurrently, each shortly after the one before, so that several dead ones cause no long
//! delay. If none can be reached, a [`Detour`] may lead to one; the direct route is used again as soon as it
//! works.

use crate::connect::connection::{
    CONNECT_TIMEOUT, Connection, Detour, SLOW_STAGGER, Server, Target, connect_tcp, connect_through,
    handshake, race,
};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header, uri::Authority};
use hyper::body::Incoming;
use kube::client::Body;
use parking_lot::Mutex;
use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::{net::TcpStream, sync::watch};
use tower::Service;

/// A server that answers only with 503 for this long is replaced by another.
const UNAVAILABLE_LIMIT: Duration = Duration::from_millis(700);
/// Time for which it is then tried only after all others.
const UNAVAILABLE_PENALTY: Duration = Duration::from_secs(3);
/// Time after which a detour is tried, too, while no server has answered directly. In a large cluster, it is three times as long.
const DETOUR_DELAY: Duration = Duration::from_millis(1000);
/// Interval of attempts to connect directly while a detour is in use.
const DIRECT_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// After a change of the pings, the requests and lists on the old connection have this time to finish.
const DRAIN_TIME: Duration = Duration::from_secs(20);
/// Maximum attempts for a repeatable request, each with a new connection.
const ATTEMPTS: u32 = 3;

/// Error of a request without a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransportError {
    #[error("cannot reach any API server: {0}")]
    Unreachable(String),
    #[error("connection to {server} failed: {}", https::explain(.source))]
    Broken { server: String, source: hyper::Error },
    #[error("invalid request URL: {0}")]
    Uri(#[from] http::Error),
}

/// The one connection that requests use.
enum ConnectionState {
    Closed,
    Open(Arc<Connection>),
    /// A task is connecting. Requests wait for the result.
    Dialing(watch::Receiver<Option<Dialed>>),
}

/// A connection, or the reason why no server can be reached.
type Dialed = Result<Arc<Connection>, String>;

struct Inner {
    target: Mutex<Arc<Target>>,
    authorization: Option<HeaderValue>,
    detour: Option<Arc<dyn Detour>>,
    state: Mutex<ConnectionState>,
    /// Set if the last connection was direct.
    is_direct: AtomicBool,
    /// Server of the last direct connection, which is tried first.
    preferred: Mutex<Option<Authority>>,
    /// Servers that answered 503 or nothing, and until when they are tried last.
    unavailable: Mutex<Vec<(Authority, Instant)>>,
}

/// HTTP service below `kube::Client`.
#[derive(Clone)]
pub(crate) struct Transport(Arc<Inner>);

impl Transport {
    pub fn new(target: Target, authorization: Option<HeaderValue>, detour: Option<Arc<dyn Detour>>) -> Self {
        Self(Arc::new(Inner {
            target: Mutex::new(Arc::new(target)),
            authorization,
            detour,
            state: Mutex::new(ConnectionState::Closed),
            is_direct: AtomicBool::new(false),
            preferred: Mutex::new(None),
            unavailable: Mutex::default(),
        }))
    }

    /// Sets the servers and credentials for new connections. The current connection gets no new requests if its
    /// server is no longer in the list, or if credentials or pings have changed.
    pub fn update_target(&self, target: Target, has_new_credentials: bool) {
        let servers = target.servers.clone();
        let has_new_pings = self.0.target.lock().pings != target.pings;
        *self.0.target.lock() = Arc::new(target);
        let is_known = |connection: &Connection| {
            connection.is_detour
                || servers.iter().any(|server| server.authority == connection.server.authority)
        };
        let mut state = self.0.state.lock();
        let ConnectionState::Open(connection) = &*state else { return };
        if has_new_pings {
            self.close_later(connection);
        }
        if has_new_pings || has_new_credentials || !is_known(connection) {
            *state = ConnectionState::Closed;
        }
    }

    /// Closes a replaced connection, which its watches would keep open for minutes.
    fn close_later(&self, connection: &Connection) {
        let inner = Arc::downgrade(&self.0);
        let close = connection.close.clone();
        let drained = tokio::time::sleep(DRAIN_TIME);
        tokio::spawn(async move {
            drained.await;
            let Some(inner) = inner.upgrade() else { return };
            // Watches resume without a delay on a connection that is open.
            if inner.connection().await.is_ok() {
                close.cancel();
            }
        });
    }

    /// Returns the time for which a watch waits before it resumes. It is zero while a connection is open.
    pub fn resume_delay(&self) -> Duration {
        match self.0.open_connection().is_some_and(|connection| connection.is_open()) {
            true => Duration::ZERO,
            false => self.0.target.lock().resume_delay,
        }
    }

    /// Opens a connection if there is none.
    pub async fn connect(&self) -> Dialed {
        self.0.connection().await
    }

    pub fn is_direct(&self) -> bool {
        self.0.is_direct.load(Ordering::Relaxed)
    }

    /// Returns the server of the current connection, if that is direct.
    pub fn server(&self) -> Option<Authority> {
        let connection = self.0.open_connection().filter(|connection| !connection.is_detour)?;
        Some(connection.server.authority.clone())
    }

    /// Closes the current connection. The next one goes to another server if there is one.
    pub fn leave(&self) {
        if let Some(connection) = self.0.open_connection() {
            self.0.leave(&connection);
        }
    }

    /// Opens a TCP connection to the server in use, or else to the first that answers.
    pub async fn tcp(&self) -> io::Result<TcpStream> {
        let target = self.0.target.lock().clone();
        let servers = self.0.in_order(&target).concat();
        let connect = |server: Arc<Server>| async move {
            let tcp = tokio::time::timeout(CONNECT_TIMEOUT, connect_tcp(&server)).await;
            tcp.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| error.to_string())
        };
        race(servers, target.stagger.min(SLOW_STAGGER), connect)
            .await
            .map_err(|reasons| io::Error::other(reasons.join("; ")))
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Incoming>;
    type Error = TransportError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.0.clone().send(request))
    }
}

impl Inner {
    async fn send(self: Arc<Self>, mut request: Request<Body>) -> Result<Response<Incoming>, TransportError> {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let mut attempt = 1;
        loop {
            let connection = self.connection().await.map_err(TransportError::Unreachable)?;
            let again = if is_read { clone_request(&request) } else { None };
            self.complete_request(&mut request, &connection.server)?;
            match connection.sender.clone().try_send_request(request).await {
                Ok(response) => {
                    self.track_unavailability(&connection, response.status());
                    return Ok(response);
                }
                Err(mut error) => {
                    self.discard(&connection);
                    // hyper returned the request: not a byte of it was sent.
                    let unsent = error.take_message();
                    match unsent.or(again) {
                        Some(next) if attempt < ATTEMPTS => request = next,
                        _ => {
                            let server = connection.server.authority.to_string();
                            let source = error.into_error();
                            return Err(TransportError::Broken { server, source });
                        }
                    }
                    attempt += 1;
                }
            }
        }
    }

    /// Addresses the request to `server` and adds the bearer token.
    fn complete_request(&self, request: &mut Request<Body>, server: &Server) -> Result<(), TransportError> {
        let path = request.uri().path_and_query().map_or("/", |p| p.as_str()).to_owned();
        *request.uri_mut() = Uri::builder()
            .scheme("https")
            .authority(server.authority.clone())
            .path_and_query(path)
            .build()?;
        if let Some(value) = &self.authorization {
            request.headers_mut().insert(header::AUTHORIZATION, value.clone());
        }
        Ok(())
    }

    /// Returns the current connection, or a new one.
    async fn connection(self: &Arc<Self>) -> Dialed {
        let mut dialing = {
            let mut state = self.state.lock();
            match &*state {
                ConnectionState::Open(connection) if connection.is_open() => return Ok(connection.clone()),
                ConnectionState::Dialing(dialing) => dialing.clone(),
                ConnectionState::Open(_) | ConnectionState::Closed => {
                    let dialing = self.clone().start_dialing();
                    *state = ConnectionState::Dialing(dialing.clone());
                    dialing
                }
            }
        };
        let dialed = dialing.wait_for(Option::is_some).await.map(|dialed| dialed.clone());
        dialed.ok().flatten().unwrap_or_else(|| Err("connecting was cancelled".to_owned()))
    }

    /// Connects in a separate task: a request whose caller stops polling or is cancelled must not block the
    /// others.
    fn start_dialing(self: Arc<Self>) -> watch::Receiver<Option<Dialed>> {
        let (sender, receiver) = watch::channel(None);
        tokio::spawn(async move {
            let dialed = loop {
                let target = self.target.lock().clone();
                let dialed = self.dial(&target).await.map(Arc::new);
                if self.finish_dialing(&target, &dialed) {
                    break dialed;
                }
            };
            if let Some(connection) = dialed.as_ref().ok().filter(|connection| connection.is_detour) {
                tracing::warn!("cannot reach any API server directly, connecting through another node");
                tokio::spawn(restore_direct_connection(Arc::downgrade(&self), connection.clone()));
            }
            sender.send_replace(Some(dialed));
        });
        receiver
    }

    /// Ends dialing, unless servers or credentials have changed meanwhile.
    fn finish_dialing(&self, target: &Arc<Target>, dialed: &Dialed) -> bool {
        let mut state = self.state.lock();
        if !Arc::ptr_eq(target, &self.target.lock()) {
            return false;
        }
        *state = match dialed {
            Ok(connection) => {
                self.is_direct.store(!connection.is_detour, Ordering::Relaxed);
                ConnectionState::Open(connection.clone())
            }
            Err(_) => ConnectionState::Closed,
        };
        true
    }

    /// Drops a failed connection. The next request makes a new one, first to the same server (which may only have
    /// closed an idle connection) and, if it is unavailable, at once to the next.
    fn discard(&self, connection: &Arc<Connection>) {
        self.replace(connection, ConnectionState::Closed);
    }

    /// Replaces `connection`; returns whether it was still in use.
    fn replace(&self, connection: &Arc<Connection>, next: ConnectionState) -> bool {
        let mut state = self.state.lock();
        let is_used = matches!(&*state, ConnectionState::Open(used) if Arc::ptr_eq(used, connection));
        if is_used {
            *state = next;
        }
        is_used
    }

    /// Closes the connection to a server that has answered only 503 for a while, as one without a quorum does.
    fn track_unavailability(&self, connection: &Arc<Connection>, status: StatusCode) {
        let mut since = connection.unavailable_since.lock();
        if status != StatusCode::SERVICE_UNAVAILABLE {
            *since = None;
            return;
        }
        let began = *since.get_or_insert_with(Instant::now);
        let has_other = self.target.lock().servers.len() > 1 || self.detour.is_some();
        if began.elapsed() >= UNAVAILABLE_LIMIT && has_other && !connection.close.is_cancelled() {
            tracing::info!(server = %connection.server.authority, "server unavailable, switching to another");
            self.leave(connection);
        }
    }

    fn open_connection(&self) -> Option<Arc<Connection>> {
        match &*self.state.lock() {
            ConnectionState::Open(connection) => Some(connection.clone()),
            ConnectionState::Closed | ConnectionState::Dialing(_) => None,
        }
    }

    /// Closes a connection, and tries its server last for a while.
    fn leave(&self, connection: &Connection) {
        if !connection.is_detour {
            let until = Instant::now() + UNAVAILABLE_PENALTY;
            let mut unavailable = self.unavailable.lock();
            unavailable.retain(|(server, _)| *server != connection.server.authority);
            unavailable.push((connection.server.authority.clone(), until));
        }
        connection.close.cancel();
    }

    /// Returns the servers to try, the last one used first, and those to try only if all others fail.
    fn in_order(&self, target: &Target) -> [Vec<Arc<Server>>; 2] {
        let (mut unavailable, now) = (self.unavailable.lock(), Instant::now());
        unavailable.retain(|(_, until)| now < *until);
        let mut servers = target.servers.clone();
        if let Some(preferred) = &*self.preferred.lock() {
            servers.sort_by_key(|server| server.authority != *preferred);
        }
        let is_unavailable =
            |server: &Arc<Server>| unavailable.iter().any(|(other, _)| *other == server.authority);
        let (last_resort, available) = servers.into_iter().partition(is_unavailable);
        [available, last_resort]
    }

    async fn dial(&self, target: &Target) -> Result<Connection, String> {
        let [available, last_resort] = self.in_order(target);
        let mut direct = std::pin::pin!(self.connect_directly(target, available));
        let early =
            tokio::time::timeout(DETOUR_DELAY.max(target.stagger.min(SLOW_STAGGER) * 3), &mut direct).await;
        let direct = match early {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(reasons)) => std::future::ready(Err(reasons)).left_future(),
            Err(_) => direct.right_future(),
        };
        let mut attempts: FuturesUnordered<_> =
            [direct.left_future(), self.connect_indirectly(target).right_future()].into_iter().collect();
        let mut reasons = Vec::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(connection) => return Ok(connection),
                Err(more) => reasons.extend(more),
            }
        }
        match self.connect_directly(target, last_resort).await {
            Ok(connection) => return Ok(connection),
            Err(more) => reasons.extend(more),
        }
        Err(reasons.join("; "))
    }

    /// Connects through the detour, if there is one.
    async fn connect_indirectly(&self, target: &Target) -> Result<Connection, Vec<String>> {
        let Some(detour) = &self.detour else { return Err(Vec::new()) };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect_through(&**detour, target)).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        connected.map_err(|error| vec![format!("through other nodes: {}", https::explain(&error))])
    }

    /// Returns whether the server of this connection is ready. One without a quorum can be reached but cannot
    /// serve.
    async fn is_ready(&self, connection: &Connection) -> bool {
        let mut request = Request::new(Body::from(Bytes::new()));
        *request.uri_mut() = Uri::from_static("/readyz");
        if self.complete_request(&mut request, &connection.server).is_err() {
            return false;
        }
        let answer =
            tokio::time::timeout(CONNECT_TIMEOUT, connection.sender.clone().send_request(request)).await;
        matches!(answer, Ok(Ok(response)) if response.status().is_success())
    }

    /// Connects to the first of these servers that answers.
    async fn connect_directly(
        &self,
        target: &Target,
        servers: Vec<Arc<Server>>,
    ) -> Result<Connection, Vec<String>> {
        let connect = |server: Arc<Server>| async move {
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, async {
                let tcp = connect_tcp(&server).await?;
                handshake(target, &server, Box::new(tcp), false).await
            });
            match connected.await {
                Ok(Ok(connection)) => Ok(connection),
                Ok(Err(error)) => Err(format!("{}: {}", server.authority, https::explain(&error))),
                Err(_) => Err(format!("{}: timeout", server.authority)),
            }
        };
        let connection = race(servers, target.stagger, connect).await?;
        *self.preferred.lock() = Some(connection.server.authority.clone());
        Ok(connection)
    }
}

/// Replaces a detour with a direct connection as soon as there is one. Watches are closed, and resume over the new
/// connection.
async fn restore_direct_connection(inner: Weak<Inner>, detour: Arc<Connection>) {
    loop {
        tokio::time::sleep(DIRECT_RETRY_INTERVAL).await;
        let Some(inner) = inner.upgrade().filter(|_| detour.is_open()) else { return };
        let target = inner.target.lock().clone();
        let [available, _] = inner.in_order(&target);
        let Ok(direct) = inner.connect_directly(&target, available).await else { continue };
        if !inner.is_ready(&direct).await {
            continue;
        }
        if inner.replace(&detour, ConnectionState::Open(Arc::new(direct))) {
            inner.is_direct.store(true, Ordering::Relaxed);
            tracing::info!("direct connection to an API server restored");
        }
        detour.close.cancel();
        return;
    }
}

/// Copies a request without a body, so that it can be retried.
fn clone_request(request: &Request<Body>) -> Option<Request<Body>> {
    let mut copy = Request::new(Body::from(Bytes::new()));
    request.body().try_clone()?;
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    Some(copy)
}
