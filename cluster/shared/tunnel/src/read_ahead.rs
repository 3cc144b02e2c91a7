//! A buffer below TLS for large transfers. rustls reads 4 KiB with each system call.
//!
//! Invariant: a connection that waits for data has no buffer.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

const BUFFER_BYTES: usize = 64 << 10;
/// Number of successive reads that fill the caller's buffer, after which a transfer counts as large.
const FULL_READS: u8 = 4;

pub struct ReadAhead<S> {
    pub stream: S,
    buffer: BytesMut,
    full_reads: u8,
}

impl<S> ReadAhead<S> {
    pub fn new(stream: S) -> Self {
        ReadAhead { stream, buffer: BytesMut::new(), full_reads: 0 }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let ReadAhead { stream, buffer, full_reads } = self.get_mut();
        if buffer.is_empty() {
            if *full_reads < FULL_READS {
                ready!(Pin::new(stream).poll_read(cx, into))?;
                *full_reads = if into.remaining() == 0 { *full_reads + 1 } else { 0 };
                return Poll::Ready(Ok(()));
            }
            let mut filled = BytesMut::with_capacity(BUFFER_BYTES);
            if ready!(pin!(stream.read_buf(&mut filled)).poll(cx))? < into.remaining() {
                *full_reads = 0;
            }
            *buffer = filled;
        }
        let count = buffer.len().min(into.remaining());
        into.put_slice(&buffer[..count]);
        buffer.advance(count);
        if buffer.is_empty() {
            *buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_large_transfer_is_read_ahead_and_all_bytes_arrive() {
        let sent = Vec::from_iter((0..200_000_u32).map(|number| (number % 251) as u8));
        let mut reader = ReadAhead::new(&sent[..]);
        let mut received = vec![0; 5 * 4096];
        for (block, taken) in
            received.chunks_mut(4096).zip([4096, 8192, 12_288, 16_384, 16_384 + BUFFER_BYTES])
        {
            reader.read_exact(block).await.unwrap();
            assert_eq!(sent.len() - reader.stream.len(), taken);
        }
        reader.read_to_end(&mut received).await.unwrap();
        assert!(received == sent && reader.buffer.capacity() == 0);
    }
}
