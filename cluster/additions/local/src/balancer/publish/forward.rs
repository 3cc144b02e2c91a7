//! Relays the connections or datagrams of one host port to a load balancer.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::budget::Budget;
use super::plan::Destination;
use crate::balancer::namespace::Namespace;

/// Connections are retried for this time: a new address is not announced at once, and may move between nodes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const DATAGRAM_BYTES: usize = 64 << 10;

pub struct Forwarder {
    pub namespace: Arc<Namespace>,
    pub destination: Destination,
    pub port: u16,
    pub budget: Budget,
    pub limit_warning: Once,
}

/// The datagrams of one client.
struct Flow {
    upstream: UdpSocket,
    sent: Notify,
    _permits: [OwnedSemaphorePermit; 2],
}

impl Forwarder {
    /// Binds an address, and returns the future that serves it. Dropping that closes the port and its connections.
    pub async fn bind(
        self: Arc<Self>,
        address: SocketAddr,
        is_udp: bool,
    ) -> io::Result<BoxFuture<'static, ()>> {
        if is_udp {
            let socket = UdpSocket::bind(address).await?;
            return Ok(self.serve_udp(socket).boxed());
        }
        let listener = TcpListener::bind(address).await?;
        Ok(self.serve_tcp(listener).boxed())
    }

    fn target(&self) -> SocketAddr {
        SocketAddr::new(self.destination.address, self.port)
    }

    fn admit(&self, client: SocketAddr) -> Option<[OwnedSemaphorePermit; 2]> {
        if !self.destination.admits(client.ip()) {
            return None;
        }
        let permits = self.budget.take();
        if permits.is_none() {
            self.limit_warning
                .call_once(|| tracing::warn!(address = %self.target(), "connection limit reached"));
        }
        permits
    }

    async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let (client, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection failed");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            while connections.try_join_next().is_some() {}
            let Some(permits) = self.admit(address) else { continue };
            let forwarder = self.clone();
            connections.spawn(async move {
                if let Err(error) = forwarder.relay(client).await {
                    tracing::debug!(address = %forwarder.target(), %error, "relayed connection failed");
                }
                drop(permits);
            });
        }
    }

    async fn relay(&self, mut client: TcpStream) -> io::Result<()> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let mut server = loop {
            match self.namespace.connect(self.target()).await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                result => break result?,
            }
        };
        client.set_nodelay(true)?;
        // A peer that has vanished would keep its permits forever.
        for stream in [&client, &server] {
            rustix::net::sockopt::set_socket_keepalive(stream, true)?;
        }
        tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
    }

    async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let mut flows = HashMap::<SocketAddr, Arc<Flow>>::new();
        let mut replies = FuturesUnordered::<BoxFuture<'_, SocketAddr>>::new();
        let mut datagram = vec![0_u8; DATAGRAM_BYTES];
        loop {
            let received = tokio::select! {
                received = socket.recv_from(&mut datagram) => received,
                Some(client) = replies.next() => {
                    flows.remove(&client);
                    continue;
                }
            };
            // Every failure loses one datagram, as on any network.
            let Ok((length, client)) = received else { continue };
            let flow = match flows.get(&client).cloned() {
                Some(flow) => flow,
                None => {
                    let Some(flow) = self.open_flow(client).await else { continue };
                    replies.push(flow.clone().reply(&socket, client).boxed());
                    flows.insert(client, flow.clone());
                    flow
                }
            };
            flow.sent.notify_one();
            let _ = flow.upstream.send(&datagram[..length]).await;
        }
    }

    async fn open_flow(&self, client: SocketAddr) -> Option<Arc<Flow>> {
        let permits = self.admit(client)?;
        let upstream = self.namespace.connect_udp(self.target()).await;
        let upstream = upstream.inspect_err(|error| tracing::debug!(%error, "UDP socket not opened")).ok()?;
        Some(Arc::new(Flow { upstream, sent: Notify::new(), _permits: permits }))
    }
}

impl Flow {
    /// Sends replies to the client, and returns its address when the flow is idle.
    async fn reply(self: Arc<Self>, socket: &UdpSocket, client: SocketAddr) -> SocketAddr {
        loop {
            tokio::select! {
                _ = self.upstream.readable() => {}
                () = self.sent.notified() => continue,
                () = sleep(UDP_IDLE_TIMEOUT) => return client,
            }
            // An idle flow has no buffer.
            let mut datagram = Vec::<u8>::with_capacity(DATAGRAM_BYTES);
            if self.upstream.try_recv_buf(&mut datagram).is_ok() {
                let _ = socket.send_to(&datagram, client).await;
            }
            // A pod that floods its client must not occupy a thread.
            tokio::task::yield_now().await;
        }
    }
}
