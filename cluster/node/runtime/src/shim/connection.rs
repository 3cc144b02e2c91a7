//! A connection of the agent: receives requests and sends replies without blocking.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::event::PollFlags;

use super::streams::{Interests, Ready};
use crate::sys::scm_rights;
use crate::wire::{self, Reply, Request};

/// Maximum number of bytes queued for an agent that does not read. Beyond it, the connection is closed, and
/// the agent has to reconnect.
const MAX_BACKLOG: usize = 16 << 20;
const CHUNK: usize = 16 << 10;

/// A connection of the agent.
pub struct Connection {
    stream: UnixStream,
    incoming: Vec<u8>,
    descriptors: Vec<OwnedFd>,
    outgoing: Vec<u8>,
    /// Subscribed to events.
    pub watching: bool,
    /// Process started by `Exec` on this connection, while it is running.
    pub exec: Option<i32>,
    /// Outputs of that process if it is persistent. The agent reads them until it closes the connection.
    pub exec_outputs: Option<Vec<OwnedFd>>,
    /// Closed by either side.
    pub closed: bool,
}

impl Connection {
    /// Uses an accepted connection.
    pub fn new(stream: UnixStream) -> io::Result<Connection> {
        stream.set_nonblocking(true)?;
        Ok(Connection {
            stream,
            incoming: Vec::new(),
            descriptors: Vec::new(),
            outgoing: Vec::new(),
            watching: false,
            exec: None,
            exec_outputs: None,
            closed: false,
        })
    }

    /// Adds the events to poll for.
    pub fn interests<'a>(&'a self, into: &mut Interests<'a>) {
        let out = if self.outgoing.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
        into.push((self.stream.as_fd(), PollFlags::IN | out));
    }

    /// Reads and writes without blocking; returns complete requests with their descriptors.
    pub fn service(&mut self, ready: &Ready) -> Vec<(Request, Vec<OwnedFd>)> {
        if ready.writable(&self.stream) {
            self.flush();
        }
        if !ready.readable(&self.stream) {
            return Vec::new();
        }
        self.closed |= !self.read();
        let mut requests = Vec::new();
        loop {
            match wire::decode(&mut self.incoming) {
                Ok(Some(request)) => requests.push((request, std::mem::take(&mut self.descriptors))),
                Ok(None) => return requests,
                Err(e) => {
                    note!("connection of the agent: {e}");
                    self.closed = true;
                    return requests;
                }
            }
        }
    }

    /// Reads all available data; returns false if the other side has closed the connection.
    fn read(&mut self) -> bool {
        let mut chunk = [0; CHUNK];
        loop {
            match scm_rights::receive(&self.stream, &mut chunk, &mut self.descriptors) {
                Ok(0) => return false,
                Ok(count) => self.incoming.extend_from_slice(&chunk[..count]),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return true,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return false,
            }
        }
    }

    /// Sends a reply.
    pub fn reply(&mut self, reply: &Reply) {
        match wire::encode(reply) {
            Ok(frame) if self.outgoing.len() + frame.len() <= MAX_BACKLOG => {
                self.outgoing.extend_from_slice(&frame);
                self.flush();
            }
            Ok(_) => self.closed = true,
            Err(e) => {
                note!("connection of the agent: {e}");
                self.closed = true;
            }
        }
    }

    /// Sends a reply with a descriptor. Only for the first reply of a connection, when nothing is queued.
    pub fn reply_with(&mut self, reply: &Reply, fd: &OwnedFd) {
        let sent = wire::encode(reply).and_then(|frame| {
            let count = scm_rights::send(&self.stream, &frame, &[fd.as_fd()])?;
            self.outgoing.extend_from_slice(&frame[count..]);
            Ok(())
        });
        self.closed |= sent.is_err();
    }

    fn flush(&mut self) {
        while !self.outgoing.is_empty() {
            match scm_rights::send(&self.stream, &self.outgoing, &[]) {
                Ok(count) => drop(self.outgoing.drain(..count)),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.closed = true;
                    return;
                }
            }
        }
    }
}
