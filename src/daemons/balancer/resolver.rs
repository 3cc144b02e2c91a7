//! Relays the DNS queries of a local cluster to the current name servers of the host. These can be on a loopback address, or
//! behind a VPN, and change when a laptop joins another network.
//!
//! Invariant: it listens only in the cluster's network, and connects only to those name servers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};

use crate::host::netns;
use crate::support::{config, private_files};

/// Limit of open queries over UDP, and of connections. Further ones are dropped, and clients repeat them.
const OPEN_MAX: usize = 256;
/// Lifetime of a query or a connection.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MESSAGE_BYTES: usize = 64 << 10;
/// Time after which the next name server is tried, too. The cluster DNS waits for one second.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(300);

type Servers = watch::Receiver<Vec<SocketAddr>>;

/// Listens on port 53 of `ip` in the network namespace, and relays in the background. `of_nodes` is kept as a copy of the
/// host's resolv.conf with that address as its name server.
pub fn start(namespace: &Path, ip: IpAddr, of_nodes: PathBuf) -> Result<()> {
    let servers = config::follow_name_servers(vec![config::RESOLV_CONF.into()], move || {
        let servers = config::name_servers(Path::new(config::RESOLV_CONF))?;
        // The file can be missing.
        let text = base::system_file::read(config::RESOLV_CONF).unwrap_or_default();
        private_files::write(&of_nodes, with_relay(&text, ip).as_bytes())?;
        Ok(servers)
    })?;
    let address = SocketAddr::new(ip, 53);
    let (socket, listener) = netns::run_in(namespace, move || {
        Ok((std::net::UdpSocket::bind(address)?, std::net::TcpListener::bind(address)?))
    })?;
    socket.set_nonblocking(true)?;
    listener.set_nonblocking(true)?;
    tokio::spawn(serve_udp(Arc::new(UdpSocket::from_std(socket)?), servers.clone()));
    tokio::spawn(serve_tcp(TcpListener::from_std(listener)?, servers));
    Ok(())
}

fn with_relay(text: &str, relay: IpAddr) -> String {
    let others: Vec<&str> =
        text.lines().filter(|line| !line.trim_start().starts_with("nameserver")).collect();
    format!("nameserver {relay}\n{}\n", others.join("\n"))
}

async fn serve_udp(socket: Arc<UdpSocket>, servers: Servers) {
    let open = Arc::new(Semaphore::new(OPEN_MAX));
    let mut buffer = vec![0_u8; MESSAGE_BYTES];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, client)) => spawn(
                &open,
                relay_query(socket.clone(), buffer[..length].to_vec(), client, servers.borrow().clone()),
            ),
            Err(error) => pause_after(error).await,
        }
    }
}

async fn serve_tcp(listener: TcpListener, servers: Servers) {
    let open = Arc::new(Semaphore::new(OPEN_MAX));
    loop {
        match listener.accept().await {
            Ok((client, _)) => spawn(&open, relay_connection(client, servers.borrow().clone())),
            Err(error) => pause_after(error).await,
        }
    }
}

async fn relay_query(
    socket: Arc<UdpSocket>,
    query: Vec<u8>,
    client: SocketAddr,
    servers: Vec<SocketAddr>,
) -> io::Result<()> {
    let answer = first_success(servers, |server| exchange(server, &query)).await?;
    socket.send_to(&answer, client).await.map(drop)
}

async fn exchange(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let upstream = UdpSocket::bind((any, 0)).await?;
    upstream.connect(server).await?;
    upstream.send(query).await?;
    let mut answer = Vec::with_capacity(MESSAGE_BYTES);
    upstream.recv_buf(&mut answer).await?;
    Ok(answer)
}

async fn relay_connection(mut client: TcpStream, servers: Vec<SocketAddr>) -> io::Result<()> {
    let mut upstream = first_success(servers, TcpStream::connect).await?;
    tokio::io::copy_bidirectional(&mut client, &mut upstream).await.map(drop)
}

/// Starts an attempt with one server after the other, without ending the earlier ones.
async fn first_success<T, F: Future<Output = io::Result<T>>>(
    servers: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut attempts = Vec::new();
    for (index, server) in (0..).zip(servers) {
        let attempt = attempt(server);
        attempts.push(Box::pin(async move {
            if index > 0 {
                tokio::time::sleep(NEXT_SERVER_DELAY * index).await;
            }
            attempt.await
        }));
    }
    if attempts.is_empty() {
        return Err(io::Error::other("the host has no name server"));
    }
    Ok(futures::future::select_ok(attempts).await?.0)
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

    #[test]
    fn only_the_name_servers_are_replaced() {
        let text = with_relay("search test\nnameserver 127.0.0.11\noptions ndots:0", [10, 200, 0, 1].into());
        assert_eq!(text, "nameserver 10.200.0.1\nsearch test\noptions ndots:0\n");
    }

    #[tokio::test]
    async fn a_silent_server_and_an_unanswered_query_do_not_hold_up_the_next() {
        let bind = || async { UdpSocket::bind("127.0.0.1:0").await.unwrap() };
        let (client, relay, server) = (bind().await, bind().await, bind().await);
        client.connect(relay.local_addr().unwrap()).await.unwrap();
        let silent = bind().await;
        let servers = [&silent, &server].map(|socket| socket.local_addr().unwrap());
        tokio::spawn(serve_udp(Arc::new(relay), watch::channel(servers.into()).1));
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
