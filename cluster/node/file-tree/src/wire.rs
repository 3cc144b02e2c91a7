//! Messages of a pass between machines: a length of four bytes, then bincode.
//!
//! The sender begins with `VERSION`. The receiver writes only when the sender waits for its answer, so a stream without
//! buffers cannot deadlock.

use std::io::{self, BufReader, Read, Write};
use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::inode::{Attributes, invalid};
use super::source::{Entry, Pass};

/// Version of the messages, of the types in them, and of the sizes of blocks, chunks and batches.
pub(super) const VERSION: u32 = 1;
const MAX_MESSAGE_BYTES: usize = 1 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// SHA-256 of a block.
pub(super) type Digest = [u8; 32];

/// Message of the sender.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// Type of the pass, and attributes of the root.
    Begin(Pass, Attributes),
    Entry(Entry),
    /// The answer is an `Option<Wanted>` for each entry of the batch. The changes of each wanted file follow.
    EndOfBatch,
    /// The answer is a `Digest` for each block of this chunk.
    Compare(Range<u64>),
    Hole(Range<u64>),
    /// The bytes follow the message.
    Data(Range<u64>),
    EndOfFile,
    /// The answer is `()`, when the receiver has completed the pass.
    End,
    Failed(String),
}

/// The receiver's copy of a file that may be outdated.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Wanted {
    /// Data at later offsets is sent without a comparison.
    pub retained_bytes: u64,
    /// Digest of a file of one block, which saves a round trip.
    pub digest: Option<Digest>,
}

pub(super) struct Wire<S> {
    stream: BufReader<S>,
    unsent: Vec<u8>,
    is_broken: bool,
}

impl<S: Read + Write> Wire<S> {
    pub fn new(stream: S) -> Self {
        Wire { stream: BufReader::with_capacity(BUFFER_BYTES, stream), unsent: Vec::new(), is_broken: false }
    }

    pub fn put(&mut self, value: &impl Serialize) -> io::Result<()> {
        let bytes = bincode::serde::encode_to_vec(value, config()).map_err(invalid)?;
        self.unsent.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.put_bytes(&bytes)
    }

    pub fn put_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.unsent.extend_from_slice(bytes);
        if self.unsent.len() < BUFFER_BYTES { Ok(()) } else { self.flush() }
    }

    /// Sends a value at once.
    pub fn send(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.put(value)?;
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        // Bytes after a partial write would be taken for the rest of its data.
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.stream.get_mut().write_all(&self.unsent)?;
        self.unsent.clear();
        self.is_broken = false;
        self.stream.get_mut().flush()
    }

    pub fn get<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut length = [0; 4];
        self.fill(&mut length)?;
        let bytes = self.get_bytes(u32::from_le_bytes(length) as usize)?;
        let (value, _) = bincode::serde::decode_from_slice(&bytes, config()).map_err(invalid)?;
        Ok(value)
    }

    pub fn get_bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        if length > MAX_MESSAGE_BYTES {
            return Err(invalid(format!("the other node sent a message of {length} bytes")));
        }
        let mut bytes = vec![0; length];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.stream.read_exact(bytes).map_err(|error| match error.kind() {
            kind @ io::ErrorKind::UnexpectedEof => {
                io::Error::new(kind, "the other node closed the connection")
            }
            _ => error,
        })
    }
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<MAX_MESSAGE_BYTES>()
}

pub(super) fn digest(block: &[u8]) -> Digest {
    let mut digest = Digest::default();
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, block).as_ref());
    digest
}
