//! The tunnels of this node to all servers, and its labels that say whether the servers need them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::Backoff;
use client::{Api, Cache, Endpoints};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use https::Stream;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use rules::nodes::{BEHIND_NAT_LABEL, TUNNELED_LABEL, agent_address, is_behind_nat, is_private, is_tunneled};
use rustls_pki_types::ServerName;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tunnel::ReadAhead;
use tunnel::reverse::Reach;
use tunnel::upgrade::Connection;

/// Name that only API servers' certificates contain. It is verified instead of the address, so a server can have any
/// address.
pub const SERVER_NAME: &str = "kubernetes.default.svc";
/// TCP repeats a lost request ever more rarely, so a new attempt finds a link sooner when it returns.
const TCP_TIMEOUT: Duration = Duration::from_secs(4);
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(3));
/// A tunnel that has lasted this long is replaced at once.
const STABLE: Duration = Duration::from_secs(10);
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// For the nodes of a large cluster that the servers reach directly.
const SLOW_PING_INTERVAL: Duration = Duration::from_secs(60);

/// The last report of each server, by its URL.
type Reports = BTreeMap<String, Reach>;
/// Receives the connections that arrive through the tunnels, with the addresses of their servers.
type Accepted = mpsc::UnboundedSender<(Box<dyn Stream>, SocketAddr)>;

/// Keeps a tunnel to each server.
#[derive(Clone)]
pub struct Tunnels {
    pub node_name: String,
    pub client: kube::Client,
    /// The servers, and this node's credentials.
    pub endpoints: watch::Receiver<Endpoints>,
    pub nodes: Cache<Node>,
    /// The node has not run at its address before, and not all servers have checked it. Only then can it become a node behind NAT:
    /// a closed port can look like NAT, and must not cut the pod network of a working node.
    pub is_new: Arc<AtomicBool>,
}

impl std::fmt::Debug for Tunnels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tunnels")
    }
}

impl Tunnels {
    /// Prepares the registration at an address. Returns whether it may be behind NAT: it is new and private, and that of a server or
    /// node may be public.
    pub(crate) async fn arrive_at(&self, node_ip: IpAddr) -> bool {
        self.nodes.synced().await;
        let known = self.nodes.get("", &self.node_name).and_then(|node| agent_address(&node));
        if known.is_some_and(|address| address.ip() == node_ip) {
            return false;
        }
        self.is_new.store(true, Ordering::Relaxed);
        let is_near = |url: &String| super::servers::server_ip(url).is_some_and(is_private);
        let is_public = |node: &Arc<Node>| agent_address(node).is_some_and(|agent| !is_private(agent.ip()));
        let are_servers_near = self.endpoints.borrow().urls.iter().all(is_near);
        is_private(node_ip) && (!are_servers_near || self.nodes.list().iter().any(is_public))
    }

    /// Never returns. `address` is that of the agent's port.
    pub(crate) async fn run(self, address: SocketAddr, accepted: Accepted) {
        let reports = watch::Sender::new(Reports::new());
        let mut endpoints = self.endpoints.clone();
        let follow = async {
            let (mut kept, mut running) = (BTreeSet::new(), FuturesUnordered::new());
            loop {
                for url in &endpoints.borrow_and_update().urls {
                    if kept.insert(url.clone()) {
                        running.push(self.keep(url.clone(), address, &accepted, &reports));
                    }
                }
                tokio::select! {
                    Ok(()) = endpoints.changed() => {}
                    Some(url) = running.next() => drop(kept.remove(&url)),
                    else => return,
                }
            }
        };
        tokio::join!(follow, self.keep_labels(address.ip(), reports.subscribe()));
    }

    /// Returns the URL when the tunnel has ended and its server is no longer listed.
    async fn keep(
        &self,
        url: String,
        address: SocketAddr,
        accepted: &Accepted,
        reports: &watch::Sender<Reports>,
    ) -> String {
        let path = format!("{}?address={address}", tunnel::PATH);
        let (mut backoff, mut is_logged) = (BACKOFF, false);
        loop {
            let endpoints = self.endpoints.borrow().clone();
            if !endpoints.urls.contains(&url) {
                reports.send_modify(|reports| reports.retain(|other, _| *other != url));
                return url;
            }
            let is_needed = self.nodes.get("", &self.node_name).is_some_and(|node| is_tunneled(&node));
            let began = Instant::now();
            match open(&endpoints, &url, &path).await {
                Ok((connection, server)) => {
                    let is_rare = endpoints.has_slow_pings && !is_needed;
                    let pings = if is_rare { SLOW_PING_INTERVAL } else { PING_INTERVAL };
                    let accepted = accepted.clone();
                    // The receiver ends with the agent.
                    let accept = move |stream| drop(accepted.send((Box::new(stream), server)));
                    let report =
                        |reach| reports.send_modify(|reports| _ = reports.insert(url.clone(), reach));
                    let ended = tunnel::reverse::serve(connection, pings, accept, report).await;
                    tracing::debug!(server = url, ?ended, "tunnel closed");
                    if began.elapsed() > STABLE {
                        (backoff, is_logged) = (BACKOFF, false);
                    }
                }
                Err(error) if is_needed && !is_logged => {
                    tracing::warn!(server = url, %error, "cannot open a tunnel: this server does not reach the node");
                    is_logged = true;
                }
                Err(error) => tracing::debug!(server = url, %error, "cannot open a tunnel"),
            }
            // In a large cluster, tunnels that are only a reserve come after heartbeats and watches.
            let queued = if is_needed { Duration::ZERO } else { endpoints.resume_delay * 6 };
            sleep(backoff.next_delay() + queued).await;
        }
    }

    /// Keeps the labels of the Node in step with the reports. Without a report, they stay as they are.
    async fn keep_labels(&self, node_ip: IpAddr, mut reports: watch::Receiver<Reports>) {
        let name = &self.node_name;
        let mut changes =
            self.nodes.changes().filter(|change| std::future::ready(*change.key.name == **name));
        loop {
            let node = self.nodes.get("", name);
            let current = node.as_deref().map(|node| (is_tunneled(node), is_behind_nat(node)));
            let reported = Vec::from_iter(reports.borrow_and_update().values().copied());
            let may_be_behind_nat = self.is_new.load(Ordering::Relaxed) || current.is_some_and(|now| now.1);
            let desired = labels(&reported, may_be_behind_nat);
            let has_address = node.as_deref().and_then(agent_address).is_some_and(|now| now.ip() == node_ip);
            if has_address && desired == current && reported.len() >= self.endpoints.borrow().urls.len() {
                self.is_new.store(false, Ordering::Relaxed);
            }
            if let Some((tunneled, behind_nat)) =
                desired.filter(|desired| current.is_some_and(|now| now != *desired))
            {
                let labels = json!({TUNNELED_LABEL: tunneled.then_some("true"), BEHIND_NAT_LABEL: behind_nat.then_some("true")});
                let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
                let api = Api::<Node>::all(self.client.clone());
                if let Err(error) = api.patch(name, &PatchParams::default(), &patch).await {
                    tracing::warn!(%error, "cannot label the node, retrying");
                    sleep(BACKOFF.longest()).await;
                    continue;
                }
                tracing::info!(tunneled, behind_nat, "route from the servers to this node changed");
            }
            tokio::select! {
                Ok(()) = reports.changed() => {}
                Some(_) = changes.next() => {}
                else => return,
            }
        }
    }
}

/// Returns the values of both labels. A load balancer in front of the servers looks like NAT, so a report of a firewall overrules it.
fn labels(reports: &[Reach], may_be_behind_nat: bool) -> Option<(bool, bool)> {
    reports.first()?;
    let [nat, firewall] = [Reach::Nat, Reach::Firewall].map(|reach| reports.contains(&reach));
    Some((nat || firewall, may_be_behind_nat && nat && !firewall))
}

/// Asks the server at `url` for the stream at `path`. Also returns its address.
pub(super) async fn open(
    endpoints: &Endpoints,
    url: &str,
    path: &str,
) -> io::Result<(Connection, SocketAddr)> {
    let uri = url.parse().map_err(io::Error::other)?;
    let (host, port) = https::host_and_port(&uri).map_err(io::Error::other)?;
    let tcp = timeout(TCP_TIMEOUT, TcpStream::connect((host, port))).await??;
    tcp.set_nodelay(true)?;
    let server = tcp.peer_addr()?;
    let mut tls = client::tls_config(endpoints).map_err(io::Error::other)?;
    // The second name keeps the handshake away from the threads of heartbeats and users.
    tls.alpn_protocols = vec![b"http/1.1".to_vec(), b"trireme-node".to_vec()];
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    let open = async {
        let mut stream = TlsConnector::from(Arc::new(tls)).connect(name, ReadAhead::new(tcp)).await?;
        let (ReadAhead { stream: tcp, .. }, tls) = stream.get_mut();
        tunnel::reverse::keep_queues_short(tcp, tls)?;
        tunnel::upgrade::open(stream, &https::authority(host, port), path).await
    };
    Ok((timeout(OPEN_TIMEOUT, open).await??, server))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_server_without_a_direct_route_makes_a_node_tunneled() {
        use Reach::*;
        for (reports, expected) in [
            (vec![], None),
            (vec![Direct, Direct], Some((false, false))),
            (vec![Direct, Firewall], Some((true, false))),
            (vec![Direct, Nat], Some((true, true))),
            (vec![Firewall, Nat], Some((true, false))),
        ] {
            assert_eq!(labels(&reports, true), expected, "{reports:?}");
            assert_eq!(labels(&reports, false), expected.map(|(tunneled, _)| (tunneled, false)));
        }
    }
}
