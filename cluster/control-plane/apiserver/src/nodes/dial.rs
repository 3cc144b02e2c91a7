//! Connections to agents and to workloads in pods.
//!
//! Servers are not part of the pod network. Addresses in it are reached through the agent of the pod's node
//! ([`routes`](super::routes)); all others directly.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::endpoint::Endpoint;
use super::routes::Routes;
use https::{Stream, authority};
use pki::{Pki, PkiError, user_of_certificate};
use registry::storage::Store;
use registry::webhook::Dialer;

/// Time limit for connecting; after it the node is reported as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit of the TLS handshake, for which the process on a busy node must be scheduled.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size in bytes of an agent's error message.
const MAX_ERROR_BYTES: usize = 4096;
/// Header in which an agent sends the `errno` of a failed connection, so that the same error is returned here.
const ERRNO: &str = "trireme-errno";

/// Connects to agents and pods.
pub struct Agents {
    tls: TlsConnector,
    /// For kubelets, if they may sign their own certificates.
    tls_of_kubelets: Option<TlsConnector>,
    pki: Pki,
    /// For HTTPS servers in pods, whose certificates cannot be verified.
    tls_unverified: TlsConnector,
    routes: Routes,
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
        })
    }

    /// Watches the nodes and updates the routes to their pods.
    pub(crate) async fn follow_nodes(&self, store: &Store) {
        self.routes.follow(store).await;
    }

    /// Connects to an agent, which must present the certificate of its node: the address comes from the Node's own
    /// status, and could point to another server of the cluster, which would then accept requests meant for agents.
    /// A kubelet may have a certificate of another CA, as in Kubernetes, but not another one of the cluster's.
    pub(crate) async fn connect_agent(&self, target: &Endpoint) -> Result<Box<dyn Stream>, Status> {
        let lenient = self.tls_of_kubelets.as_ref().filter(|_| target.is_kubelet);
        let host = match lenient {
            // No certificate shows that the address is a node's.
            Some(_) => super::address::resolve(&target.host, target.port).await?.to_string(),
            None => target.host.clone(),
        };
        let tcp = with_timeout(target, CONNECT_TIMEOUT, connect_tcp(&host, target.port)).await?;
        let stream = connect_tls(target, lenient.unwrap_or(&self.tls), Box::new(tcp)).await?;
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
        let stream = with_timeout(target, CONNECT_TIMEOUT, dialed).await?;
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
        match host.parse::<IpAddr>().ok().and_then(|address| self.routes.agent_for(address, node)) {
            Some(agent) => self.dial_through_agent(&agent, host, port).await,
            None => Ok(Box::new(connect_tcp(host, port).await?)),
        }
    }

    /// Tunnels a connection through the agent of the pod's node.
    async fn dial_through_agent(
        &self,
        agent: &Endpoint,
        host: &str,
        port: u16,
    ) -> io::Result<Box<dyn Stream>> {
        let stream = self.connect_agent(agent).await.map_err(|status| io::Error::other(status.message))?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "connection to a pod through its agent");
            }
        });
        let request = Request::get(format!("/dial/{host}/{port}"))
            .header(HOST, authority(&agent.host, agent.port))
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "tcp")
            .body(Empty::<Bytes>::new())
            .map_err(io::Error::other)?;
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(agent_error(agent, response).await);
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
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

/// Converts an agent's error response to the original connection error.
async fn agent_error(agent: &Endpoint, response: Response<Incoming>) -> io::Error {
    let errno = response.headers().get(ERRNO).and_then(|v| v.to_str().ok()).and_then(|v| v.parse().ok());
    if let Some(errno) = errno {
        return io::Error::from_raw_os_error(errno);
    }
    let code = response.status();
    let why = match Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
        Err(error) => error.to_string(),
    };
    io::Error::other(format!("{} returned {code}: {why}", agent.what))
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
) -> Result<TlsStream<Box<dyn Stream>>, Status> {
    let name = ServerName::try_from(target.host.clone()).map_err(|e| unreachable(target, &e))?;
    with_timeout(target, HANDSHAKE_TIMEOUT, tls.connect(name, stream)).await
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
