//! Record format of the log.
//!
//! ```text
//! record:  body length u32 | CRC-32 of body u32 | kind u8, 0, 0, 0 | CRC-32 of these 12 bytes u32 | body
//! ```
//! The header has its own checksum, so that the length can be trusted before the body is read. This distinguishes
//! a record torn by a crash from one that was damaged later.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::common::codec::{self, CodecError};
use crate::common::member::MemberId;
use crate::raft::{Entry, EntryRef, LogId, Vote};
use crate::sabotage::{self, Sabotage};

/// Length of the header in bytes.
pub(super) const HEADER: usize = 16;
/// Format version of all bodies.
const VERSION: u8 = 1;
/// Maximum length of a body in bytes.
const BODY_LIMIT: usize = 256 << 20;
/// Size in bytes of the unit that a disk writes atomically.
const SECTOR: usize = 512;

const START: u8 = 1;
const ENTRY: u8 = 2;
const VOTE: u8 = 3;
const COMMITTED: u8 = 4;
const TRUNCATE: u8 = 5;
const PURGE: u8 = 6;

/// Decoded record; of an entry only the id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    /// First record of a segment: all state in older segments except entries, so that these segments can be
    /// removed.
    Start(Start),
    /// Log entry; its body stays in the file.
    Entry(LogId),
    Vote(Vote),
    Committed(Option<LogId>),
    /// Entries after this one are removed.
    Truncate(Option<LogId>),
    /// Entries up to and including this one are removed.
    Purge(LogId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Start {
    pub segment: u64,
    pub member: MemberId,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
}

/// Result of reading a record at a position in a segment.
#[derive(Debug)]
pub(super) enum ReadResult {
    /// A complete record of this length.
    Complete(Record, usize),
    /// End of the log in this file.
    End,
    /// A record torn by a crash: it was never acknowledged.
    Torn(&'static str),
    /// A record that was complete and was damaged later.
    Damaged(String),
    /// An intact record that does not decode: of a newer release, for example.
    Undecodable(CodecError),
}

pub(super) fn append_entry(entry: &Entry, out: &mut Vec<u8>) {
    append(ENTRY, &EntryRef::of(entry), out);
}

pub(super) fn append_record(record: &Record, out: &mut Vec<u8>) {
    match record {
        Record::Start(start) => append(START, start, out),
        Record::Entry(_) => unreachable!("entries are appended with their body"),
        Record::Vote(vote) => append(VOTE, vote, out),
        Record::Committed(id) => append(COMMITTED, id, out),
        Record::Truncate(id) => append(TRUNCATE, id, out),
        Record::Purge(id) => append(PURGE, id, out),
    }
}

fn append<T: Serialize>(kind: u8, body: &T, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER]);
    codec::encode_versioned_into(VERSION, body, out);
    let (header, body) = out[start..].split_at_mut(HEADER);
    header[0..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[4..8].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    header[8] = kind;
    let check = crc32fast::hash(&header[..12]);
    header[12..16].copy_from_slice(&check.to_le_bytes());
}

/// Reads the record at `at` of a whole segment file.
pub(super) fn read(file: &[u8], at: usize) -> ReadResult {
    let rest = &file[at..];
    if is_end(rest) {
        return ReadResult::End;
    }
    let Some(header) = rest.get(..HEADER) else {
        return ReadResult::Torn("the file ends in a record's header");
    };
    if word(header, 12) != crc32fast::hash(&header[..12]) {
        return if has_unwritten_sector(file, at, HEADER) {
            ReadResult::Torn("a record's header was not written")
        } else {
            ReadResult::Damaged("checksum mismatch of a record's header".to_owned())
        };
    }
    let len = word(header, 0) as usize;
    if len > BODY_LIMIT {
        return ReadResult::Damaged(format!("record length {len} exceeds the limit"));
    }
    let Some(body) = rest.get(HEADER..HEADER + len) else {
        return ReadResult::Torn("the file ends in a record's body");
    };
    if word(header, 4) != crc32fast::hash(body) && !sabotage::is(Sabotage::ChecksumIgnored) {
        return if has_unwritten_sector(file, at, HEADER + len) {
            ReadResult::Torn("part of a record's body was not written")
        } else {
            ReadResult::Damaged("checksum mismatch of a record".to_owned())
        };
    }
    match parse(header[8], body) {
        Ok(record) => ReadResult::Complete(record, HEADER + len),
        Err(error) => ReadResult::Undecodable(error),
    }
}

/// Returns whether only zeros follow, which may have been written ahead of the log.
fn is_end(rest: &[u8]) -> bool {
    rest.iter().all(|byte| *byte == 0)
}

/// Returns whether a sector that the record touches was never written: then the record was not synced.
fn has_unwritten_sector(file: &[u8], at: usize, len: usize) -> bool {
    let end = (at + len).min(file.len());
    let mut sector = at / SECTOR * SECTOR;
    while sector < end {
        let part = &file[sector.max(at)..(sector + SECTOR).min(end)];
        if part.iter().all(|byte| *byte == 0) {
            return true;
        }
        sector += SECTOR;
    }
    false
}

fn parse(kind: u8, body: &[u8]) -> Result<Record, CodecError> {
    Ok(match kind {
        START => Record::Start(codec::decode_versioned(body, VERSION)?),
        ENTRY => Record::Entry(codec::decode_versioned::<EntryRef<'_>>(body, VERSION)?.log_id),
        VOTE => Record::Vote(codec::decode_versioned(body, VERSION)?),
        COMMITTED => Record::Committed(codec::decode_versioned(body, VERSION)?),
        TRUNCATE => Record::Truncate(codec::decode_versioned(body, VERSION)?),
        PURGE => Record::Purge(codec::decode_versioned(body, VERSION)?),
        found => return Err(CodecError::Version { found, known: PURGE }),
    })
}

/// Decodes the entry in a complete record; verifies its checksum again.
pub(super) fn decode_entry(record: &Bytes) -> Result<Entry, String> {
    let header = record.get(..HEADER).ok_or("the record has no header")?;
    let body = record.slice(HEADER..);
    if word(header, 4) != crc32fast::hash(&body) && !sabotage::is(Sabotage::ChecksumIgnored) {
        return Err("checksum mismatch of the record".to_owned());
    }
    let entry: EntryRef<'_> = codec::decode_versioned(&body, VERSION).map_err(|e| e.to_string())?;
    Ok(entry.to_entry(&body))
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::raft::LeaderId;

    #[test]
    fn stored_bytes_stay_what_they_are() {
        let id = LogId::new(LeaderId::new(5, 2), 1000);
        let vote = Vote::new(5, 2);
        let start = Start { segment: 3, member: 7, vote: Some(vote), committed: Some(id), purged: None };
        let records = [
            Record::Start(start),
            Record::Vote(vote),
            Record::Committed(Some(id)),
            Record::Truncate(None),
            Record::Purge(id),
        ];
        let encoded = records.map(|record| {
            let mut bytes = Vec::new();
            append_record(&record, &mut bytes);
            hex::encode(bytes)
        });
        assert_eq!(
            encoded.as_slice(),
            [
                "0e000000e8ab76dd01000000609edf9301030701050200010502fbe80300",
                "04000000101805ad03000000e87b969a01050200",
                "07000000fbf491240400000043e2645001010502fbe803",
                "02000000be23c25805000000e3745ac90100",
                "06000000928148ae060000006fc75bde010502fbe803"
            ]
        );
    }
}
