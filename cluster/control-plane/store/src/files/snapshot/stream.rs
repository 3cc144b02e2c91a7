//! Snapshot of the running store as a stream of bytes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::format;
use crate::state::Root;

/// Size of one chunk, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Chunks buffered for a slow reader, which blocks nothing else.
const BUFFERED_CHUNKS: usize = 4;

/// Bytes of a snapshot; complete only if the stream ends without an error.
pub type SnapshotStream = ReceiverStream<io::Result<Bytes>>;

/// Streams a state without the proposers' sessions: it is meant for another cluster.
pub(crate) fn stream(root: Arc<Root>) -> SnapshotStream {
    let (chunks, receiver) = mpsc::channel(BUFFERED_CHUNKS);
    tokio::task::spawn_blocking(move || {
        let mut out = io::BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(chunks.clone()));
        if let Err(error) = format::write(&root, &BTreeMap::new(), &mut out) {
            // Fails only if the reader has gone: then the error is discarded.
            drop(chunks.blocking_send(Err(error)));
        }
    });
    ReceiverStream::new(receiver)
}

struct ChunkWriter(mpsc::Sender<io::Result<Bytes>>);

impl io::Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
