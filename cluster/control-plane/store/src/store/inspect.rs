//! Access to the log for the simulator and for tests.

use crate::common::codec;
use crate::error::WriteError;
use crate::object::Applied;
use crate::raft::EntryRef;
use crate::store::Store;

/// Entry of a member's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRecord {
    /// Index of the entry.
    pub index: u64,
    /// Term of the leader that created it.
    pub term: u64,
    /// Checksum of its bytes.
    pub check: u32,
}

impl Store {
    /// Proposes encoded bytes, which may be no valid proposal.
    ///
    /// # Errors
    /// As [`Store::propose`].
    pub async fn propose_encoded(&self, body: Vec<u8>) -> Result<Applied, WriteError> {
        self.inner.proposer.propose(body).await
    }

    /// Returns the available entries of this member's log from `first` up to, but excluding, `end`.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn log(&self, first: u64, end: u64) -> std::io::Result<Vec<LogRecord>> {
        let entries = self.inner.wal.entries(first, end).await?;
        let record = |entry: &crate::raft::Entry| LogRecord {
            index: entry.log_id.index,
            term: entry.log_id.leader_id.term,
            check: crc32fast::hash(&codec::encode(&EntryRef::of(entry))),
        };
        Ok(entries.iter().map(record).collect())
    }
}
