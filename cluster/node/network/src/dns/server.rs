//! Cluster DNS server: answers the queries of both sockets, and those over UDP in particular.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::RwLock;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::handler::Handler;
use super::protocol::Sockets;
use super::routes::Routes;
use super::tcp;
use super::upstream::Transport;
use super::zone::Zone;
use crate::metrics::DnsMetrics;

/// Maximum size of a query over UDP.
const MAX_QUERY_BYTES: usize = 4096;
/// Time for the queries in progress after a shutdown. Clients have sent theirs again by then.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Zone and routes.
pub struct DnsServerConfig {
    pub zone: Arc<RwLock<Zone>>,
    /// Set once the zone contains all Services.
    pub loaded: watch::Receiver<bool>,
    pub routes: watch::Receiver<Arc<Routes>>,
    pub metrics: DnsMetrics,
}

/// A DNS server with bound sockets.
pub struct DnsServer {
    udp: UdpSocket,
    tcp: TcpListener,
    handler: Handler,
}

impl DnsServer {
    pub fn new(sockets: &Sockets, config: DnsServerConfig) -> io::Result<Self> {
        Ok(Self {
            udp: UdpSocket::from_std(sockets.udp.try_clone()?)?,
            tcp: TcpListener::from_std(sockets.tcp.try_clone()?)?,
            handler: Handler::new(config.zone, config.loaded, config.routes, config.metrics),
        })
    }

    /// Serves requests until `shutdown` is cancelled, then answers those that it has received. Later ones stay in the sockets,
    /// for the next process.
    pub async fn run(self, shutdown: CancellationToken) {
        let tasks = TaskTracker::new();
        let udp = serve_udp(Arc::new(self.udp), &self.handler, &tasks);
        let tcp = tcp::serve(self.tcp, &self.handler, &tasks, &shutdown);
        shutdown.run_until_cancelled(futures::future::join(udp, tcp)).await;
        tasks.close();
        if tokio::time::timeout(DRAIN_TIMEOUT, tasks.wait()).await.is_err() {
            tracing::debug!(
                left = tasks.len(),
                "cluster DNS: ending with unanswered queries or open connections"
            );
        }
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, handler: &Handler, tasks: &TaskTracker) {
    let handler = Arc::new(handler.clone());
    let mut buffer = vec![0; MAX_QUERY_BYTES];
    loop {
        let (len, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "cluster DNS: cannot receive a query");
                continue;
            }
        };
        let socket = socket.clone();
        let handler = handler.clone();
        let query = buffer[..len].to_vec();
        let mut answer = Box::pin(async move {
            let Some(response) = handler.respond(&query, client, Transport::Udp).await else { return };
            if let Err(error) = socket.send_to(&response, client).await {
                tracing::debug!(%client, %error, "cluster DNS: cannot send a response");
            }
        });
        // Most queries are answered without waiting.
        if answer.as_mut().now_or_never().is_none() {
            tasks.spawn(answer);
        }
    }
}
