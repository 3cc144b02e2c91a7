//! Write-ahead log on disk: append-only segments of checksummed records.
//!
//! `record.rs` is the format, `index.rs` the index of entries in memory, with `locations.rs`; `recover.rs` reads the directory at start,
//! `writer.rs` is the only thread that writes and syncs (its jobs are in `job.rs`), `spares.rs` recycles old segment
//! files, `offline.rs` reads the log of a stopped member. This file implements openraft's log storage.
//!
//! Invariants:
//! - An appended entry can be read when `append` returns; its callback runs after its fsync.
//! - All writes are in one order: the log read at start is a prefix of it that includes all synced data.
//! - Waiting appends share one write and one fsync.
//! - After a failed write or sync nothing more is written: the member stops.

mod index;
mod job;
mod locations;
mod offline;
mod record;
mod recover;
mod spares;
#[cfg(test)]
mod tests;
mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use self::index::{Index, UncachedEntry};
use self::job::{Completion, Job};
pub(crate) use self::offline::{OfflineLog, create, read};
use self::record::Record;
pub(crate) use self::writer::WriteProgress;
use self::writer::Writer;
use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::disk::Disk;
use crate::disk::blocking::BlockingExecutor;
use crate::disk::disk_space::DiskSpaceMonitor;
use crate::error::OpenError;
use crate::raft::{Entry, LogId, Types, Vote};
use crate::sabotage::{self, Sabotage, invariant};

/// Maximum size of the entries in one replication request, in bytes.
const READ_BYTES: usize = 1 << 20;

/// Settings and dependencies of the log.
#[derive(Clone)]
pub(crate) struct WalConfig {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub member: MemberId,
    pub segment_bytes: u64,
    /// Size of the entries cached in memory, in bytes; older ones are read from the disk.
    pub cache_bytes: usize,
    /// Minimum number of written bytes after which a snapshot is due, see [`Wal::snapshot_needed`].
    pub snapshot_bytes: u64,
    pub metrics: Arc<Metrics>,
    pub blocking: BlockingExecutor,
    pub disk_space: Arc<DiskSpaceMonitor>,
}

impl WalConfig {
    /// Returns the path of a segment file.
    fn segment_path(&self, segment: u64) -> PathBuf {
        self.dir.join(format!("{segment:016}.wal"))
    }
}

/// Log of one member. Clones refer to the same log.
#[derive(Clone)]
pub(crate) struct Wal {
    index: Arc<Mutex<Index>>,
    writer: Arc<Writer>,
    snapshot_needed: Arc<Notify>,
}

impl Wal {
    /// Reads the directory and starts the writer. `applied` is the last entry in the snapshot.
    pub(crate) fn open(config: WalConfig, applied: Option<LogId>) -> Result<Wal, OpenError> {
        let mut index = recover::recover(config, applied)?;
        let after_snapshot = index.entries.iter().filter(|entry| Some(entry.id) > applied);
        index.appended = after_snapshot.map(|entry| index::replay_cost(entry.len.into())).sum();
        let index = Arc::new(Mutex::new(index));
        let writer = Writer::start(index.clone())?;
        Ok(Wal { index, writer: Arc::new(writer), snapshot_needed: Arc::new(Notify::new()) })
    }

    /// Returns the reason why the log stopped; `None` while it works.
    pub(crate) fn fault(&self) -> watch::Receiver<Option<String>> {
        self.writer.fault()
    }

    /// Returns how far the disk is behind the log.
    pub(crate) fn progress(&self) -> WriteProgress {
        self.writer.progress()
    }

    /// Returns when the disk has caught up with the present end of the log, or the writer has ended.
    pub(crate) async fn until_written(&self) {
        self.writer.until_written().await;
    }

    /// Records the size of all objects after a snapshot. The time to write one depends on it, not on the compressed file.
    pub(crate) fn set_state_bytes(&self, bytes: u64) {
        self.index.lock().state_bytes = bytes;
    }

    /// Records the size of the history, which a snapshot reads from the value files. Half of it is added to the growth of
    /// the log at which the next one is due, but at most `snapshot_bytes`.
    pub(crate) fn set_history_bytes(&self, bytes: u64) {
        let mut index = self.index.lock();
        index.history_allowance = (bytes / 2).min(index.config.snapshot_bytes);
    }

    /// Returns when a snapshot is due: when the log has grown by half the size of the state, and at least by
    /// `snapshot_bytes`. Snapshots thus write at most two or three times as much as the log, however large the state is.
    pub(crate) async fn snapshot_needed(&self) {
        self.snapshot_needed.notified().await;
    }

    /// Returns the index of the last log entry.
    pub(crate) fn last_index(&self) -> u64 {
        self.index.lock().last_id().map_or(0, |id| id.index)
    }

    /// Returns the index of the first of the newest entries that take at most `bytes`.
    pub(crate) fn newest(&self, bytes: u64) -> u64 {
        self.index.lock().newest(bytes)
    }

    /// Returns the size of the log on the disk, in bytes.
    pub(crate) fn bytes_on_disk(&self) -> u64 {
        self.index.lock().bytes_on_disk()
    }

    /// Returns the last vote. It is set before any other member learns of it.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.index.lock().vote
    }

    /// Returns the term of the last vote.
    pub(crate) fn term(&self) -> u64 {
        self.vote().map_or(0, |vote| vote.leader_id.term)
    }

    /// Writes and syncs the remaining data and stops the writer; blocking.
    pub(crate) fn close(&self) {
        let mut index = self.index.lock();
        let mut bytes = Vec::new();
        let mut jobs = Vec::new();
        let at = index.write_committed(&mut bytes, &mut jobs);
        jobs.push(Job::Write { segment: index.current, at, bytes, sync: true, done: Completion::None });
        self.writer.submit(jobs);
        drop(index);
        self.writer.close();
    }

    /// Returns when the writer has ended.
    pub(crate) async fn ended(&self) {
        let mut fault = self.fault();
        while fault.changed().await.is_ok() {}
    }

    /// Returns the available entries from `first` up to, but excluding, `end`.
    pub(crate) async fn entries(&self, first: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(first, end, usize::MAX).await
    }

    async fn read(&self, first: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let mut uncached = Vec::new();
        let mut entries = Vec::new();
        let blocking = {
            let mut index = self.index.lock();
            index.collect(first, end, max_bytes, &mut entries, &mut uncached);
            index.config.blocking.clone()
        };
        if uncached.is_empty() {
            return Ok(entries.into_iter().flatten().collect());
        }
        let read = move || {
            for UncachedEntry { place, file, at, len } in uncached {
                let mut bytes = vec![0; len as usize];
                file.read_at(&mut bytes, at)?;
                let entry = record::decode_entry(&Bytes::from(bytes))
                    .map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))?;
                entries[place] = Some(entry);
            }
            Ok(entries.into_iter().flatten().collect())
        };
        blocking.run(read).await?
    }
}

impl RaftLogReader<Types> for Wal {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let available = self.index.lock().first_index();
        let first = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => available,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        if first < available.min(end) {
            let problem = format!("log entry {first} was purged: the log starts with {available}");
            return Err(io::Error::new(io::ErrorKind::NotFound, problem));
        }
        self.read(first, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, READ_BYTES).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.vote())
    }
}

impl RaftLogStorage<Types> for Wal {
    type LogReader = Wal;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let index = self.index.lock();
        Ok(LogState { last_purged_log_id: index.purged, last_log_id: index.last_id() })
    }

    async fn get_log_reader(&mut self) -> Wal {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut index = self.index.lock();
            let mut jobs = Vec::new();
            index.vote = Some(*vote);
            if sabotage::is(Sabotage::VoteNotPersisted) {
                return Ok(());
            }
            index.write_record(&Record::Vote(*vote), true, Completion::Caller(sender), &mut jobs);
            self.writer.submit(jobs);
        }
        receiver.await.map_err(|_| writer::closed_error())?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut index = self.index.lock();
        index.committed = committed;
        index.config.metrics.proposals_committed.set(committed.map_or(0, |id| id.index) as i64);
        // Not worth a separate write and sync: if the recorded value is older after a crash, more entries wait
        // for the leader's commit index before they are applied.
        index.committed_unwritten = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.index.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut index = self.index.lock();
        let jobs = index.append(entries.into_iter(), Completion::Raft(callback))?;
        debug_assert!(index.is_cache_consistent(), "appended entries cannot be read");
        self.writer.submit(jobs);
        if index.appended
            > index.config.snapshot_bytes.max(index.state_bytes / 2).saturating_add(index.history_allowance)
        {
            index.appended = 0;
            self.snapshot_needed.notify_one();
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let (mut index, mut jobs) = (self.index.lock(), Vec::new());
        let kept = last_log_id.map(|id| id.index);
        let committed = index.committed.map(|id| id.index).min(index.last_id().map(|id| id.index));
        invariant!(
            kept >= committed,
            "the log is truncated after {kept:?}, but committed up to {committed:?}"
        );
        index.truncate_after(last_log_id);
        index.write_record(&Record::Truncate(last_log_id), false, Completion::None, &mut jobs);
        self.writer.submit(jobs);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let (mut index, mut jobs) = (self.index.lock(), Vec::new());
        index.purge(log_id);
        index.write_record(&Record::Purge(log_id), true, Completion::None, &mut jobs);
        jobs.push(Job::Remove { segments: index.remove_purged_segments() });
        self.writer.submit(jobs);
        Ok(())
    }
}
