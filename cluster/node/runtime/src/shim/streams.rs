//! Copies a container's output to its log file and attached clients, and their input to the container.
//!
//! A client that reads slowly slows down the container, as a terminal does. It loses no output.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::buffer::spare_capacity;
use rustix::event::PollFlags;
use rustix::pipe::{fcntl_getpipe_size, fcntl_setpipe_size};

use super::log::{LogFile, Stream};

/// Maximum number of bytes per read.
const CHUNK: usize = 64 << 10;
/// Number of bytes queued for a client or for the container's input at which their source is no longer read.
const HIGH_WATER: usize = 256 << 10;
/// Largest size of a pipe in bytes that needs no privilege, by default.
const MAX_PLAIN_PIPE: usize = 1 << 20;

/// Results of `poll` by descriptor.
#[derive(Default)]
pub struct Ready(pub HashMap<RawFd, PollFlags>);

impl Ready {
    /// Returns whether a read would not block: there is data, the end, or an error.
    pub fn readable(&self, fd: impl AsFd) -> bool {
        self.get(fd).intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR)
    }

    /// Returns whether a write would not block or would fail.
    pub fn writable(&self, fd: impl AsFd) -> bool {
        self.get(fd).intersects(PollFlags::OUT | PollFlags::ERR | PollFlags::HUP)
    }

    /// Returns whether the other side is closed.
    pub fn broken(&self, fd: impl AsFd) -> bool {
        self.get(fd).intersects(PollFlags::ERR)
    }

    fn get(&self, fd: impl AsFd) -> PollFlags {
        self.0.get(&fd.as_fd().as_raw_fd()).copied().unwrap_or(PollFlags::empty())
    }
}

/// Descriptors and events to poll for.
pub type Interests<'a> = Vec<(BorrowedFd<'a>, PollFlags)>;

/// The shim's ends of a container's streams.
#[derive(Default)]
pub struct StreamEnds {
    /// Reading end of standard output.
    pub stdout: Option<OwnedFd>,
    /// Reading end of standard error.
    pub stderr: Option<OwnedFd>,
    /// Master of the terminal, which replaces the other streams.
    pub master: Option<OwnedFd>,
    /// Writing end of standard input, kept open for clients.
    pub stdin: Option<OwnedFd>,
}

/// Data queued for a descriptor.
struct OutputQueue {
    fd: Option<OwnedFd>,
    pending: Vec<u8>,
}

impl OutputQueue {
    fn new(fd: Option<OwnedFd>) -> OutputQueue {
        OutputQueue { fd, pending: Vec::new() }
    }

    fn push(&mut self, bytes: &[u8]) {
        if self.fd.is_some() {
            self.pending.extend_from_slice(bytes);
            self.flush();
        }
    }

    fn flush(&mut self) {
        let Some(fd) = &self.fd else { return };
        while !self.pending.is_empty() {
            match rustix::io::write(fd, &self.pending) {
                Ok(count) => drop(self.pending.drain(..count)),
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN) => return,
                Err(_) => return self.close(),
            }
        }
    }

    fn close(&mut self) {
        self.fd = None;
        self.pending.clear();
    }

    fn is_full(&self) -> bool {
        self.pending.len() >= HIGH_WATER
    }

    /// Moves the queue into the client's pipe, where it outlives the container and this shim.
    fn flush_into_larger_pipe(&mut self) {
        let Some(fd) = self.fd.as_ref().filter(|_| !self.pending.is_empty()) else { return };
        let resized = fcntl_getpipe_size(fd)
            .and_then(|size| fcntl_setpipe_size(fd, size + self.pending.len()))
            .or_else(|_| fcntl_setpipe_size(fd, MAX_PLAIN_PIPE));
        self.flush();
        if !self.pending.is_empty() {
            let left = self.pending.len();
            note!("attach: {left} bytes are lost unless they are read before the pod ends: {resized:?}");
        }
    }

    /// Polls even if no data is queued, to detect that the other side was closed.
    fn interest<'a>(&'a self, into: &mut Interests<'a>) {
        if let Some(fd) = &self.fd {
            let flags = if self.pending.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
            into.push((fd.as_fd(), flags));
        }
    }

    fn service(&mut self, ready: &Ready) {
        if let Some(fd) = &self.fd {
            if ready.broken(fd) {
                self.close();
            } else if ready.writable(fd) {
                self.flush();
            }
        }
    }
}

/// An attached client.
struct Client {
    out: OutputQueue,
    err: OutputQueue,
    input: Option<OwnedFd>,
}

/// All streams of a container.
pub struct Streams {
    ends: StreamEnds,
    stdin_once: bool,
    to_stdin: Vec<u8>,
    close_stdin: bool,
    log: LogFile,
    clients: Vec<Client>,
    ended: bool,
}

impl Streams {
    /// Starts copying.
    pub fn new(ends: StreamEnds, log: LogFile, stdin_once: bool) -> io::Result<Streams> {
        for fd in [&ends.stdout, &ends.stderr, &ends.master, &ends.stdin].into_iter().flatten() {
            rustix::io::ioctl_fionbio(fd, true)?;
        }
        let clients = Vec::new();
        Ok(Streams { ends, stdin_once, to_stdin: Vec::new(), close_stdin: false, log, clients, ended: false })
    }

    /// Attaches a client.
    pub fn attach(&mut self, out: OwnedFd, err: Option<OwnedFd>, input: Option<OwnedFd>) -> io::Result<()> {
        for fd in [Some(&out), err.as_ref(), input.as_ref()].into_iter().flatten() {
            rustix::io::ioctl_fionbio(fd, true)?;
        }
        self.clients.push(Client { out: OutputQueue::new(Some(out)), err: OutputQueue::new(err), input });
        Ok(())
    }

    /// Returns the master of the terminal.
    pub fn master(&self) -> Option<&OwnedFd> {
        self.ends.master.as_ref()
    }

    /// Returns whether the container has exited and all clients are served.
    pub fn is_idle(&self) -> bool {
        self.ended && self.clients.is_empty()
    }

    /// Adds the events to poll for.
    pub fn interests<'a>(&'a self, into: &mut Interests<'a>) {
        let any_client_full = self.clients.iter().any(|c| c.out.is_full() || c.err.is_full());
        for end in [&self.ends.stdout, &self.ends.stderr, &self.ends.master].into_iter().flatten() {
            let terminal_input = self.ends.master.is_some() && !self.to_stdin.is_empty();
            let mut flags = if any_client_full { PollFlags::empty() } else { PollFlags::IN };
            if terminal_input {
                flags |= PollFlags::OUT;
            }
            if !flags.is_empty() {
                into.push((end.as_fd(), flags));
            }
        }
        if let Some(stdin) = self.ends.stdin.as_ref().filter(|_| !self.to_stdin.is_empty()) {
            into.push((stdin.as_fd(), PollFlags::OUT));
        }
        for client in &self.clients {
            client.out.interest(into);
            client.err.interest(into);
            if let Some(input) = client.input.as_ref().filter(|_| self.to_stdin.len() < HIGH_WATER) {
                into.push((input.as_fd(), PollFlags::IN));
            }
        }
    }

    /// Copies all available data.
    pub fn service(&mut self, ready: &Ready) {
        for client in &mut self.clients {
            client.out.service(ready);
            client.err.service(ready);
        }
        self.read_input(ready);
        self.write_stdin();
        self.read_output(|fd| ready.readable(fd));
        self.drop_finished_clients();
    }

    fn drop_finished_clients(&mut self) {
        let ended = self.ended;
        self.clients.retain(|c| {
            let flushed = c.out.pending.is_empty() && c.err.pending.is_empty();
            c.out.fd.is_some() && !(ended && flushed)
        });
    }

    fn read_input(&mut self, ready: &Ready) {
        let mut closed = false;
        for client in &mut self.clients {
            let Some(input) = client.input.as_ref().filter(|fd| ready.readable(fd)) else { continue };
            self.to_stdin.reserve(CHUNK);
            match rustix::io::read(input, spare_capacity(&mut self.to_stdin)) {
                Ok(0) => {
                    client.input = None;
                    closed = true;
                }
                Ok(_) => {}
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
                Err(_) => client.input = None,
            }
        }
        self.close_stdin |= closed && self.stdin_once;
    }

    fn write_stdin(&mut self) {
        let Some(fd) = self.ends.stdin.as_ref().or(self.ends.master.as_ref()) else {
            self.to_stdin.clear();
            return;
        };
        while !self.to_stdin.is_empty() {
            match rustix::io::write(fd, &self.to_stdin) {
                Ok(count) => drop(self.to_stdin.drain(..count)),
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN) => return,
                Err(_) => {
                    // The container has closed its input: discard data for it.
                    self.to_stdin.clear();
                    self.ends.stdin = None;
                    return;
                }
            }
        }
        if self.close_stdin {
            self.ends.stdin = None;
        }
    }

    /// Reads once from each stream; returns whether there was any data.
    fn read_output(&mut self, wanted: impl Fn(BorrowedFd<'_>) -> bool) -> bool {
        let read = |end: &mut Option<OwnedFd>| {
            let fd = end.as_ref().filter(|fd| wanted(fd.as_fd()))?;
            let mut chunk = Vec::with_capacity(CHUNK);
            match rustix::io::read(fd, spare_capacity(&mut chunk)) {
                Ok(count) if count > 0 => return Some(chunk),
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
                // End of the stream; for a terminal without processes, the error is EIO.
                _ => *end = None,
            }
            None
        };
        let stdout = read(&mut self.ends.stdout).or_else(|| read(&mut self.ends.master));
        let stderr = read(&mut self.ends.stderr);
        let any = stdout.is_some() || stderr.is_some();
        if let Some(bytes) = stdout {
            self.log.write(Stream::Stdout, &bytes);
            self.clients.iter_mut().for_each(|c| c.out.push(&bytes));
        }
        if let Some(bytes) = stderr {
            self.log.write(Stream::Stderr, &bytes);
            self.clients.iter_mut().for_each(|c| c.err.push(&bytes));
        }
        any
    }

    /// Handles the exit of the container: reads the rest of the pipes and closes all streams.
    pub fn finish(&mut self) {
        // A pipe holds at most 1 MiB, unless a privileged process has enlarged it, and it has no writer any
        // more.
        let mut chunks = 0..(4 << 20) / CHUNK;
        while self.read_output(|_| true) && chunks.next().is_some() {}
        self.ends = StreamEnds::default();
        self.log.finish(Stream::Stdout);
        self.log.finish(Stream::Stderr);
        self.ended = true;
        for client in &mut self.clients {
            client.out.flush_into_larger_pipe();
            client.err.flush_into_larger_pipe();
        }
        self.drop_finished_clients();
    }
}
