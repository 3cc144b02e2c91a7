//! Requests to the agents of other nodes.
//!
//! They use mutual TLS with the node certificates; `server::relay` is the other side. The relayed data is itself TLS between
//! this node and an API server, so that the neighbour can neither read nor change it. Likewise, a server passes on the TLS
//! to an agent that accepts no direct connection.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use client::{Endpoints, Stream};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::record::Report;
use super::servers::server_ip;

/// Time limit for connecting to a neighbour, and for the response of a near one.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The limit for the response grows by this multiple of the time that connecting took.
const ROUND_TRIPS: u32 = 3;
/// Time limit of a request for a promise.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit for a direct connection with its handshake, if there is another route.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REPORT_BYTES: usize = 4096;

/// Requests to the agent at an address. Each ends within seconds.
#[async_trait]
pub trait NeighbourTransport: Send + Sync {
    /// Returns the agent's connectivity to the API servers.
    async fn report(&self, address: SocketAddr) -> io::Result<Report>;

    /// Asks the agent for a promise to this node.
    async fn promise(&self, address: SocketAddr) -> io::Result<()>;

    /// Returns the addresses of the API servers' machines.
    fn server_ips(&self) -> Vec<IpAddr>;

    /// Opens a connection to an API server through the agent.
    async fn relay(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>>;
}

/// Transport over the network.
pub(super) struct MutualTls {
    /// The cluster's CAs and this node's client certificate.
    pub credentials: watch::Receiver<Endpoints>,
}

#[async_trait]
impl NeighbourTransport for MutualTls {
    async fn report(&self, address: SocketAddr) -> io::Result<Report> {
        let began = Instant::now();
        let tcp = timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await??;
        timeout(RESPONSE_TIMEOUT + began.elapsed() * ROUND_TRIPS, self.read_report(tcp)).await?
    }

    async fn promise(&self, address: SocketAddr) -> io::Result<()> {
        let request =
            async { self.send(TcpStream::connect(address).await?, Request::post("/promise")).await };
        match timeout(PROMISE_TIMEOUT, request).await??.status() {
            StatusCode::NO_CONTENT => Ok(()),
            other => Err(io::Error::other(format!("response {other}"))),
        }
    }

    fn server_ips(&self) -> Vec<IpAddr> {
        self.credentials.borrow().urls.iter().filter_map(|url| server_ip(url)).collect()
    }

    async fn relay(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let tcp = timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await??;
        tcp.set_nodelay(true)?;
        let stream = self.secure(tcp, address).await?;
        Ok(Box::new(tunnel::upgrade::open(stream, &address.to_string(), "/relay").await?))
    }
}

impl MutualTls {
    async fn read_report(&self, tcp: TcpStream) -> io::Result<Report> {
        let response = self.send(tcp, Request::get("/contact")).await?;
        if response.status() != StatusCode::OK {
            return Err(io::Error::other(format!("response {}", response.status())));
        }
        let body =
            Limited::new(response.into_body(), MAX_REPORT_BYTES).collect().await.map_err(io::Error::other)?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }

    /// Sends a request over a new connection.
    async fn send(&self, tcp: TcpStream, request: http::request::Builder) -> io::Result<Response<Incoming>> {
        let address = tcp.peer_addr()?;
        tcp.set_nodelay(true)?;
        let response =
            tunnel::upgrade::send(self.secure(tcp, address).await?, &address.to_string(), request).await;
        response.inspect_err(|error| https::log_failure(&address, error))
    }

    async fn secure<S: Stream>(&self, stream: S, address: SocketAddr) -> io::Result<TlsStream<S>> {
        let mut tls = client::tls_config(&self.credentials.borrow()).map_err(io::Error::other)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let name = ServerName::IpAddress(address.ip().into());
        let stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await;
        stream.inspect_err(|error| https::log_failure(&address, error))
    }

    /// Connects to the agent of a node: directly, or else through a server and the node's tunnel.
    pub async fn connect(&self, node: &str, address: SocketAddr) -> io::Result<TlsStream<Box<dyn Stream>>> {
        let direct = async {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            self.secure_with_name(Box::new(tcp), node, address).await
        };
        let through_server = async {
            let endpoints = self.credentials.borrow().clone();
            let mut last_error = io::Error::other("no server is known");
            for url in &endpoints.urls {
                match super::tunnels::open(&endpoints, url, &format!("{}/{node}", tunnel::PATH)).await {
                    Ok((stream, _)) => return self.secure_with_name(Box::new(stream), node, address).await,
                    Err(error) => last_error = error,
                }
            }
            Err(last_error)
        };
        let direct = async { timeout(DIRECT_TIMEOUT, direct).await? };
        tunnel::with_fallback(direct, RESPONSE_TIMEOUT, through_server).await.map_err(|(direct, indirect)| {
            io::Error::new(direct.kind(), format!("{direct}; through a server: {indirect}"))
        })
    }

    /// Also verifies the node's name, because a node at another site can have the same address.
    async fn secure_with_name(
        &self,
        stream: Box<dyn Stream>,
        node: &str,
        address: SocketAddr,
    ) -> io::Result<TlsStream<Box<dyn Stream>>> {
        let stream = self.secure(stream, address).await?;
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let leaf = leaf.and_then(|der| X509Certificate::from_der(der).ok());
        let name =
            leaf.as_ref().and_then(|(_, leaf)| leaf.subject().iter_common_name().next()?.as_str().ok());
        if name.and_then(|name| name.strip_prefix("system:node:")) != Some(node) {
            return Err(io::Error::other(format!(
                "{address} has the certificate of {:?}",
                name.unwrap_or_default()
            )));
        }
        Ok(stream)
    }
}
