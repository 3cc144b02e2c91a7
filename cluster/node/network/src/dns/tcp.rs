//! Cluster DNS over TCP: a limited number of connections, each with one query at a time.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::handler::Handler;
use super::limiter::ClientLimiter;
use super::upstream::Transport;

/// Limits of open connections, in total and per client.
const MAX_CONNECTIONS: usize = 2000;
const MAX_CONNECTIONS_PER_CLIENT: usize = 500;
/// A client that sends no query for this long is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same after a response during a shutdown.
const LINGER: Duration = Duration::from_millis(100);
/// Delay after a failed `accept`, which may be due to too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections until the future is dropped. Connections beyond the limits are closed at once.
pub async fn serve(
    listener: TcpListener,
    handler: &Handler,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) {
    let limiter = ClientLimiter::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT);
    loop {
        let (stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cluster DNS: cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Some(permit) = limiter.try_acquire(client.ip()) else { continue };
        let handler = handler.clone();
        let shutdown = shutdown.clone();
        tasks.spawn(async move {
            let _permit = permit;
            if let Err(error) = serve_connection(stream, client, &handler, &shutdown).await {
                tracing::debug!(%client, %error, "cluster DNS: connection failed");
            }
        });
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    client: SocketAddr,
    handler: &Handler,
    shutdown: &CancellationToken,
) -> io::Result<()> {
    loop {
        let Ok(query) = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await else { return Ok(()) };
        let Some(query) = query? else { return Ok(()) };
        let Some(response) = handler.respond(&query, client, Transport::Tcp).await else { return Ok(()) };
        let len = u16::try_from(response.len()).map_err(io::Error::other)?;
        timeout(IDLE_TIMEOUT, stream.write_all(&[&len.to_be_bytes(), &response[..]].concat())).await??;
        // A client may have sent several queries at once, such as those for A and AAAA.
        if shutdown.is_cancelled() && timeout(LINGER, stream.peek(&mut [0])).await.is_err() {
            return Ok(());
        }
    }
}

/// Reads the next message; `None` if the client has closed the connection.
async fn read_message(stream: &mut TcpStream) -> io::Result<Option<Vec<u8>>> {
    let len = match stream.read_u16().await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        len => len?,
    };
    let mut message = vec![0; usize::from(len)];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}
