//! Index of the log in memory: location of each entry, cached entries, segments. Each change returns the jobs that
//! write it to the disk.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use super::WalConfig;
use super::job::{Completion, Job};
use super::locations::{EntryLocation, Locations};
use super::record::{self, Record, Start};
use crate::disk::DiskFile;
use crate::raft::{Entry, LogId, Payload, Vote};
use crate::sabotage::invariant;

/// 200,000 entries count for 128 MiB.
const MIN_ENTRY_COST: u64 = 672;
/// Number of entries that are cached before older ones, see [`Index::cache_limit`].
const NEWEST_ENTRIES: usize = 32;
/// A cache with older entries has at most this fraction of its size.
const OLD_ENTRIES_DIVISOR: usize = 4;

/// State of the log in memory.
pub(super) struct Index {
    pub config: WalConfig,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    /// `committed` is not on the disk yet: the next append writes it.
    pub committed_unwritten: bool,
    pub purged: Option<LogId>,
    pub entries: Locations,
    /// The newest entries, each with the length of its record.
    pub cached: VecDeque<(Entry, usize)>,
    pub cached_bytes: usize,
    /// Index after the last entry that was read.
    read_end: u64,
    pub segments: BTreeMap<u64, Segment>,
    /// Segment being written, and its length.
    pub current: u64,
    pub len: u64,
    /// Cost of the entries since a snapshot was last requested, in bytes: see [`replay_cost`].
    pub appended: u64,
    /// Size of all objects at the last snapshot, in bytes.
    pub state_bytes: u64,
    /// See [`super::Wal::set_history_bytes`].
    pub history_allowance: u64,
}

#[derive(Default)]
pub(super) struct Segment {
    /// `None` until the writer has created the file.
    pub file: Option<Arc<dyn DiskFile>>,
    pub len: u64,
    /// Highest index that was ever written to it.
    pub last_index: Option<u64>,
}

/// Entry that must be read from the disk.
pub(super) struct UncachedEntry {
    /// Index in the result.
    pub place: usize,
    pub file: Arc<dyn DiskFile>,
    pub at: u64,
    pub len: u32,
}

/// Returns the size that an entry of `len` bytes counts for. Small entries take about as long to replay as this minimum.
pub(super) fn replay_cost(len: u64) -> u64 {
    len.max(MIN_ENTRY_COST)
}

impl Index {
    pub(super) fn new(config: WalConfig) -> Self {
        Index {
            config,
            vote: None,
            committed: None,
            committed_unwritten: false,
            purged: None,
            entries: Locations::default(),
            cached: VecDeque::new(),
            cached_bytes: 0,
            read_end: 0,
            segments: BTreeMap::new(),
            current: 0,
            len: 0,
            appended: 0,
            state_bytes: 0,
            history_allowance: 0,
        }
    }

    pub(super) fn last_id(&self) -> Option<LogId> {
        self.entries.last().map(|location| location.id).or(self.purged)
    }

    /// Returns whether the cache ends with the last entry of the log, and has no gap.
    pub(super) fn is_cache_consistent(&self) -> bool {
        let id = |cached: Option<&(Entry, usize)>| cached.map(|(entry, _)| entry.log_id);
        id(self.cached.front()).is_none_or(|first| {
            id(self.cached.back()) == self.last_id()
                && first.index + self.cached.len() as u64 == self.next_index()
        })
    }

    /// Index of the first entry, or of the next one if the log is empty.
    pub(super) fn first_index(&self) -> u64 {
        self.entries.first().map_or_else(|| self.next_index(), |location| location.id.index)
    }

    fn next_index(&self) -> u64 {
        self.last_id().map_or(0, |id| id.index + 1)
    }

    pub(super) fn start_record(&self, segment: u64) -> Record {
        Record::Start(Start {
            segment,
            member: self.config.member,
            vote: self.vote,
            committed: self.committed,
            purged: self.purged,
        })
    }

    /// Reserves space for a record in the current segment, or in the next one; returns its position.
    fn allocate(&mut self, len: usize, jobs: &mut Vec<Job>) -> u64 {
        if self.len > 0 && self.len + len as u64 > self.config.segment_bytes {
            self.rotate(jobs);
        }
        let at = self.len;
        self.len += len as u64;
        at
    }

    fn rotate(&mut self, jobs: &mut Vec<Job>) {
        if let Some(segment) = self.segments.get_mut(&self.current) {
            segment.len = self.len;
        }
        self.current += 1;
        let mut header = Vec::new();
        record::append_record(&self.start_record(self.current), &mut header);
        self.len = header.len() as u64;
        self.segments.insert(self.current, Segment::default());
        jobs.push(Job::Create { segment: self.current, header });
    }

    pub(super) fn write_record(
        &mut self,
        record: &Record,
        sync: bool,
        done: Completion,
        jobs: &mut Vec<Job>,
    ) {
        let mut bytes = Vec::new();
        record::append_record(record, &mut bytes);
        let at = self.allocate(bytes.len(), jobs);
        jobs.push(Job::Write { segment: self.current, at, bytes, sync, done });
    }

    /// Starts the next write with a record of the committed entry, if that is not on the disk yet; returns the
    /// position of the write.
    pub(super) fn write_committed(&mut self, bytes: &mut Vec<u8>, jobs: &mut Vec<Job>) -> u64 {
        if !std::mem::take(&mut self.committed_unwritten) {
            return self.len;
        }
        record::append_record(&Record::Committed(self.committed), bytes);
        self.allocate(bytes.len(), jobs)
    }

    pub(super) fn append(
        &mut self,
        entries: impl Iterator<Item = Entry>,
        done: Completion,
    ) -> Result<Vec<Job>, io::Error> {
        let mut jobs = Vec::new();
        let mut bytes = Vec::new();
        let mut from = self.write_committed(&mut bytes, &mut jobs);
        for entry in entries {
            if entry.log_id.index != self.next_index() {
                let problem = format!("unexpected entry {} after {:?}", entry.log_id, self.last_id());
                return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
            }
            let start = bytes.len();
            if let Payload::Normal(command) = &entry.payload {
                bytes.reserve(command.0.len() + 64);
            }
            record::append_entry(&entry, &mut bytes);
            let len = bytes.len() - start;
            let before = self.current;
            let at = self.allocate(len, &mut jobs);
            if self.current != before {
                // The records so far belong to the segment that was just closed.
                let tail = bytes.split_off(start);
                let full = std::mem::replace(&mut bytes, tail);
                let create = jobs.pop();
                if !full.is_empty() {
                    let done = Completion::None;
                    jobs.push(Job::Write { segment: before, at: from, bytes: full, sync: true, done });
                }
                jobs.extend(create);
                from = at;
            }
            if let Some(segment) = self.segments.get_mut(&self.current) {
                segment.last_index = segment.last_index.max(Some(entry.log_id.index));
            }
            self.cached_bytes += len;
            self.appended += replay_cost(len as u64);
            self.entries.push(EntryLocation { id: entry.log_id, segment: self.current, at, len: len as u32 });
            self.cached.push_back((entry, len));
        }
        jobs.push(Job::Write { segment: self.current, at: from, bytes, sync: true, done });
        Ok(jobs)
    }

    pub(super) fn truncate_after(&mut self, keep: Option<LogId>) {
        let next = keep.map_or(0, |id| id.index + 1);
        self.entries.remove_from(next);
        self.read_end = self.read_end.min(next);
        while let Some((_, len)) = self.cached.pop_back_if(|(entry, _)| entry.log_id.index >= next) {
            self.cached_bytes -= len;
        }
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        self.entries.remove_before(upto.index + 1);
        while let Some((_, len)) = self.cached.pop_front_if(|(entry, _)| entry.log_id.index <= upto.index) {
            self.cached_bytes -= len;
        }
        if self.purged < Some(upto) {
            self.purged = Some(upto);
        }
    }

    /// Removes segments whose entries are all purged, oldest first. Returns them, each with whether no reader has
    /// its file open.
    pub(super) fn remove_purged_segments(&mut self) -> Vec<(u64, bool)> {
        let purged = self.purged.map(|id| id.index);
        let mut removed = Vec::new();
        while let Some((&number, segment)) = self.segments.first_key_value() {
            if number == self.current || segment.last_index > purged {
                break;
            }
            removed.push((number, segment.file.as_ref().is_none_or(|file| Arc::strong_count(file) == 1)));
            self.segments.remove(&number);
        }
        removed
    }

    /// Removes old entries from the cache, but none that is not synced yet.
    pub(super) fn evict(&mut self, synced: (u64, u64)) {
        // A follower reads each entry once, to apply it.
        let is_follower = self.vote.is_some_and(|vote| vote.leader_id.node_id != self.config.member);
        while let Some(location) =
            self.cached.front().and_then(|(entry, _)| self.entries.get(entry.log_id.index))
        {
            let is_unused = is_follower && location.id.index < self.read_end;
            let is_synced = (location.segment, location.at + u64::from(location.len)) <= synced;
            if !is_synced || !is_unused && self.cached_bytes <= self.cache_limit() {
                return;
            }
            self.cached.pop_front();
            self.cached_bytes -= location.len as usize;
        }
    }

    /// Returns the bytes that the cache may have: all of its size only for the newest entries, which the state machine and
    /// the followers are about to read.
    fn cache_limit(&self) -> usize {
        let has_old_entries = self.cached.len() > NEWEST_ENTRIES;
        self.config.cache_bytes / if has_old_entries { OLD_ENTRIES_DIVISOR } else { 1 }
    }

    /// Collects the entries of a range: at most `max_bytes`, but at least one entry. None if the first of them was
    /// purged: the others would not follow what the reader has.
    pub(super) fn collect(
        &mut self,
        first: u64,
        end: u64,
        max_bytes: usize,
        entries: &mut Vec<Option<Entry>>,
        uncached: &mut Vec<UncachedEntry>,
    ) {
        let first_cached = self.next_index() - self.cached.len() as u64;
        let mut bytes = 0;
        for index in first..end.min(self.next_index()) {
            let Some(location) = self.entries.get(index) else { return };
            bytes += location.len as usize;
            if bytes > max_bytes && !entries.is_empty() {
                return;
            }
            let cached =
                index.checked_sub(first_cached).map(|position| self.cached[position as usize].0.clone());
            invariant!(
                cached.as_ref().is_none_or(|entry| entry.log_id == location.id),
                "wrong entry {index} is cached"
            );
            if cached.is_none()
                && let Some(file) = self.segments.get(&location.segment).and_then(|s| s.file.clone())
            {
                uncached.push(UncachedEntry {
                    place: entries.len(),
                    file,
                    at: location.at,
                    len: location.len,
                });
            }
            entries.push(cached);
            self.read_end = self.read_end.max(index + 1);
        }
    }

    /// Returns the index of the first of the newest entries that take at most `bytes`.
    pub(super) fn newest(&self, bytes: u64) -> u64 {
        let mut left = bytes;
        let fits = |location: &EntryLocation| {
            let len = u64::from(location.len);
            let fits = len <= left;
            left = left.saturating_sub(len);
            fits
        };
        self.next_index() - self.entries.iter().rev().take_while(fits).count() as u64
    }

    pub(super) fn bytes_on_disk(&self) -> u64 {
        self.len + self.segments.values().map(|segment| segment.len).sum::<u64>()
    }
}
