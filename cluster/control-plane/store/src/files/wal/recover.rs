//! Recovery of the log at start: verifies every record and removes a tail torn by a crash.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::index::{Index, Segment};
use super::locations::EntryLocation;
use super::record::{self, ReadResult, Record};
use super::{WalConfig, spares};
use crate::disk::DiskFile;
use crate::error::OpenError;
use crate::raft::LogId;
use crate::sabotage::{self, Sabotage};

/// Maximum length in bytes of a segment's first record, which is synced before a second one is written.
const MAX_FIRST_RECORD_BYTES: usize = 512;

/// Reads all segments; leaves the last one open for writing.
pub(super) fn recover(config: WalConfig, applied: Option<LogId>) -> Result<Index, OpenError> {
    let dir = config.dir.clone();
    let disk = config.disk.clone();
    disk.create_dir(&dir).map_err(OpenError::io("create", &dir))?;
    let mut numbers = Vec::new();
    for name in disk.list(&dir).map_err(OpenError::io("list", &dir))? {
        if let Some(number) = name.strip_suffix(".wal").and_then(|n| n.parse::<u64>().ok()) {
            numbers.push(number);
        } else if spares::is_spare(&name) {
            let path = dir.join(name);
            disk.remove(&path).map_err(OpenError::io("remove", &path))?;
        }
    }
    numbers.sort_unstable();
    let mut index = Index::new(config);
    for (position, &number) in numbers.iter().enumerate() {
        let path = index.config.segment_path(number);
        if position > 0 && number != numbers[position - 1] + 1 {
            let path = index.config.segment_path(numbers[position - 1] + 1);
            return Err(damaged(&path, 0, "the file is missing".to_owned()));
        }
        let file = disk.open(&path).map_err(OpenError::io("open", &path))?;
        SegmentReader { path, number, file }.read(&mut index, position + 1 == numbers.len())?;
    }
    if numbers.is_empty() {
        create_first(&mut index)?;
    }
    check_start(&index)?;
    check_committed(&index, applied)?;
    Ok(index)
}

/// Checks that the log starts right after the purged entries.
fn check_start(index: &Index) -> Result<(), OpenError> {
    let expected = index.purged.map_or(0, |id| id.index + 1);
    match index.entries.first() {
        Some(first) if first.id.index != expected => {
            let path = index.config.segment_path(first.segment);
            let problem = format!("the log starts with entry {}, entry {expected} is missing", first.id);
            Err(damaged(&path, first.at, problem))
        }
        _ => Ok(()),
    }
}

pub(super) fn create_first(index: &mut Index) -> Result<(), OpenError> {
    let number = 1;
    let path = index.config.segment_path(number);
    let file = index.config.disk.open(&path).map_err(OpenError::io("create", &path))?;
    index.current = number;
    write_first_record(index, &path, &file)?;
    index.segments.insert(number, Segment { file: Some(file), ..Segment::default() });
    Ok(())
}

/// Writes the first record of the current segment.
fn write_first_record(index: &mut Index, path: &Path, file: &Arc<dyn DiskFile>) -> Result<(), OpenError> {
    let mut header = Vec::new();
    record::append_record(&index.start_record(index.current), &mut header);
    let written = file
        .truncate(0)
        .and_then(|()| file.write_at(&header, 0))
        .and_then(|()| file.sync())
        .and_then(|()| index.config.disk.sync_dir(&index.config.dir));
    written.map_err(OpenError::io("write", path))?;
    index.len = header.len() as u64;
    Ok(())
}

/// Checks that no committed entry is missing.
fn check_committed(index: &Index, applied: Option<LogId>) -> Result<(), OpenError> {
    let known = index.last_id().max(applied);
    if index.committed > known {
        let path = index.config.segment_path(index.current);
        let problem =
            format!("entries up to {:?} were committed, but the log ends at {known:?}", index.committed);
        return Err(damaged(&path, index.len, problem));
    }
    Ok(())
}

/// Segment file being read.
struct SegmentReader {
    path: PathBuf,
    number: u64,
    file: Arc<dyn DiskFile>,
}

impl SegmentReader {
    fn read(self, index: &mut Index, last: bool) -> Result<(), OpenError> {
        let len = self.file.len().map_err(OpenError::io("read", &self.path))? as usize;
        let mut bytes = vec![0; len];
        self.file.read_at(&mut bytes, 0).map_err(OpenError::io("read", &self.path))?;
        index.current = self.number;
        index.segments.insert(self.number, Segment { file: Some(self.file.clone()), ..Segment::default() });
        let mut at = 0;
        loop {
            match record::read(&bytes, at) {
                ReadResult::Complete(record, len) => {
                    self.replay(index, record, at, len)?;
                    at += len;
                }
                ReadResult::End => break,
                ReadResult::Torn(_) if last && sabotage::is(Sabotage::TornTailKept) => {
                    at = len;
                    break;
                }
                ReadResult::Torn(reason) if last => {
                    tracing::warn!(file = %self.path.display(), at, removed_bytes = len - at, reason, "truncating an incomplete write at the end of the log; it was never acknowledged");
                    self.file
                        .truncate(at as u64)
                        .and_then(|()| self.file.sync())
                        .map_err(OpenError::io("truncate", &self.path))?;
                    break;
                }
                ReadResult::Torn(reason) => return Err(damaged(&self.path, at, reason.to_owned())),
                ReadResult::Damaged(problem) => return Err(damaged(&self.path, at, problem)),
                ReadResult::Undecodable(error) => {
                    return Err(OpenError::undecodable(&self.path, at as u64, &error));
                }
            }
        }
        if last && !sabotage::is(Sabotage::StartNotSynced) {
            // Data that the last process wrote but did not sync was read from the page cache, and after a failed
            // sync the kernel does not write it to the disk again.
            self.file
                .write_at(&bytes[..at], 0)
                .and_then(|()| self.file.sync())
                .map_err(OpenError::io("sync", &self.path))?;
        }
        index.len = at as u64;
        if at == 0 {
            if len > MAX_FIRST_RECORD_BYTES {
                return Err(damaged(&self.path, at, "the first record is missing".to_owned()));
            }
            // Not even the first record is complete: nothing in the file was acknowledged.
            write_first_record(index, &self.path, &self.file)?;
        }
        if !last && let Some(segment) = index.segments.get_mut(&self.number) {
            segment.len = index.len;
        }
        Ok(())
    }

    fn replay(&self, index: &mut Index, record: Record, at: usize, len: usize) -> Result<(), OpenError> {
        match record {
            Record::Start(start) => {
                if start.member != index.config.member {
                    return Err(OpenError::ForeignDirectory {
                        path: index.config.dir.clone(),
                        found: start.member,
                        expected: index.config.member,
                    });
                }
                if start.segment != self.number {
                    return Err(damaged(
                        &self.path,
                        at,
                        format!("the file contains segment {}", start.segment),
                    ));
                }
                if index.entries.is_empty() {
                    index.purged = index.purged.max(start.purged);
                }
                index.vote = start.vote.or(index.vote);
                index.committed = start.committed.or(index.committed);
            }
            Record::Entry(id) => {
                // Before the first entry, a later record may still state what was purged.
                let known = index.entries.last().map(|location| location.id);
                if known.is_some_and(|last| id.index != last.index + 1) {
                    return Err(damaged(&self.path, at, format!("entry {id} follows {known:?}")));
                }
                index.entries.push(EntryLocation {
                    id,
                    segment: self.number,
                    at: at as u64,
                    len: len as u32,
                });
                if let Some(segment) = index.segments.get_mut(&self.number) {
                    segment.last_index = segment.last_index.max(Some(id.index));
                }
            }
            Record::Vote(vote) => index.vote = Some(vote),
            Record::Committed(committed) => index.committed = committed,
            Record::Truncate(keep) => index.truncate_after(keep),
            Record::Purge(upto) => index.purge(upto),
        }
        Ok(())
    }
}

fn damaged(path: &Path, at: impl TryInto<u64>, problem: String) -> OpenError {
    OpenError::Damaged { path: path.to_owned(), offset: at.try_into().unwrap_or(u64::MAX), problem }
}
