//! Joins two connections. Data read from one side is always written to the other, however the first side ended.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A read of TLS returns at most one record, which has this size.
const RECORD_BYTES: usize = 16 << 10;
/// TLS sends at most this much with one system call.
const BATCH_BYTES: usize = 64 << 10;

/// Copies bytes in both directions. If one side shuts down or fails, its last bytes are delivered and the write half
/// of the other side is shut down. Returns when both directions have ended or the client has disconnected.
pub async fn join<C, A>(client: C, agent: A)
where
    C: AsyncRead + AsyncWrite,
    A: AsyncRead + AsyncWrite,
{
    let (from_client, mut to_client) = tokio::io::split(client);
    let (from_agent, mut to_agent) = tokio::io::split(agent);
    let up = async {
        // An agent that does not read any more may still have sent a response.
        if let Err(error) = copy_and_shutdown(from_client, &mut to_agent).await {
            tracing::debug!(%error, "session: to the agent");
        }
        Ok::<(), io::Error>(())
    };
    let down = copy_and_shutdown(from_agent, &mut to_client);
    if let Err(error) = tokio::try_join!(up, down) {
        tracing::debug!(%error, "session: to the client");
    }
}

/// Copies until the end of input, then shuts down the output. Returns only write errors: peers close connections without a
/// TLS `close_notify` alert, or reset them after closing.
async fn copy_and_shutdown<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    mut from: R,
    to: &mut W,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(RECORD_BYTES);
    while let Ok(1..) = from
        .read_buf(&mut buffer)
        .await
        .inspect_err(|error| tracing::debug!(%error, "session: connection lost"))
    {
        // Adds what has arrived already. The next read meets an end or an error again.
        while (RECORD_BYTES / 2..=BATCH_BYTES - RECORD_BYTES).contains(&buffer.len()) {
            buffer.reserve_exact(BATCH_BYTES - buffer.len());
            tokio::select! {
                biased;
                Ok(1..) = from.read_buf(&mut buffer) => {}
                () = std::future::ready(()) => break,
            }
        }
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::{DuplexStream, ReadBuf};

    use super::*;

    /// An agent that sends `words`, then fails, and never reads.
    struct Agent(&'static [u8]);

    impl AsyncRead for Agent {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            into: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            if self.0.is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            let count = self.0.len().min(into.remaining()).min(7);
            into.put_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for Agent {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn data_sent_before_an_agent_error_is_delivered() {
        const RESPONSE: &[u8] = b"more than the client takes at once, by far";
        // The client is slow: its buffer holds three bytes.
        let (mut client, server): (DuplexStream, DuplexStream) = tokio::io::duplex(3);
        let session = tokio::spawn(join(server, Agent(RESPONSE)));
        client.write_all(b"x").await.unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, RESPONSE);
        drop(client);
        session.await.unwrap();
    }

    #[tokio::test]
    async fn session_ends_when_the_client_disconnects() {
        let (client, server) = tokio::io::duplex(3);
        drop(client);
        // This agent never sends anything.
        let (_silent, agent) = tokio::io::duplex(3);
        let session = tokio::spawn(join(server, agent));
        drop(_silent);
        session.await.unwrap();
    }
}
