//! Network interface of the store: encrypted byte streams between authenticated members of the cluster. A
//! simulator can replace the real network.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::connections::{CertificateCheck, Connections};

/// Connection to a peer.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Accepted connection whose handshake is not complete.
pub type Incoming = BoxFuture<'static, io::Result<Box<dyn Socket>>>;

/// Network between the members.
pub trait Network: Send + Sync + 'static {
    /// Connects to an address (host:port). Fails after about a second if the host does not respond.
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;
    /// Starts to listen for peers.
    fn listen(&self) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;
    /// Closes the connections of peers whose certificates are no longer trusted. Does nothing on a network without
    /// certificates.
    fn close_untrusted(&self, _is_trusted: &CertificateCheck<'_>) {}
}

/// Accepts connections of peers.
pub trait Listener: Send {
    /// Returns the next connection; the caller completes its handshake, so that a slow one does not block others.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>>;
}

/// Timeout of TCP's handshake: one round trip, for which the peer's process need not be scheduled.
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time in milliseconds after which a peer that does not acknowledge data is considered dead (`TCP_USER_TIMEOUT`).
const USER_TIMEOUT_MS: u32 = 2_000;

/// TCP with mutual TLS.
pub(crate) struct TlsNetwork {
    pub listen: SocketAddr,
    pub server: Arc<rustls::ServerConfig>,
    pub client: Arc<rustls::ClientConfig>,
    pub server_name: ServerName<'static>,
    pub connections: Arc<Connections>,
}

impl Network for TlsNetwork {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let connector = TlsConnector::from(self.client.clone());
        let name = self.server_name.clone();
        let connections = self.connections.clone();
        Box::pin(async move {
            let socket = tokio::time::timeout(TCP_CONNECT_TIMEOUT, TcpStream::connect(addr)).await??;
            set_options(&socket)?;
            let stream = with_timeout(connector.connect(name, socket)).await?;
            let tracked =
                connections.add(stream, |s| s.get_ref().0, |s| s.get_ref().1.peer_certificates())?;
            Ok(Box::new(tracked) as Box<dyn Socket>)
        })
    }

    fn listen(&self) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(self.listen).await?;
            let acceptor = TlsAcceptor::from(self.server.clone());
            Ok(Box::new(TlsListener { listener, acceptor, connections: self.connections.clone() })
                as Box<dyn Listener>)
        })
    }

    fn close_untrusted(&self, is_trusted: &CertificateCheck<'_>) {
        self.connections.close_untrusted(is_trusted);
    }
}

struct TlsListener {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    connections: Arc<Connections>,
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (socket, peer) = self.listener.accept().await?;
            let acceptor = self.acceptor.clone();
            let connections = self.connections.clone();
            Ok(Box::pin(async move {
                set_options(&socket)?;
                let stream = with_timeout(acceptor.accept(socket))
                    .await
                    .inspect_err(|error| log_refusal(peer, error))?;
                let tracked =
                    connections.add(stream, |s| s.get_ref().0, |s| s.get_ref().1.peer_certificates())?;
                Ok(Box::new(tracked) as Box<dyn Socket>)
            }) as Incoming)
        })
    }
}

/// Logs a handshake that TLS has ended, but not a connection that was only closed.
fn log_refusal(peer: SocketAddr, error: &io::Error) {
    static LIMIT: base::LogLimit = base::LogLimit::new();
    if error.kind() == io::ErrorKind::InvalidData && LIMIT.allows() {
        tracing::warn!(%peer, %error, "TLS connection of a peer failed");
    }
}

async fn with_timeout<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

fn set_options(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    rustix::net::sockopt::set_tcp_user_timeout(socket, USER_TIMEOUT_MS)?;
    Ok(())
}
