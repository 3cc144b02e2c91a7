//! Agents of other nodes: their connectivity to the API servers, and connections to these relayed through them.
//!
//! Requests use mutual TLS with the node certificates; `server::relay` is the other side. The relayed data is itself
//! TLS between this node and an API server, so that the neighbour can neither read nor change it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Cache, Endpoints, Stream};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::decide::Report;

/// Default time without heartbeats after which the cluster considers a node unreachable.
pub const MONITOR_GRACE: Duration = Duration::from_secs(5);
/// Taints of unreachable and unready nodes.
const NOT_READY: [&str; 2] = ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"];
/// Number of neighbours queried at once.
const SAMPLE: usize = 8;
/// Time limit for connecting to a neighbour, and for the response of a near one.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The limit for the response grows by this multiple of the time that connecting took.
const ROUND_TRIPS: u32 = 3;
/// Time for which the result of a query is reused.
const REUSE_FOR: Duration = Duration::from_millis(800);
/// Number of neighbours tried as relay per connection.
const MAX_RELAYS: usize = 3;
const MAX_REPORT_BYTES: usize = 4096;

/// Agents of the other nodes.
pub struct Neighbours {
    /// The cluster's CAs and this node's client certificate.
    credentials: watch::Receiver<Endpoints>,
    /// By node name; `None` until the Nodes are known.
    known: Mutex<Option<BTreeMap<String, Neighbour>>>,
    latest: tokio::sync::Mutex<Option<(Instant, Arc<Round>)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Neighbour {
    address: SocketAddr,
    /// Readiness in the last known Node object.
    is_ready: bool,
}

/// Result of one query to the neighbours.
pub struct Round {
    /// Number of other nodes that are ready. If there are none, no pod can be taken over. `None` until the Nodes are
    /// known.
    pub others: Option<usize>,
    pub reports: Vec<(SocketAddr, Report)>,
}

impl std::fmt::Debug for Neighbours {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Neighbours").field("known", &*self.known.lock()).finish_non_exhaustive()
    }
}

impl Neighbours {
    /// Starts without neighbours. Requests use the credentials of the node's API client.
    pub fn new(credentials: watch::Receiver<Endpoints>) -> Neighbours {
        Neighbours { credentials, known: Mutex::default(), latest: tokio::sync::Mutex::default() }
    }

    /// Keeps the list in step with the Node objects. Returns when the cache ends.
    pub async fn follow(self: Arc<Self>, own_name: String, nodes: Cache<Node>) {
        let mut changes = nodes.changes();
        while changes.next().await.is_some() {
            while let Some(Some(_)) = changes.next().now_or_never() {}
            let others = nodes.list().into_iter().filter_map(|node| {
                let name = node.metadata.name.clone().filter(|name| *name != own_name)?;
                Some((name, neighbour(&node)?))
            });
            *self.known.lock() = Some(others.collect());
        }
    }

    /// Returns the address of another node's agent.
    pub fn address(&self, node: &str) -> Option<SocketAddr> {
        Some(self.known.lock().as_ref()?.get(node)?.address)
    }

    /// Queries the neighbours in parallel: all of them, or a sample if there are many.
    pub async fn query(&self) -> Arc<Round> {
        let mut latest = self.latest.lock().await;
        if let Some((at, round)) = &*latest
            && at.elapsed() < REUSE_FOR
        {
            return round.clone();
        }
        let known: Option<Vec<Neighbour>> =
            self.known.lock().as_ref().map(|all| all.values().copied().collect());
        let others = known.as_ref().map(|all| all.iter().filter(|neighbour| neighbour.is_ready).count());
        let known = known.into_iter().flatten().map(|neighbour| neighbour.address).collect();
        let offset = jiff::Timestamp::now().as_second().unsigned_abs() as usize;
        let queries = sample(known, offset).into_iter().map(|address| async move {
            match self.report(address).await {
                Ok(report) => Some((address, report)),
                Err(error) => {
                    tracing::debug!(%address, %error, "neighbour did not respond");
                    None
                }
            }
        });
        let reports = futures::future::join_all(queries).await.into_iter().flatten().collect();
        let round = Arc::new(Round { others, reports });
        *latest = Some((Instant::now(), round.clone()));
        round
    }

    async fn report(&self, address: SocketAddr) -> io::Result<Report> {
        let began = Instant::now();
        let tcp = timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await??;
        timeout(RESPONSE_TIMEOUT + began.elapsed() * ROUND_TRIPS, self.read_report(tcp)).await?
    }

    async fn read_report(&self, tcp: TcpStream) -> io::Result<Report> {
        let response = self.send(tcp, Request::get("/contact")).await?;
        if response.status() != StatusCode::OK {
            return Err(io::Error::other(format!("response {}", response.status())));
        }
        let body =
            Limited::new(response.into_body(), MAX_REPORT_BYTES).collect().await.map_err(io::Error::other)?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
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

    /// Sends a request over a new connection.
    async fn send(&self, tcp: TcpStream, request: http::request::Builder) -> io::Result<Response<Incoming>> {
        let mut tls = client::tls_config(&self.credentials.borrow()).map_err(io::Error::other)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let address = tcp.peer_addr()?;
        tcp.set_nodelay(true)?;
        let name = ServerName::IpAddress(address.ip().into());
        let stream = TlsConnector::from(Arc::new(tls)).connect(name, tcp).await?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Ends with its request, or with the upgraded connection.
        tokio::spawn(connection.with_upgrades());
        let request = request.header(HOST, address.to_string()).body(Empty::<Bytes>::new());
        sender.send_request(request.map_err(io::Error::other)?).await.map_err(io::Error::other)
    }
}

impl client::Detour for Neighbours {
    fn open(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async {
            let round = self.query().await;
            let candidates = round
                .reports
                .iter()
                .filter(|(_, report)| report.is_direct && report.has_contact(MONITOR_GRACE));
            let mut last_error = io::Error::other("no other node has contact to an API server");
            for (address, _) in candidates.take(MAX_RELAYS) {
                match self.relay(*address).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => last_error = error,
                }
            }
            Err(last_error)
        })
    }
}

/// Address of a node's agent, and whether the node is ready; `None` without an internal address. The silence of a
/// kubelet would look like isolation, so it is no neighbour.
fn neighbour(node: &Node) -> Option<Neighbour> {
    let address = client::nodes::agent_address(node).filter(|_| client::nodes::has_agent(node))?;
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let is_ready = !taints.iter().any(|taint| NOT_READY.contains(&taint.key.as_str()));
    Some(Neighbour { address, is_ready })
}

/// Returns at most `SAMPLE` of `known`, evenly spaced by address: nodes on the same switch mostly have similar
/// addresses. `offset` varies the selection.
fn sample(mut known: Vec<SocketAddr>, offset: usize) -> Vec<SocketAddr> {
    if known.len() <= SAMPLE {
        return known;
    }
    known.sort_unstable();
    let count = known.len();
    (0..SAMPLE).map(|i| known[(i * count / SAMPLE + offset) % count]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::net::IpAddr;

    #[test]
    fn agent_addresses_come_from_the_node_objects() {
        let internal =
            || json!([{"type": "Hostname", "address": "n"}, {"type": "InternalIP", "address": "10.0.0.7"}]);
        for (addresses, port, taint, expected) in [
            (internal(), 1234, "mine", Some(("10.0.0.7:1234", true))),
            (internal(), 0, "node.kubernetes.io/unreachable", Some(("10.0.0.7:10250", false))),
            (json!([]), 0, "mine", None),
        ] {
            let mut node: Node = serde_json::from_value(json!({"metadata": {"name": "n"},
                "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]},
                "status": {"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}}))
            .unwrap();
            assert_eq!(neighbour(&node), None, "a kubelet");
            let info = node.status.get_or_insert_default().node_info.get_or_insert_default();
            info.container_runtime_version = "trireme://0.3.0".to_owned();
            let expected =
                expected.map(|(address, is_ready)| Neighbour { address: address.parse().unwrap(), is_ready });
            assert_eq!(neighbour(&node), expected, "{addresses} {port}");
        }
    }

    #[test]
    fn samples_are_spread_and_rotate() {
        let known: Vec<SocketAddr> =
            (0..100u8).rev().map(|n| SocketAddr::new(IpAddr::from([10, 0, n / 25, n % 25]), 1)).collect();
        let one = sample(known.clone(), 7);
        let networks: std::collections::BTreeSet<String> =
            one.iter().map(|a| a.ip().to_string().split('.').nth(2).unwrap().to_owned()).collect();
        assert_eq!((one.len(), networks.len()), (SAMPLE, 4));
        assert_ne!(sample(known.clone(), 8), one);
        assert_eq!(sample(known[..3].to_vec(), 8), known[..3]);
    }
}
