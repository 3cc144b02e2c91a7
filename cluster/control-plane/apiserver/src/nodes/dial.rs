//! Connections to agents and to workloads in pods.
//!
//! Servers are not part of the pod network. Addresses in it are reached through the agent of the pod's node
//! ([`routes`](super::routes)); all others directly. A node that accepts no connections is reached through its
//! [tunnel](super::tunnels), with the same TLS inside.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use futures::future::BoxFuture;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tunnel::ReadAhead;

use super::endpoint::Endpoint;
use super::routes::Routes;
use super::tunnels::Tunnels;
use https::{Stream, authority};
use pki::{Pki, PkiError, user_of_certificate};
use registry::storage::Store;
use registry::webhook::Dialer;
use tunnel::reverse::Reach;

/// Time limit for connecting; after it the node is reported as unreachable.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit of the TLS handshake, for which the process on a busy node must be scheduled.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a direct connection is tried alone.
const HEAD_START: Duration = Duration::from_millis(500);
/// Time limit for connecting to a node that has only its tunnel. It replaces one that a NAT has forgotten within this time.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(16);

/// Connects to agents and pods.
pub struct Agents {
    tls: TlsConnector,
    /// For kubelets, if they may sign their own certificates.
    tls_of_kubelets: Option<TlsConnector>,
    pki: Pki,
    /// For HTTPS servers in pods, whose certificates cannot be verified.
    tls_unverified: TlsConnector,
    pub(super) routes: Routes,
    pub(crate) tunnels: Tunnels,
}

impl Agents {
    pub(crate) fn new(pki: &Pki, verifies_kubelets: bool) -> Result<Self, PkiError> {
        let connector = |config| TlsConnector::from(Arc::new(config));
        Ok(Self {
            tls: connector(pki.agent_tls()?),
            tls_of_kubelets: (!verifies_kubelets).then(|| pki.kubelet_tls()).transpose()?.map(connector),
            pki: pki.clone(),
            tls_unverified: connector(https::config_without_verification().with_no_client_auth()),
            routes: Routes::default(),
            tunnels: Tunnels::default(),
        })
    }

    /// Watches the nodes and updates the routes to their pods.
    pub(crate) async fn follow_nodes(&self, store: &Store) {
        self.routes.follow(store).await;
    }

    /// Returns whether this server depends on the tunnel of a node. The label stands in until it has checked that itself.
    fn is_tunneled(&self, node: &str) -> bool {
        let reach = self.tunnels.newest(node).and_then(|tunnel| *tunnel.reach.lock());
        reach.map_or_else(|| self.routes.is_tunneled(node), |reach| reach != Reach::Direct)
    }

    /// Connects to the agent or kubelet of a node, directly or through its tunnel.
    pub(crate) async fn connect_agent(&self, target: &Endpoint) -> Result<Box<dyn Stream>, Status> {
        let node = target.agent_node.as_deref().unwrap_or_default();
        let direct = Box::pin(self.connect_directly(target));
        if self.is_tunneled(node) {
            let through_tunnel = Box::pin(self.connect_through_tunnel(target, TUNNEL_TIMEOUT));
            // The address of a kubelet may lead to another machine here, and no certificate would show that.
            if target.is_kubelet || self.tunnels.newest(node).is_some() {
                return through_tunnel.await;
            }
            return tunnel::with_fallback(through_tunnel, HEAD_START, direct)
                .await
                .map_err(|(error, _)| error);
        }
        let Some(tunnel) = self.tunnels.newest(node) else { return direct.await };
        let through_tunnel = Box::pin(async {
            tunnel.doubt.notify_one();
            self.connect_through_tunnel(target, CONNECT_TIMEOUT).await
        });
        tunnel::with_fallback(direct, HEAD_START, through_tunnel).await.map_err(|(error, _)| error)
    }

    pub(super) async fn connect_directly(&self, target: &Endpoint) -> Result<Box<dyn Stream>, Status> {
        let host = match target.is_kubelet && self.tls_of_kubelets.is_some() {
            // No certificate shows that the address is a node's.
            true => super::address::resolve(&target.host, target.port).await?.to_string(),
            false => target.host.clone(),
        };
        let tcp = with_timeout(target, CONNECT_TIMEOUT, connect_tcp(&host, target.port)).await?;
        self.secure(target, Box::new(tcp)).await
    }

    /// A kubelet is reached through the agent beside it.
    async fn connect_through_tunnel(
        &self,
        target: &Endpoint,
        limit: Duration,
    ) -> Result<Box<dyn Stream>, Status> {
        let node = target.agent_node.as_deref().unwrap_or_default();
        let mut stream: Box<dyn Stream> = Box::new(self.tunnels.connect(node, limit).await?);
        if target.is_kubelet {
            let agent =
                self.routes.agent(node).ok_or_else(|| unreachable(target, &"it has no agent beside it"))?;
            let dialed = dial_through(self.secure(&agent, stream).await?, &agent, &target.host, target.port);
            stream = with_timeout(target, HANDSHAKE_TIMEOUT, dialed).await?;
        }
        self.secure(target, stream).await
    }

    /// Starts TLS with an agent, which must present the certificate of its node: the address comes from the Node's own
    /// status, and could point to another server of the cluster, which would then accept requests meant for agents.
    /// A kubelet may have a certificate of another CA, as in Kubernetes, but not another one of the cluster's.
    pub(super) async fn secure(
        &self,
        target: &Endpoint,
        stream: Box<dyn Stream>,
    ) -> Result<Box<dyn Stream>, Status> {
        let lenient = self.tls_of_kubelets.as_ref().filter(|_| target.is_kubelet);
        let stream = connect_tls(target, lenient.unwrap_or(&self.tls), stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if lenient.is_none() || self.pki.names_cluster_ca(chain) {
            let user = chain.first().and_then(user_of_certificate).map(|user| user.name).unwrap_or_default();
            if user.strip_prefix("system:node:").is_none_or(|node| Some(node) != target.agent_node.as_deref())
            {
                return Err(unreachable(target, &format!("its certificate is that of {user:?}")));
            }
        }
        Ok(Box::new(stream))
    }

    /// Connects to a server in a pod.
    pub(crate) async fn connect_pod(&self, target: &Endpoint) -> Result<Box<dyn Stream>, Status> {
        let dialed = self.dial(&target.host, target.port, target.pod_node.as_deref());
        let is_tunneled = target.pod_node.as_ref().is_some_and(|node| self.is_tunneled(node));
        let limit = if is_tunneled { TUNNEL_TIMEOUT + CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let stream = with_timeout(target, limit, dialed).await?;
        if target.tls {
            Ok(Box::new(connect_tls(target, &self.tls_unverified, stream).await?))
        } else {
            Ok(stream)
        }
    }

    /// Opens a plain connection to any address, including pod addresses. `node`: that of the pod, if it is known.
    pub(crate) async fn dial(
        &self,
        host: &str,
        port: u16,
        node: Option<&str>,
    ) -> io::Result<Box<dyn Stream>> {
        // The address of a tunneled node may lead to another machine here.
        let of_tunneled = node.filter(|node| self.is_tunneled(node)).and_then(|node| self.routes.agent(node));
        let Some(agent) = of_tunneled.or_else(|| self.routes.agent_for(host.parse::<IpAddr>().ok()?, node))
        else {
            return Ok(Box::new(connect_tcp(host, port).await?));
        };
        let stream = self.connect_agent(&agent).await.map_err(|status| io::Error::other(status.message))?;
        dial_through(stream, &agent, host, port).await
    }
}

impl Dialer for Agents {
    fn dial<'a>(
        &'a self,
        host: &'a str,
        port: u16,
        node: Option<&'a str>,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(Agents::dial(self, host, port, node))
    }
}

/// Has an agent connect to a port of its node, or of a pod there.
async fn dial_through(
    stream: Box<dyn Stream>,
    agent: &Endpoint,
    host: &str,
    port: u16,
) -> io::Result<Box<dyn Stream>> {
    let path = format!("/dial/{host}/{port}");
    Ok(Box::new(tunnel::upgrade::open(stream, &authority(&agent.host, agent.port), &path).await?))
}

async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect((host, port)).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

async fn connect_tls(
    target: &Endpoint,
    tls: &TlsConnector,
    stream: Box<dyn Stream>,
) -> Result<TlsStream<ReadAhead<Box<dyn Stream>>>, Status> {
    let name = ServerName::try_from(target.host.clone()).map_err(|e| unreachable(target, &e))?;
    with_timeout(target, HANDSHAKE_TIMEOUT, tls.connect(name, ReadAhead::new(stream))).await
}

async fn with_timeout<T>(
    target: &Endpoint,
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, work).await {
        Ok(outcome) => outcome.map_err(|error| unreachable(target, &https::explain(&error))),
        Err(_) => {
            let seconds = limit.as_secs();
            let message = format!(
                "{} ({}:{}) did not answer within {seconds} s",
                target.what, target.host, target.port
            );
            Err(Status::failure(504, "Timeout", message))
        }
    }
}

fn unreachable(target: &Endpoint, error: &dyn std::fmt::Display) -> Status {
    let message = format!("{} ({}:{}) cannot be reached: {error}", target.what, target.host, target.port);
    Status::failure(502, "", message)
}

#[cfg(test)]
mod tests {
    use api::json::json;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    }

    /// Starts an agent with a certificate for `name`. It answers one request with `response`, then echoes four bytes.
    async fn agent(pki: &Pki, name: &str, response: &'static str) -> (u16, tokio::task::JoinHandle<String>) {
        let tls = Arc::new(pki.api_tls(name, vec!["127.0.0.1".to_owned()]).unwrap());
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = tokio::spawn(async move {
            let (tcp, _) = listener.accept().await.unwrap();
            let mut stream = tokio_rustls::TlsAcceptor::from(tls).accept(tcp).await.unwrap();
            let request = read_head(&mut stream).await;
            stream.write_all(response.as_bytes()).await.unwrap();
            let mut bytes = [0; 4];
            if stream.read_exact(&mut bytes).await.is_ok() {
                stream.write_all(&bytes).await.unwrap();
            }
            request
        });
        (port, served)
    }

    #[tokio::test]
    async fn pods_are_dialed_through_the_agent_of_their_node() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(dir.path()).unwrap();
        let agents = Agents::new(&pki, false).unwrap();
        let switched = "HTTP/1.1 101 Switching Protocols\r\nconnection: Upgrade\r\nupgrade: tcp\r\n\r\n";
        let (port, served) = agent(&pki, "system:node:n1", switched).await;
        let node = |port: u16| {
            json!({"spec": {"podCIDR": "192.0.2.0/28"}, "status": {
                "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}})
        };
        agents.routes.set("n1", Some(&node(port)));
        let mut stream = agents.dial("192.0.2.7", 8080, None).await.unwrap();
        stream.write_all(b"ping").await.unwrap();
        let mut echo = [0; 4];
        stream.read_exact(&mut echo).await.unwrap();
        assert_eq!(&echo, b"ping");
        assert!(served.await.unwrap().starts_with("GET /dial/192.0.2.7/8080 HTTP/1.1\r\n"));

        // The agent's connection error is returned here.
        let refused = "HTTP/1.1 502 Bad Gateway\r\ntrireme-errno: 111\r\ncontent-length: 0\r\n\r\n";
        let (port, _served) = agent(&pki, "system:node:n1", refused).await;
        agents.routes.set("n1", Some(&node(port)));
        let error = agents.dial("192.0.2.7", 8080, None).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);

        // A Node whose address points to an API server or to another node's agent.
        for other in ["kube-apiserver", "system:node:n2"] {
            let (port, served) = agent(&pki, other, switched).await;
            agents.routes.set("n1", Some(&node(port)));
            let error = agents.dial("192.0.2.7", 8080, None).await.err().unwrap().to_string();
            assert!(error.contains("its certificate is that of") && error.contains(other), "{error}");
            assert!(served.await.is_err(), "no request was sent");
        }
    }
}
