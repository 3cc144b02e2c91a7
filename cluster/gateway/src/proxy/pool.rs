//! The endpoints of an upstream, and the connections to them.

use super::{
    body::RequestBody,
    socket::{self, Stream},
};
use crate::{
    certificates::KeyPair,
    config::{Address, Upstream},
    tls,
};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::{
    collections::HashMap,
    io,
    net::IpAddr,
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

pub struct Pool {
    pub endpoints: Vec<Arc<Endpoint>>,
    pub is_http2: bool,
    tls: Option<tls::Client>,
    next: AtomicUsize,
}

pub struct Endpoint {
    pub address: Address,
    pub name: String,
    /// Identifies it in sessions. The same in all replicas of the proxy.
    pub id: String,
    failed_at: Mutex<Option<Instant>>,
    /// The most recently used one is last.
    idle: Mutex<Vec<(http1::SendRequest<RequestBody>, Instant)>>,
    multiplexed: Mutex<Option<http2::SendRequest<RequestBody>>>,
}

/// A connection that takes a request.
pub enum Sender {
    Http1(Lease),
    Http2(http2::SendRequest<RequestBody>),
}

/// An HTTP/1 connection in use. It returns to its endpoint when it is dropped and its exchange is complete.
pub struct Lease {
    sender: Option<http1::SendRequest<RequestBody>>,
    endpoint: Arc<Endpoint>,
}

impl Pool {
    /// `previous` must have the same settings.
    pub fn new(
        upstream: &Upstream,
        identity: Option<&KeyPair>,
        previous: Option<&Pool>,
    ) -> Result<Self, String> {
        let tls = match previous {
            Some(previous) => previous.tls.clone(),
            None => upstream.tls.as_ref().map(|settings| tls::client(settings, identity)).transpose()?,
        };
        let known = previous.iter().flat_map(|previous| &previous.endpoints);
        let known: HashMap<_, _> = known.map(|endpoint| (&endpoint.address, endpoint)).collect();
        let endpoints = upstream.endpoints.iter().map(|address| match known.get(address) {
            Some(endpoint) => Arc::clone(endpoint),
            None => Arc::new(Endpoint::new(address, &upstream.salt)),
        });
        let next = previous.map_or(0, |previous| previous.next.load(Relaxed)).into();
        Ok(Self { endpoints: endpoints.collect(), is_http2: upstream.is_http2, tls, next })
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

    /// Opens a connection, and notes a failure.
    pub async fn open(&self, endpoint: &Endpoint, options: Connect) -> io::Result<Stream> {
        let connect = async {
            let stream = connect(&endpoint.address).await?;
            socket::tune(&stream)?;
            let Some(tls) = self.tls.as_ref().filter(|_| options.with_tls) else {
                return Ok(Box::new(stream) as Stream);
            };
            let connector = if options.is_http2 { &tls.http2 } else { &tls.plain };
            Ok(Box::new(connector.connect(tls.name.clone(), stream).await?))
        };
        let result =
            tokio::time::timeout(options.timeout, connect).await.unwrap_or_else(|late| Err(late.into()));
        *endpoint.failed_at.lock() = result.is_err().then(Instant::now);
        result
    }

    /// Opens a connection for HTTP.
    pub async fn handshake(&self, endpoint: &Arc<Endpoint>, options: Connect) -> io::Result<Sender> {
        let stream = TokioIo::new(self.open(endpoint, options).await?);
        if options.is_http2 {
            let (sender, connection) =
                http2::handshake(TokioExecutor::new(), stream).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            *endpoint.multiplexed.lock() = Some(sender.clone());
            return Ok(Sender::Http2(sender));
        }
        let (sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(Sender::Http1(Lease { sender: Some(sender), endpoint: endpoint.clone() }))
    }

    pub fn close_idle(&self) {
        for endpoint in &self.endpoints {
            endpoint.idle.lock().retain(|(_, since)| since.elapsed() < IDLE_TIME);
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

async fn connect(address: &Address) -> io::Result<TcpStream> {
    match address {
        Address::Socket(address) => TcpStream::connect(address).await,
        Address::External(name) => {
            let addresses: Vec<_> =
                lookup_host(name).await?.filter(|address| is_remote(address.ip())).collect();
            if addresses.is_empty() {
                return Err(io::Error::other(format!("{name} has only loopback or link-local addresses")));
            }
            TcpStream::connect(&addresses[..]).await
        }
    }
}

/// Returns whether users may direct the proxy to this address. The API has the same rule for endpoints.
fn is_remote(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !is_link_local && !address.is_loopback() && !address.is_unspecified()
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
            return self.multiplexed.lock().clone().filter(|sender| !sender.is_closed()).map(Sender::Http2);
        }
        let mut idle = self.idle.lock();
        let (sender, _) = std::iter::from_fn(|| idle.pop())
            .find(|(s, since)| s.is_ready() && since.elapsed() < IDLE_TIME)?;
        Some(Sender::Http1(Lease { sender: Some(sender), endpoint: self.clone() }))
    }

    fn keep(&self, sender: http1::SendRequest<RequestBody>) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_CONNECTIONS {
            idle.push((sender, Instant::now()));
        }
    }
}

impl Lease {
    pub fn sender(&mut self) -> &mut http1::SendRequest<RequestBody> {
        self.sender.as_mut().expect("only drop takes the sender")
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(mut sender) = self.sender.take().filter(|sender| !sender.is_closed()) else { return };
        if sender.is_ready() {
            return self.endpoint.keep(sender);
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let endpoint = self.endpoint.clone();
        runtime.spawn(async move { sender.ready().await.map(|()| endpoint.keep(sender)) });
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn external_servers_must_not_be_local() {
        for local in ["127.0.0.2", "::1", "::ffff:127.0.0.1", "0.0.0.0", "169.254.1.1", "fe80::1"] {
            assert!(!super::is_remote(local.parse().unwrap()), "{local}");
        }
        assert!(super::is_remote("10.96.0.7".parse().unwrap()));
    }
}
