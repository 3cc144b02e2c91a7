//! Jobs of the writer thread.

use std::io;

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use crate::raft::Types;

/// Job of the writer.
pub(super) enum Job {
    /// Writes records to a segment.
    Write { segment: u64, at: u64, bytes: Vec<u8>, sync: bool, done: Completion },
    /// Creates the next segment, with its first record.
    Create { segment: u64, header: Vec<u8> },
    /// Removes segments that are no longer needed; the flag says whether no reader has the file open.
    Remove { segments: Vec<(u64, bool)> },
    /// Stops the writer.
    Close,
}

/// Recipient of the result of a sync.
pub(super) enum Completion {
    None,
    Raft(IOFlushed<Types>),
    Caller(oneshot::Sender<io::Result<()>>),
}

impl Completion {
    /// Notifies the recipient.
    pub(super) fn complete(self, result: io::Result<()>) {
        match self {
            Completion::None => {}
            Completion::Raft(callback) => callback.io_completed(result),
            // The caller may have been cancelled.
            Completion::Caller(sender) => drop(sender.send(result)),
        }
    }
}
