//! Cluster DNS server: its sockets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use hickory_server::Server;
use parking_lot::RwLock;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::handler::Handler;
use super::routes::Routes;
use super::tcp;
use super::zone::Zone;
use crate::metrics::DnsMetrics;

/// Listen address, zone and routes.
#[derive(Clone)]
pub struct DnsServerConfig {
    pub listen: SocketAddr,
    pub zone: Arc<RwLock<Zone>>,
    /// Set once the zone contains all Services.
    pub loaded: watch::Receiver<bool>,
    pub routes: watch::Receiver<Arc<Routes>>,
    pub metrics: DnsMetrics,
}

/// A DNS server with bound sockets.
pub struct DnsServer {
    server: Server<Handler>,
    tcp: TcpListener,
    handler: Handler,
}

impl DnsServer {
    /// Binds the UDP and TCP sockets; an interface must have the address already.
    pub async fn bind(config: DnsServerConfig) -> io::Result<Self> {
        let udp = UdpSocket::bind(config.listen).await?;
        let tcp = TcpListener::bind(config.listen).await?;
        let handler = Handler::new(config.zone, config.loaded, config.routes, config.metrics);
        let mut server = Server::new(handler.clone());
        server.register_socket(udp);
        Ok(Self { server, tcp, handler })
    }

    /// Serves requests until `shutdown` is cancelled.
    pub async fn run(mut self, shutdown: CancellationToken) {
        tokio::spawn(tcp::serve(self.tcp, self.handler, shutdown.clone()));
        tokio::select! {
            () = shutdown.cancelled() => {
                if let Err(error) = self.server.shutdown_gracefully().await {
                    tracing::debug!(%error, "cluster DNS: shutdown failed");
                }
            }
            ended = self.server.block_until_done() => match ended {
                Ok(()) => tracing::error!("cluster DNS: server ended unexpectedly"),
                Err(error) => tracing::error!(%error, "cluster DNS: server ended unexpectedly"),
            },
        }
    }
}
