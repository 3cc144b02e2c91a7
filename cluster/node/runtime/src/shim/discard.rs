//! Reads and discards the output of persistent commands of `Exec` whose connection has closed. Without a reader, a write
//! to a pipe raises SIGPIPE, and a terminal hangs up.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::PollFlags;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::streams::{Interests, Ready};
use crate::sys;

/// Maximum number of streams; a command has up to two. Further ones are closed.
const MAX_STREAMS: usize = 2000;
/// Size in bytes and interval of the reads, which limit their cost for the shim.
const CHUNK: usize = 64 << 10;
const READ_INTERVAL: Duration = Duration::from_millis(5);

/// Opens another reading end of a pipe, given its writing end.
pub fn open_reader(pipe: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(sys::fd_path(pipe), flags, Mode::empty())?)
}

/// Pipes and terminals that are read until their last writer has closed them.
#[derive(Default)]
pub struct DiscardedOutput {
    streams: Vec<OwnedFd>,
    paused_until: Option<Instant>,
}

impl DiscardedOutput {
    /// Takes over the outputs of a command.
    pub fn add(&mut self, streams: Vec<OwnedFd>) {
        for stream in streams {
            if self.streams.len() >= MAX_STREAMS {
                note!("exec stream closed: too many commands without a client");
            } else if let Err(e) = rustix::io::ioctl_fionbio(&stream, true) {
                note!("exec stream closed: {e}");
            } else {
                self.streams.push(stream);
            }
        }
    }

    /// Adds the events to poll for.
    pub fn interests<'a>(&'a self, into: &mut Interests<'a>) {
        if self.paused_until.is_none() {
            into.extend(self.streams.iter().map(|stream| (stream.as_fd(), PollFlags::IN)));
        }
    }

    /// Returns the time at which the streams are polled again.
    pub fn deadline(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Reads once from each stream that is ready, and closes those that have ended.
    pub fn service(&mut self, ready: &Ready, now: Instant) {
        self.paused_until.take_if(|until| *until <= now);
        self.streams.retain(|stream| {
            if !ready.readable(stream) {
                return true;
            }
            self.paused_until = Some(now + READ_INTERVAL);
            // For a terminal without processes, the error is EIO.
            matches!(
                rustix::io::read(stream, &mut vec![0; CHUNK][..]),
                Ok(1..) | Err(Errno::AGAIN | Errno::INTR)
            )
        });
    }
}
