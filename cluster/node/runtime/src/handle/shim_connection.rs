//! The agent's end of a connection to a shim.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use tokio::io::Interest;
use tokio::net::UnixStream;

use crate::sys::{self, scm_rights};
use crate::wire::{self, Reply, Request};

/// Maximum number of bytes per read.
const CHUNK: usize = 16 << 10;

/// A connection to a shim.
pub struct ShimConnection {
    stream: UnixStream,
    buffer: Vec<u8>,
    /// Received descriptors that were not taken yet.
    pub descriptors: Vec<OwnedFd>,
}

impl ShimConnection {
    /// Connects through the descriptor of the sandbox's directory, because its path may exceed the length of
    /// a socket address.
    pub async fn open(dir: &OwnedFd) -> io::Result<ShimConnection> {
        Ok(ShimConnection::new(UnixStream::connect(sys::fd_path(dir).join(wire::SOCKET)).await?))
    }

    /// Uses a connected socket.
    pub fn new(stream: UnixStream) -> ShimConnection {
        ShimConnection { stream, buffer: Vec::new(), descriptors: Vec::new() }
    }

    /// Sends a request with descriptors.
    pub async fn send(&mut self, request: &Request, fds: &[BorrowedFd<'_>]) -> io::Result<()> {
        let frame = wire::encode(request)?;
        let mut sent = 0;
        while sent < frame.len() {
            let fds = if sent == 0 { fds } else { &[] };
            let write = || scm_rights::send(self.stream.as_fd(), &frame[sent..], fds);
            sent += self.stream.async_io(Interest::WRITABLE, write).await?;
        }
        Ok(())
    }

    /// Returns another descriptor of the socket, which keeps the connection open.
    pub fn duplicate(&self) -> io::Result<OwnedFd> {
        self.stream.as_fd().try_clone_to_owned()
    }

    /// Lets the peer read the end of the stream. It can still reply.
    pub fn close_sending(&self) -> io::Result<()> {
        Ok(rustix::net::shutdown(&self.stream, rustix::net::Shutdown::Write)?)
    }

    /// Returns the next reply; `None` if the shim has closed the connection. Cancel safe.
    pub async fn next(&mut self) -> io::Result<Option<Reply>> {
        loop {
            if let Some(reply) = wire::decode(&mut self.buffer)? {
                return Ok(Some(reply));
            }
            let ShimConnection { stream, buffer, descriptors } = self;
            // The buffer exists only while there is data to read: most connections, one for each pod, are
            // idle and wait for events.
            let read = || {
                let mut chunk = [0; CHUNK];
                let count = scm_rights::receive(stream.as_fd(), &mut chunk, descriptors)?;
                buffer.extend_from_slice(&chunk[..count]);
                Ok(count)
            };
            match stream.async_io(Interest::READABLE, read).await {
                Ok(0) => return Ok(None),
                Err(e) if e.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
                Err(e) => return Err(e),
                Ok(_) => {}
            }
        }
    }

    /// Returns the next reply; fails if the connection was closed.
    pub async fn reply(&mut self) -> io::Result<Reply> {
        let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "the shim has closed the connection");
        self.next().await?.ok_or_else(closed)
    }
}
