//! The TLS handshake of a connection, and the choice of the runtime that serves it.
//!
//! Invariant: the handshakes and watches of thousands of nodes never wait in a queue in front of Raft, users or heartbeats.
//! Agents name their purpose among the protocols that they offer (ALPN). That is only a hint: a connection stays on a runtime for
//! nodes only with a node's certificate.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use pki::{ClientTrust, Pki, user_of_certificate};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::ServerConfig;
use rustls::server::Acceptor;
use rustls_pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::task::AbortOnDropHandle;
use tunnel::ReadAhead;

use crate::config::Config;
use crate::fairness::Turns;
use crate::request::Peer;

const NODE_HINT: &[u8] = b"trireme-node";
const HEARTBEATS_HINT: &[u8] = b"trireme-heartbeats";
const HANDSHAKES_PER_CORE: usize = 16;
/// Both sides give up after 10 s. Without this limit, an overloaded server would begin only handshakes that have no time left.
const LONGEST_WAIT: Duration = Duration::from_secs(7);

/// A connection after its handshake.
pub(super) struct Opened {
    pub stream: TlsStream<ReadAhead<TcpStream>>,
    pub peer: Peer,
    /// The runtime that must serve it.
    pub runtime: Handle,
}

/// Paces the handshakes of nodes. Those for heartbeats come first.
pub(super) struct Handshakes(Arc<Turns>);

impl Handshakes {
    pub(super) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self(Arc::new(Turns::new(cores * HANDSHAKES_PER_CORE)))
    }

    /// Returns when no handshake waits, or after [`LONGEST_WAIT`].
    pub(super) async fn wait_until_idle(&self) {
        let _ = tokio::time::timeout(LONGEST_WAIT, self.0.wait_until_free()).await;
    }

    pub(super) async fn complete(
        &self,
        cfg: &Config,
        tls: Arc<ServerConfig>,
        trust: ClientTrust,
        (stream, address): (TcpStream, SocketAddr),
    ) -> io::Result<Opened> {
        let started = LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream)).await?;
        let [has_node_hint, has_heartbeats_hint] = [NODE_HINT, HEARTBEATS_HINT].map(|hint| {
            started.client_hello().alpn().is_some_and(|mut offered| offered.any(|own| own == hint))
        });
        let mut stream = match cfg.node_runtimes.as_ref().filter(|_| has_node_hint || has_heartbeats_hint) {
            Some(runtimes) => {
                let turns = self.0.clone();
                let finishing = async move {
                    tokio::time::timeout(LONGEST_WAIT, turns.wait(has_heartbeats_hint)).await?;
                    // Agents dial several servers, and keep the first that answers.
                    if is_abandoned(&started.io.stream) {
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                    started.into_stream(tls).await
                };
                AbortOnDropHandle::new(runtimes.requests.spawn(finishing)).await??
            }
            None => started.into_stream(tls).await?,
        };
        let peer =
            peer_of(&cfg.pki, address, trust, stream.get_ref().1.peer_certificates().unwrap_or_default());
        let is_node = peer.user.as_ref().is_some_and(|user| user.node().is_some());
        let (ReadAhead { stream: tcp, .. }, tls) = stream.get_mut();
        // Agents use HTTP/1.1 only for tunnels.
        if is_node && has_node_hint && tls.alpn_protocol() == Some(b"http/1.1") {
            tunnel::reverse::keep_queues_short(tcp, tls)?;
        }
        let Some(runtimes) = cfg.node_runtimes.as_ref().filter(|_| is_node) else {
            return Ok(Opened { stream, peer, runtime: Handle::current() });
        };
        let runtime = if has_heartbeats_hint { &runtimes.heartbeats } else { &runtimes.requests };
        move_socket(&mut stream.get_mut().0.stream, runtime)?;
        Ok(Opened { stream, peer, runtime: runtime.clone() })
    }
}

/// Returns whether the client has closed a connection while it waited.
pub(super) fn is_abandoned(stream: &TcpStream) -> bool {
    poll(&mut [PollFd::new(stream, PollFlags::RDHUP)], Some(&Timespec::default())) == Ok(1)
}

/// Otherwise each packet would also wake the runtime that has accepted the connection.
fn move_socket(stream: &mut TcpStream, runtime: &Handle) -> io::Result<()> {
    let _entered = runtime.enter();
    *stream = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

/// Returns the identity in the client certificate. A front-proxy certificate alone does not authenticate a user.
fn peer_of(pki: &Pki, address: SocketAddr, trust: ClientTrust, chain: &[CertificateDer<'_>]) -> Peer {
    let user = chain.first().and_then(user_of_certificate);
    let (user, front_proxy) = match pki.is_front_proxy(chain) {
        true => (None, Some(user.map(|u| u.name).unwrap_or_default())),
        false => (user.map(|user| Arc::new(user.authenticated())), None),
    };
    Peer { address: Some(address), user, front_proxy, client_certificate: trust.client_certificate(chain) }
}
