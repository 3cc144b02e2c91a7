//! Log of a stopped member: reading it, and creating one that continues elsewhere.

use std::io;

use bytes::Bytes;

use super::index::Index;
use super::recover::{create_first, recover};
use super::{WalConfig, record};
use crate::error::OpenError;
use crate::raft::{Entry, LogId, Membership, Payload, Vote};

/// Contents of a log.
pub(crate) struct OfflineLog {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub last: Option<LogId>,
    /// Newest membership in the log, committed or not.
    pub membership: Option<Membership>,
    index: Index,
}

/// Reads a log without writing to it, given a disk that ignores writes; blocking.
pub(crate) fn read(config: WalConfig, applied: Option<LogId>) -> Result<OfflineLog, OpenError> {
    let dir = config.dir.clone();
    let index = recover(config, applied)?;
    let vote = index.vote;
    let committed = index.committed;
    let last = index.last_id();
    let mut log = OfflineLog { vote, committed, last, membership: None, index };
    let mut newest = None;
    let replayed = log.replay(None, |entry| {
        if let Payload::Membership(membership) = entry.payload {
            newest = Some(membership);
        }
        Ok(())
    });
    replayed.map_err(OpenError::io("read", &dir))?;
    log.membership = newest;
    Ok(log)
}

impl OfflineLog {
    /// Passes every entry after `after` to `apply`, in order; blocking.
    pub(crate) fn replay(
        &self,
        after: Option<LogId>,
        mut apply: impl FnMut(Entry) -> io::Result<()>,
    ) -> io::Result<()> {
        for location in self.index.entries.iter().filter(|location| Some(location.id) > after) {
            let file = self.index.segments.get(&location.segment).and_then(|segment| segment.file.as_ref());
            let file = file.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
            let mut bytes = vec![0; location.len as usize];
            file.read_at(&mut bytes, location.at)?;
            let entry = record::decode_entry(&Bytes::from(bytes))
                .map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))?;
            apply(entry)?;
        }
        Ok(())
    }
}

/// Creates a log in an empty directory, as if all entries up to `purged` had been in it; blocking.
pub(crate) fn create(config: WalConfig, vote: Vote, purged: LogId) -> Result<(), OpenError> {
    let disk = config.disk.clone();
    let dir = config.dir.clone();
    disk.create_dir(&dir).map_err(OpenError::io("create", &dir))?;
    let mut index = Index::new(config);
    index.vote = Some(vote);
    index.committed = Some(purged);
    index.purged = Some(purged);
    create_first(&mut index)
}
