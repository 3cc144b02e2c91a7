//! Lines that a search has found.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Size of the encoded lines that one search keeps, in bytes.
const MAX_BYTES: usize = 8 << 20;
/// Size of the longest encoded line that a server accepts from a node, in bytes.
pub const MAX_LINE_BYTES: usize = 128 << 10;

pub type Labels = BTreeMap<String, String>;

/// A container whose log is searched.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Source {
    pub node: String,
    pub namespace: String,
    pub pod: String,
    pub container: String,
    pub labels: Labels,
}

/// A line of a container's output. Entries are ordered by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entry {
    /// RFC 3339 in UTC, always with nine digits of a second.
    pub time: String,
    pub node: String,
    pub namespace: String,
    pub pod: String,
    pub container: String,
    /// Orders the lines that a container wrote at the same time.
    pub index: u32,
    /// `stdout` or `stderr`.
    pub stream: String,
    pub text: String,
}

impl Entry {
    /// Returns an upper bound for the size of its texts in JSON.
    fn encoded_size(&self) -> usize {
        let texts =
            [&self.time, &self.node, &self.namespace, &self.pod, &self.container, &self.stream, &self.text];
        texts.iter().map(|text| encoded_size(text)).sum()
    }
}

/// Returns an upper bound for the size of a text in JSON.
pub(super) fn encoded_size(text: &str) -> usize {
    text.bytes().map(|byte| if byte < b' ' { 6 } else { 1 + usize::from(matches!(byte, b'"' | b'\\')) }).sum()
}

/// A line of a response, which is JSON Lines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Line {
    Entry(Entry),
    /// The results may be incomplete, for this reason.
    Warning {
        warning: String,
    },
}

impl Line {
    pub fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(&mut *out, self).expect("strings and numbers can be encoded");
        out.push(b'\n');
    }
}

/// The newest of the entries that were added, without duplicates.
pub struct Newest {
    entries: BTreeSet<Entry>,
    limit: usize,
    bytes: usize,
    has_dropped: bool,
    pub warnings: Vec<String>,
}

impl Newest {
    pub fn new(limit: usize) -> Self {
        Self { entries: BTreeSet::new(), limit, bytes: 0, has_dropped: false, warnings: Vec::new() }
    }

    pub fn add(&mut self, entry: Entry) {
        let bytes = entry.encoded_size();
        self.bytes += if self.entries.insert(entry) { bytes } else { 0 };
        while self.entries.len() > self.limit || self.bytes > MAX_BYTES {
            self.bytes -= self.entries.pop_first().map_or(0, |oldest| oldest.encoded_size());
            self.has_dropped = true;
        }
    }

    /// Returns the time before which no entry can be added any more; empty while there is room.
    pub fn cutoff(&self) -> &str {
        self.entries.first().filter(|_| self.is_full()).map_or("", |oldest| &oldest.time)
    }

    /// Returns whether older entries may have been left out.
    pub fn is_full(&self) -> bool {
        self.has_dropped || self.entries.len() == self.limit
    }

    /// Returns the warnings, and then the entries.
    pub fn into_lines(self, is_newest_first: bool) -> Vec<u8> {
        let mut entries: Vec<Line> = self.entries.into_iter().map(Line::Entry).collect();
        if is_newest_first {
            entries.reverse();
        }
        let mut out = Vec::new();
        let warnings = self.warnings.into_iter().map(|warning| Line::Warning { warning });
        warnings.chain(entries).for_each(|line| line.write(&mut out));
        out
    }
}

/// Formats a time as log files do. Such texts have the order of their times.
pub(super) fn time_text(time: Timestamp) -> String {
    format!("{time:.9}")
}
