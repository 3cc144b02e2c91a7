//! Routes for agents of other nodes that cannot reach an API server. `/contact` reports this node's connectivity,
//! `/relay` is a connection to an API server. It leads nowhere else, and carries the other node's own TLS.
//! With `/machineProbes/NODE` the servers ask whether the machine of such a node answers this one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::limits::SessionGuard;
use super::response::{Body, json, text};
use crate::contact::neighbours::Neighbours;
use crate::contact::{ContactRecord, Report};

/// A connection without data for this long, in one direction, is closed. Clients send something every second.
const IDLE: Duration = Duration::from_secs(30);
const BUFFER: usize = 16 << 10;

/// Connects other nodes to the API servers.
pub struct Relay {
    pub record: Arc<ContactRecord>,
    /// `None` disables the relay.
    pub servers: Option<client::Servers>,
    pub neighbours: Arc<Neighbours>,
}

impl Relay {
    /// Connectivity of this node to the API servers.
    pub fn contact(&self) -> Response<Body> {
        let silence_ms = u64::try_from(self.record.silence().as_millis()).unwrap_or(u64::MAX);
        let is_direct = self.servers.as_ref().is_some_and(client::Servers::is_direct);
        json(&Report { silence_ms, is_direct })
    }

    /// Responds whether the machine of another node answers.
    pub async fn probe(&self, node: &str) -> Response<Body> {
        match self.neighbours.address(node) {
            Some(address) => json(&client::machine_probe::machine_answers(address).await),
            None => text(StatusCode::NOT_FOUND, "no other agent has this node name"),
        }
    }

    pub async fn serve(&self, request: Request<Body>, guard: SessionGuard) -> Response<Body> {
        let Some(servers) = &self.servers else {
            return text(
                StatusCode::SERVICE_UNAVAILABLE,
                "this node does not relay connections to the API servers",
            );
        };
        super::dial::pass_on(request, guard, servers.open(), |client, server| async {
            let (from_client, to_client) = tokio::io::split(client);
            let (from_server, to_server) = server.into_split();
            if let Err(error) = tokio::try_join!(copy(from_client, to_server), copy(from_server, to_client)) {
                tracing::debug!(%error, "relayed connection to an API server failed");
            }
        })
        .await
    }
}

/// Copies until the end of the stream, or until it is idle.
async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        let count = tokio::time::timeout(IDLE, from.read(&mut buffer)).await??;
        if count == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..count]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_closed() {
        let ((mut client, inside), (outside, mut server)) = (tokio::io::duplex(64), tokio::io::duplex(64));
        let copying = tokio::spawn(copy(inside, outside));
        client.write_all(b"ping").await.unwrap();
        let mut got = [0; 4];
        server.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"ping");
        let error = copying.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
