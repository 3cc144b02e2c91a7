//! Requests to the agents of other nodes.
//!
//! They use mutual TLS with the node certificates; `server::relay` is the other side. The relayed data is itself TLS between
//! this node and an API server, so that the neighbour can neither read nor change it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use client::{Endpoints, Stream};
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::record::Report;

/// Time limit for connecting to a neighbour, and for the response of a near one.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The limit for the response grows by this multiple of the time that connecting took.
const ROUND_TRIPS: u32 = 3;
/// Time limit of a request for a promise.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(4);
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
        let ip = |url: &String| url::Url::parse(url).ok()?.host_str()?.trim_matches(['[', ']']).parse().ok();
        self.credentials.borrow().urls.iter().filter_map(ip).collect()
    }

    async fn relay(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let request = Request::get("/relay").header(CONNECTION, "Upgrade").header(UPGRADE, "tcp");
        let response =
            self.send(timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await??, request).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(io::Error::other(format!("{address}: response {}", response.status())));
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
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
    pub async fn send(
        &self,
        tcp: TcpStream,
        request: http::request::Builder,
    ) -> io::Result<Response<Incoming>> {
        let mut tls = client::tls_config(&self.credentials.borrow()).map_err(io::Error::other)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let address = tcp.peer_addr()?;
        tcp.set_nodelay(true)?;
        let name = ServerName::IpAddress(address.ip().into());
        let stream = TlsConnector::from(Arc::new(tls)).connect(name, tcp).await;
        let stream = stream.inspect_err(|error| https::log_failure(&address, error))?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Ends with its request, or with the upgraded connection.
        tokio::spawn(connection.with_upgrades());
        let request = request.header(HOST, address.to_string()).body(Empty::<Bytes>::new());
        let response = sender.send_request(request.map_err(io::Error::other)?).await;
        response.inspect_err(|error| https::log_failure(&address, error)).map_err(io::Error::other)
    }
}
