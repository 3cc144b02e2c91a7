//! Relays the DNS queries of a local cluster to a name server that only the host reaches.
//!
//! Invariant: it listens only in the cluster's network, and connects only to that name server.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;

use crate::host::netns;

/// Limit of open queries over UDP, and of connections. Further ones are dropped, and clients repeat them.
const OPEN_MAX: usize = 256;
/// Lifetime of a query or a connection.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MESSAGE_BYTES: usize = 64 << 10;

/// Listens on `address` in the network namespace, and relays to the loopback address `server` in the background.
pub fn start(namespace: &Path, address: SocketAddr, server: SocketAddr) -> Result<()> {
    let (socket, listener) = netns::run_in(namespace, move || {
        Ok((std::net::UdpSocket::bind(address)?, std::net::TcpListener::bind(address)?))
    })?;
    socket.set_nonblocking(true)?;
    listener.set_nonblocking(true)?;
    tokio::spawn(serve_udp(Arc::new(UdpSocket::from_std(socket)?), server));
    tokio::spawn(serve_tcp(TcpListener::from_std(listener)?, server));
    Ok(())
}

async fn serve_udp(socket: Arc<UdpSocket>, server: SocketAddr) {
    let open = Arc::new(Semaphore::new(OPEN_MAX));
    let mut buffer = vec![0_u8; MESSAGE_BYTES];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, client)) => {
                spawn(&open, relay_query(socket.clone(), buffer[..length].to_vec(), client, server))
            }
            Err(error) => pause_after(error).await,
        }
    }
}

async fn serve_tcp(listener: TcpListener, server: SocketAddr) {
    let open = Arc::new(Semaphore::new(OPEN_MAX));
    loop {
        match listener.accept().await {
            Ok((client, _)) => spawn(&open, relay_connection(client, server)),
            Err(error) => pause_after(error).await,
        }
    }
}

async fn relay_query(
    socket: Arc<UdpSocket>,
    query: Vec<u8>,
    client: SocketAddr,
    server: SocketAddr,
) -> io::Result<()> {
    let upstream = UdpSocket::bind(if server.is_ipv4() { "127.0.0.1:0" } else { "[::1]:0" }).await?;
    upstream.connect(server).await?;
    upstream.send(&query).await?;
    let mut answer = vec![0_u8; MESSAGE_BYTES];
    let length = upstream.recv(&mut answer).await?;
    socket.send_to(&answer[..length], client).await.map(drop)
}

async fn relay_connection(mut client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let mut upstream = TcpStream::connect(server).await?;
    tokio::io::copy_bidirectional(&mut client, &mut upstream).await.map(drop)
}

fn spawn(open: &Arc<Semaphore>, relay: impl Future<Output = io::Result<()>> + Send + 'static) {
    let Ok(permit) = open.clone().try_acquire_owned() else { return };
    tokio::spawn(async move {
        let result = tokio::time::timeout(TIMEOUT, relay).await;
        tracing::debug!(?result, "DNS query relayed");
        drop(permit);
    });
}

async fn pause_after(error: io::Error) {
    tracing::warn!(%error, "receiving a DNS query failed");
    tokio::time::sleep(RETRY_DELAY).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unanswered_query_does_not_hold_up_the_next() {
        let bind = || async { UdpSocket::bind("127.0.0.1:0").await.unwrap() };
        let (client, relay, server) = (bind().await, bind().await, bind().await);
        client.connect(relay.local_addr().unwrap()).await.unwrap();
        tokio::spawn(serve_udp(Arc::new(relay), server.local_addr().unwrap()));
        let mut message = [0_u8; 1];
        client.send(b"a").await.unwrap();
        server.recv_from(&mut message).await.unwrap();
        client.send(b"b").await.unwrap();
        let (_, sender) = server.recv_from(&mut message).await.unwrap();
        server.send_to(&message.to_ascii_uppercase(), sender).await.unwrap();
        client.recv(&mut message).await.unwrap();
        assert_eq!(&message, b"B");
    }
}
