//! Open connections with the certificates of their peers, so that they can be closed when those are no longer
//! trusted.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown};
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Returns whether a certificate chain, presented at the given time, is still trusted.
pub type CertificateCheck<'c> = dyn Fn(&[CertificateDer<'_>], UnixTime) -> bool + 'c;

/// One connection.
pub(super) struct Connection {
    chain: Vec<CertificateDer<'static>>,
    /// Time at which the chain was presented.
    presented_at: UnixTime,
    /// Duplicate of the connection's socket; closed with the connection.
    socket: OwnedFd,
}

/// All open connections.
#[derive(Default)]
pub(crate) struct Connections(Mutex<Vec<Weak<Connection>>>);

impl Connections {
    /// Registers a connection for as long as it is open.
    pub(super) fn add<S>(
        &self,
        stream: S,
        socket: impl Fn(&S) -> &TcpStream,
        chain: impl Fn(&S) -> Option<&[CertificateDer<'static>]>,
    ) -> io::Result<TrackedStream<S>> {
        let chain = chain(&stream).unwrap_or_default().to_vec();
        let socket = rustix::io::fcntl_dupfd_cloexec(socket(&stream), 0)?;
        let connection = Arc::new(Connection { chain, presented_at: UnixTime::now(), socket });
        let mut all = self.0.lock();
        all.retain(|connection| connection.strong_count() > 0);
        all.push(Arc::downgrade(&connection));
        Ok(TrackedStream { stream, _connection: connection })
    }

    /// Closes the connections whose certificates are no longer trusted.
    pub(super) fn close_untrusted(&self, is_trusted: &CertificateCheck<'_>) {
        let all: Vec<Arc<Connection>> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        for connection in all.iter().filter(|open| !is_trusted(&open.chain, open.presented_at)) {
            tracing::info!("closing a peer's connection: the CA of its certificate was removed");
            if let Err(error) = shutdown(&connection.socket, Shutdown::Both) {
                // The connection has already ended.
                tracing::debug!(%error, "cannot close a peer's connection");
            }
        }
    }
}

/// Registered connection.
pub(super) struct TrackedStream<S> {
    stream: S,
    _connection: Arc<Connection>,
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
