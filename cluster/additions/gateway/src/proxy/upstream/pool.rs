//! The endpoints of an upstream, and the connections to them.

use super::backend_http1::Connection;
use crate::proxy::{
    body::RequestBody,
    socket::{self, Stream},
};
use crate::{
    certificates::KeyPair,
    config::{Address, Upstream, is_outside},
    tls,
};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use ipnet::IpNet;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::{
    collections::HashMap,
    future::poll_fn,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    net::SocketAddr,
    ops::{Deref, DerefMut},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::net::{TcpStream, lookup_host};

/// Default time limit for a connection, including its TLS handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle HTTP/1 connections are used for this long: many servers close them after 5 s, and a request would be lost.
const IDLE_TIME: Duration = Duration::from_secs(4);
const IDLE_CONNECTIONS: usize = 1024;
/// An endpoint that could not be reached is avoided for this long.
const AVOIDANCE: Duration = Duration::from_secs(10);
/// Flow control of HTTP/2. The window of a connection holds those of all its streams, so that clients that do not read
/// cannot stall the others.
const STREAM_WINDOW: u32 = 512 << 10;
const STREAMS: usize = 2000;
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * (STREAMS as u32 + 1);

pub struct Pool {
    pub endpoints: Vec<Arc<Endpoint>>,
    pub is_http2: bool,
    tls: Option<tls::Client>,
    /// See [`Upstream::external`].
    external: Option<Vec<IpNet>>,
    next: AtomicUsize,
}

pub struct Endpoint {
    pub address: Address,
    pub name: String,
    /// Identifies it in sessions. The same in all replicas of the proxy.
    pub id: String,
    failed_at: Mutex<Option<Instant>>,
    /// The most recently used one is last.
    idle: Mutex<Vec<(Box<Connection>, Instant)>>,
    multiplexed: Mutex<Vec<Arc<Multiplexed>>>,
}

/// An HTTP/2 connection. Its endpoint has one reference to it, and each stream another.
pub struct Multiplexed {
    pub sender: http2::SendRequest<RequestBody>,
    connection: Arc<Mutex<http2::Connection<TokioIo<Stream>, RequestBody, TokioExecutor>>>,
}

/// A connection that takes a request.
pub enum Sender {
    Http1(Lease),
    Http2(Arc<Multiplexed>),
}

/// An HTTP/1 connection in use. It returns to its endpoint when it is dropped and its exchange is complete.
pub struct Lease {
    connection: Option<Box<Connection>>,
    endpoint: Arc<Endpoint>,
}

impl Pool {
    pub fn new(upstream: &Upstream, identity: Option<&KeyPair>) -> Result<Self, String> {
        let tls = upstream.tls.as_ref().map(|settings| tls::client(settings, identity)).transpose()?;
        let endpoints =
            upstream.endpoints.iter().map(|address| Endpoint::new(address, &upstream.salt).into());
        let is_http2 = upstream.is_http2;
        let external = upstream.external.clone();
        Ok(Self { endpoints: endpoints.collect(), is_http2, tls, external, next: 0.into() })
    }

    /// Returns a pool with the same settings. Endpoints that stay keep their connections.
    pub fn with_endpoints(&self, addresses: &[Address], salt: &str) -> Self {
        let known: HashMap<_, _> =
            self.endpoints.iter().map(|endpoint| (&endpoint.address, endpoint)).collect();
        let endpoints = addresses.iter().map(|address| match known.get(address) {
            Some(endpoint) => Arc::clone(endpoint),
            None => Arc::new(Endpoint::new(address, salt)),
        });
        let tls = self.tls.clone();
        let external = self.external.clone();
        let next = self.next.load(Relaxed).into();
        Self { endpoints: endpoints.collect(), tls, external, next, ..*self }
    }

    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Chooses endpoints in turn, if possible without those that could not be reached.
    pub fn choose(&self) -> Option<&Arc<Endpoint>> {
        let next = || self.endpoints.get(self.next.fetch_add(1, Relaxed).checked_rem(self.endpoints.len())?);
        if self.endpoints.len() <= 1 {
            return self.endpoints.first();
        }
        self.endpoints.iter().filter_map(|_| next()).find(|endpoint| !endpoint.is_avoided()).or_else(next)
    }

    /// Like [`Self::choose`], but after an attempt with this endpoint has failed.
    pub fn choose_after(&self, failed: Option<&Arc<Endpoint>>) -> Option<&Arc<Endpoint>> {
        let Some(index) =
            failed.and_then(|failed| self.endpoints.iter().position(|e| Arc::ptr_eq(e, failed)))
        else {
            return self.choose();
        };
        let mut others = self.endpoints[index + 1..].iter().chain(&self.endpoints[..=index]);
        others.clone().find(|endpoint| !endpoint.is_avoided()).or(others.next())
    }

    /// Chooses by rendezvous hashing: a key moves only if its endpoint leaves, or to a new one.
    pub fn choose_by_key(&self, key: &str) -> Option<&Arc<Endpoint>> {
        let mut of_key = DefaultHasher::new();
        key.hash(&mut of_key);
        self.endpoints.iter().max_by_key(|endpoint| {
            let mut hasher = of_key.clone();
            endpoint.id.hash(&mut hasher);
            (!endpoint.is_avoided(), hasher.finish())
        })
    }

    /// Opens a connection, and notes a failure.
    pub async fn open(&self, endpoint: &Endpoint, options: Connect) -> io::Result<Stream> {
        let connect = async {
            let stream = connect(&endpoint.address, self.external.as_deref()).await?;
            socket::tune(&stream)?;
            let Some(tls) = self.tls.as_ref().filter(|_| options.with_tls) else {
                return Ok(Box::new(stream) as Stream);
            };
            let connector = if options.is_http2 { &tls.http2 } else { &tls.plain };
            Ok(Box::new(connector.connect(tls.name.clone(), stream).await?))
        };
        let result: io::Result<Stream> =
            tokio::time::timeout(options.timeout, connect).await.unwrap_or_else(|late| Err(late.into()));
        let failed_before =
            std::mem::replace(&mut *endpoint.failed_at.lock(), result.is_err().then(Instant::now));
        // Errors of TLS have this kind. Only the first of a series is logged.
        if let Err(error) = &result
            && error.kind() == io::ErrorKind::InvalidData
            && failed_before.is_none()
        {
            let reason = https::explain(error);
            tracing::warn!(endpoint = ?endpoint.address, reason, "TLS connection to a backend failed");
        }
        result
    }

    /// Opens a connection for HTTP.
    pub async fn handshake(&self, endpoint: &Arc<Endpoint>, options: Connect) -> io::Result<Sender> {
        let stream = self.open(endpoint, options).await?;
        if options.is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(CONNECTION_WINDOW);
            // Until the server has stated its limit.
            let handshake = builder.initial_max_send_streams(1).handshake(TokioIo::new(stream));
            let (sender, connection) = handshake.await.map_err(io::Error::other)?;
            let multiplexed = Arc::new(Multiplexed { sender, connection: Mutex::new(connection).into() });
            let connection = multiplexed.connection.clone();
            tokio::spawn(poll_fn(move |cx| Pin::new(&mut *connection.lock()).poll(cx)));
            endpoint.multiplexed.lock().push(multiplexed.clone());
            return Ok(Sender::Http2(multiplexed));
        }
        Ok(Sender::Http1(Lease { connection: Some(Connection::new(stream)), endpoint: endpoint.clone() }))
    }

    pub fn close_idle(&self) {
        for endpoint in &self.endpoints {
            endpoint.idle.lock().retain(|(_, since)| since.elapsed() < IDLE_TIME);
            let mut is_first = true;
            endpoint
                .multiplexed
                .lock()
                .retain(|open| std::mem::take(&mut is_first) || Arc::strong_count(open) > 1);
        }
    }
}

#[derive(Clone, Copy)]
pub struct Connect {
    pub timeout: Duration,
    pub is_http2: bool,
    /// False for streams that are encrypted already.
    pub with_tls: bool,
}

/// `external` has the networks that an address of a user's choice must not be in.
async fn connect(address: &Address, external: Option<&[IpNet]>) -> io::Result<TcpStream> {
    let mut addresses: Vec<SocketAddr> = match address {
        Address::Socket(address) if external.is_none() => return TcpStream::connect(address).await,
        Address::Socket(address) => vec![*address],
        Address::External(name) => lookup_host(name).await?.collect(),
    };
    addresses.retain(|address| is_outside(address.ip(), external.unwrap_or_default()));
    if addresses.is_empty() {
        return Err(io::Error::other("the name has only addresses that are local, or inside the cluster"));
    }
    TcpStream::connect(&addresses[..]).await
}

impl Endpoint {
    fn new(address: &Address, salt: &str) -> Self {
        let name = match address {
            Address::Socket(address) => address.to_string(),
            Address::External(name) => name.clone(),
        };
        Self {
            address: address.clone(),
            id: hex::encode(&Sha256::digest(format!("{salt}{name}"))[..8]),
            name,
            failed_at: Mutex::default(),
            idle: Mutex::default(),
            multiplexed: Mutex::default(),
        }
    }

    pub fn is_avoided(&self) -> bool {
        self.failed_at.lock().is_some_and(|time| time.elapsed() < AVOIDANCE)
    }

    /// Returns an open connection.
    pub fn reuse(self: &Arc<Self>, is_http2: bool) -> Option<Sender> {
        if is_http2 {
            let mut all = self.multiplexed.lock();
            all.retain(|open| !open.sender.is_closed());
            let limit = |open: &Multiplexed| open.connection.lock().current_max_send_streams().min(STREAMS);
            return all
                .iter()
                .find(|open| Arc::strong_count(open) <= limit(open))
                .cloned()
                .map(Sender::Http2);
        }
        loop {
            let (mut connection, since) = self.idle.lock().pop()?;
            if since.elapsed() < IDLE_TIME && connection.is_silent() {
                return Some(Sender::Http1(Lease { connection: Some(connection), endpoint: self.clone() }));
            }
        }
    }
}

impl Lease {
    /// Takes the connection after a change of the protocol.
    pub fn into_stream(mut self) -> Option<Stream> {
        self.connection.take()?.into_stream()
    }
}

impl Deref for Lease {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("the connection is taken only at the end")
    }
}

impl DerefMut for Lease {
    fn deref_mut(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("the connection is taken only at the end")
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take_if(|connection| connection.finish()) else { return };
        let mut idle = self.endpoint.idle.lock();
        if idle.len() < IDLE_CONNECTIONS {
            idle.push((connection, Instant::now()));
        }
    }
}
