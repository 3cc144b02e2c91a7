//! Connections and queries. Each has a new socket, because firewalls accept known flows.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use crate::addresses::family::Address;
use crate::kernel::netns;

/// Starts of overlapping attempts. The routes between new nodes appear sooner than TCP repeats a lost packet.
const ATTEMPTS_MS: [u64; 5] = [0, 100, 250, 500, 1000];
/// The kernel completes a handshake, however busy the listening process is.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The default timeout of resolvers.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// A DNS header without its question. The cluster DNS responds with FORMERR whatever its Corefile says, and neither logs
/// nor counts it.
const QUERY: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];

/// Returns the index of the first destination that accepts a connection from a namespace. The outer error is a failure to try.
pub async fn connect(from: &File, destinations: Vec<SocketAddr>) -> io::Result<io::Result<usize>> {
    if destinations.is_empty() {
        return Ok(Err(io::ErrorKind::NotFound.into()));
    }
    netns::run(from, move || connect_any(destinations)).await
}

/// Returns for each destination whether it accepts a connection from a namespace.
pub async fn connect_each(from: &File, destinations: Vec<SocketAddr>) -> io::Result<Vec<bool>> {
    let connects = |to| async move { connect_any(vec![to]).await.is_ok() };
    netns::run(from, move || join_all(destinations.into_iter().map(connects))).await
}

async fn connect_any(destinations: Vec<SocketAddr>) -> io::Result<usize> {
    let connect = |(index, to): (usize, SocketAddr)| {
        Box::pin(repeat(CONNECT_TIMEOUT, move || async move { TcpStream::connect(to).await.map(|_| index) }))
    };
    Ok(select_ok(destinations.into_iter().enumerate().map(connect)).await?.0)
}

/// Waits for the response of a name server to a query from a namespace. The outer error is a failure to try.
pub async fn query(from: &File, server: SocketAddr) -> io::Result<io::Result<()>> {
    netns::run(from, move || repeat(QUERY_TIMEOUT, move || query_once(server))).await
}

async fn query_once(server: SocketAddr) -> io::Result<()> {
    let socket = UdpSocket::bind(SocketAddr::new(server.ip().family().unspecified(), 0)).await?;
    socket.connect(server).await?;
    socket.send(&QUERY).await?;
    socket.recv(&mut [0; QUERY.len()]).await.map(drop)
}

/// Returns whether a process accepts a connection and reacts to its end, which a frozen process does not.
pub async fn is_served(address: SocketAddr) -> bool {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    matches!(timeout(CONNECT_TIMEOUT, exchange).await, Ok(Ok(_)))
}

/// Returns the first success, or the last error. `limit` applies to each attempt.
async fn repeat<T, F: Future<Output = io::Result<T>>>(
    limit: Duration,
    attempt: impl Fn() -> F,
) -> io::Result<T> {
    let attempts = ATTEMPTS_MS.map(|delay_ms| {
        let attempt = attempt();
        Box::pin(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            timeout(limit, attempt).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        })
    });
    Ok(select_ok(attempts).await?.0)
}
