//! State of a simulated connection, which the network and the two sockets share.

use std::collections::VecDeque;
use std::task::Waker;

use bytes::Bytes;
use parking_lot::Mutex;
use store::MemberId;
use tokio::time::Instant;

/// Connection with two ends and two directions.
pub(super) struct Conn {
    pub members: [MemberId; 2],
    pub state: Mutex<ConnState>,
}

#[derive(Default)]
pub(super) struct ConnState {
    /// Data from each end to the other.
    pub directions: [Direction; 2],
    /// Ends at which the connection was reset.
    pub broken: [bool; 2],
    pub readers: [Option<Waker>; 2],
}

/// Data in one direction of a connection.
#[derive(Default)]
pub(super) struct Direction {
    pub chunks: VecDeque<Chunk>,
    /// The first chunk was read in part.
    pub partly_read: bool,
    pub closed: bool,
    pub last: Option<Instant>,
}

pub(super) struct Chunk {
    /// Time of arrival; `None` while the link is cut.
    pub at: Option<Instant>,
    pub bytes: Bytes,
}

impl Conn {
    /// Resets the connection at one end.
    pub fn reset(&self, end: usize) {
        let mut state = self.state.lock();
        state.broken[end] = true;
        let waker = state.readers[end].take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Direction {
    /// Inserts a chunk in the order of arrival, but not before a chunk that was read in part.
    pub fn insert(&mut self, at: Option<Instant>, bytes: Bytes) {
        let mut place = self.chunks.len();
        let first = usize::from(self.partly_read);
        if let Some(at) = at {
            while place > first && self.chunks[place - 1].at.is_some_and(|before| before > at) {
                place -= 1;
            }
        }
        self.chunks.insert(place, Chunk { at, bytes });
    }
}
