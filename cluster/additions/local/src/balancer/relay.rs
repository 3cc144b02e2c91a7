//! Forwards TCP connections from the host to any reachable API server.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::namespace::Namespace;

/// More than any TLS client sends before the server responds.
const MAX_HELLO_BYTES: usize = 64 << 10;
/// Time after which the next server is tried. The kernel accepts connections for a frozen one.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Accepts connections forever and distributes them round-robin among the reachable servers.
pub async fn serve(listener: TcpListener, namespace: Arc<Namespace>, servers: Vec<SocketAddr>) {
    let servers: Arc<[SocketAddr]> = servers.into();
    let mut first = 0_usize;
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                tokio::spawn(forward(client, namespace.clone(), servers.clone(), first));
                first = first.wrapping_add(1);
            }
            // Usually the limit of file descriptors is reached. The pause lets open connections end.
            Err(error) => {
                tracing::warn!(%error, "accepting a connection failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn forward(mut client: TcpStream, namespace: Arc<Namespace>, servers: Arc<[SocketAddr]>, first: usize) {
    // An error only means that the client has closed the connection, which the next read reports.
    let _ = client.set_nodelay(true);
    let mut hello = Vec::new();
    let mut attempts: VecDeque<_> =
        round_robin(&servers, first).map(|address| (address, RESPONSE_TIMEOUT)).collect();
    while let Some((address, limit)) = attempts.pop_front() {
        let responding = async {
            let mut server = namespace.connect(address).await?;
            std::io::Result::Ok(greet(&mut client, &mut server, &mut hello).await?.then_some(server))
        };
        let Ok(responded) = tokio::time::timeout(limit, responding).await else {
            tracing::debug!(%address, ?limit, "API server does not respond");
            // All servers may be slow, or the client.
            attempts.push_back((address, limit * 2));
            continue;
        };
        match responded {
            // An error only means that one side closed the connection; the other side is then closed, too.
            Ok(Some(mut server)) => {
                return drop(tokio::io::copy_bidirectional(&mut client, &mut server).await);
            }
            Ok(None) => return,
            Err(error) => tracing::debug!(%address, %error, "API server unreachable"),
        }
    }
    tracing::warn!("no API server is reachable");
}

/// Forwards the client's first bytes until the server responds; returns false if the client gives up before.
///
/// A server that stops closes the connections that it has not accepted yet. Those bytes are only the start of the TLS
/// handshake, so they are kept in `hello` for the next server.
async fn greet(client: &mut TcpStream, server: &mut TcpStream, hello: &mut Vec<u8>) -> std::io::Result<bool> {
    let mut sent = 0;
    let mut first_byte = [0];
    loop {
        server.write_all(&hello[sent..]).await?;
        sent = hello.len();
        tokio::select! {
            peeked = server.peek(&mut first_byte) => return match peeked? {
                0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
                _ => Ok(true),
            },
            read = client.read_buf(hello), if sent < MAX_HELLO_BYTES => if !read.is_ok_and(|length| length > 0) {
                return Ok(false);
            },
        }
    }
}

fn round_robin(servers: &[SocketAddr], first: usize) -> impl Iterator<Item = SocketAddr> {
    (0..servers.len()).map(move |step| servers[(first + step) % servers.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_that_a_server_closes_or_ignores_goes_to_the_next() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = bind().await;
        let stopping = bind().await;
        let frozen = bind().await;
        let healthy = bind().await;
        let mut client = TcpStream::connect(balancer.local_addr().unwrap()).await.unwrap();
        let servers = [&stopping, &frozen, &healthy].map(|server| server.local_addr().unwrap()).to_vec();
        tokio::spawn(serve(balancer, Arc::new(Namespace::enter(None).unwrap()), servers));
        client.write_u8(1).await.unwrap();
        assert_eq!(stopping.accept().await.unwrap().0.read_u8().await.unwrap(), 1);
        let exchange = async {
            let (mut server, _) = healthy.accept().await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 1);
            server.write_u8(2).await.unwrap();
            client.read_u8().await.unwrap()
        };
        assert_eq!(tokio::time::timeout(Duration::from_secs(30), exchange).await, Ok(2));
    }

    #[test]
    fn connections_start_at_the_next_server_and_try_each_once() {
        let servers: Vec<SocketAddr> = (1..=3).map(|n| SocketAddr::from(([10, 0, 0, n], 1))).collect();
        for first in 0..5 {
            let tried: Vec<_> = round_robin(&servers, first).collect();
            assert_eq!(tried[0], servers[first % 3]);
            let mut all = tried.clone();
            all.sort();
            assert_eq!(all, servers);
        }
    }
}
