//! Writes chunks into files, in parallel. Neighbours in a pack share a request.

use std::os::unix::fs::FileExt;
use std::sync::{Arc, LazyLock};
use std::{io, thread};

use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use super::node::CHUNK_BYTES;
use super::session::{MAX_CPUS, checksum};
use super::stored::{Chunk, Stored};
use crate::tree::{Inode, invalid};

/// The chunks of a request begin in one aligned window of their pack, with limited gaps between them.
const WINDOW_BYTES: u64 = 1 << 20;
const MAX_GAP_BYTES: u64 = 128 << 10;
/// Size of the smallest hole.
const BLOCK_BYTES: usize = 4096;

static ZEROS: LazyLock<Id> = LazyLock::new(|| checksum(&vec![0; CHUNK_BYTES]));

/// A chunk with its place in a file, which has its final size.
pub(super) struct Piece {
    pub file: Arc<Inode>,
    pub offset: u64,
    pub chunk: Chunk,
}

impl Piece {
    pub fn is_present(&self) -> io::Result<bool> {
        if self.is_new() {
            return Ok(self.chunk.bytes == CHUNK_BYTES as u64 && self.chunk.id == *ZEROS);
        }
        Ok(checksum(&self.present()?) == self.chunk.id)
    }

    /// Returns `true` if the file ended before this piece when it was opened.
    fn is_new(&self) -> bool {
        self.offset >= self.file.metadata.len()
    }

    fn present(&self) -> io::Result<Vec<u8>> {
        let mut content = vec![0; self.chunk.bytes as usize];
        if !self.is_new() {
            self.file.reader()?.read_exact_at(&mut content, self.offset)?;
        }
        Ok(content)
    }

    /// Writes the blocks that differ, so that zeros remain holes.
    fn write(&self, content: &[u8]) -> io::Result<()> {
        let (file, present) = (self.file.writer()?, self.present()?);
        if content.len() != present.len() {
            return Err(invalid("a chunk of the backup has the wrong size"));
        }
        let (mut start, mut end) = (0, 0);
        for (block, old) in content.chunks(BLOCK_BYTES).zip(present.chunks(BLOCK_BYTES)) {
            if block == old {
                file.write_all_at(&content[start..end], self.offset + start as u64)?;
                start = end + block.len();
            }
            end += block.len();
        }
        file.write_all_at(&content[start..], self.offset + start as u64)
    }
}

pub(super) fn run(stored: &Stored, mut pieces: Vec<Piece>) -> io::Result<()> {
    pieces.sort_unstable_by_key(|piece| (piece.chunk.pack, piece.chunk.range.start));
    let requests: Vec<&[Piece]> =
        pieces.chunk_by(|first, next| share_request(&first.chunk, &next.chunk)).collect();
    let threads = requests.len().min(MAX_CPUS);
    let requests = Mutex::new(requests);
    let work = || {
        let mut taken = std::iter::from_fn(|| requests.lock().pop());
        taken.all(|request| stored.session.step(|| fetch(stored, request)).is_ok())
    };
    let started = thread::scope(|scope| {
        (0..threads).try_for_each(|_| thread::Builder::new().spawn_scoped(scope, work).map(drop))
    });
    stored.session.conclude(started)
}

fn share_request(first: &Chunk, next: &Chunk) -> bool {
    first.pack == next.pack
        && first.range.start / WINDOW_BYTES == next.range.start / WINDOW_BYTES
        && next.range.start <= first.range.end + MAX_GAP_BYTES
}

fn fetch(stored: &Stored, pieces: &[Piece]) -> io::Result<()> {
    if let [first, .., last] = pieces {
        stored.session.prefetch(&first.chunk.pack, first.chunk.range.start..last.chunk.range.end)?;
    }
    pieces.iter().try_for_each(|piece| piece.write(&stored.blob(BlobType::Data, piece.chunk.id)?))
}
