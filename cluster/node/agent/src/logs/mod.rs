//! Container logs: files of CRI records (`TIME STREAM TAG CONTENT`), written by the shim.
//!
//! - this file: records and their selection (pure)
//! - `follow`: reads a growing file without polling
//! - `files`: removal of log files; `links`: links through which log collectors find them
//! - `history`: logs of removed pods, and the archive

pub mod files;
mod follow;
mod links;
mod retained;

use jiff::Timestamp;

pub use follow::{LogError, stream};
pub use links::LogLinks;
pub use retained::{RetainedLogs, WRITE_DELAY};

/// Record of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// As written: RFC 3339 with nanoseconds.
    pub time: &'a str,
    pub is_stderr: bool,
    /// The line continues in the next record.
    pub partial: bool,
    /// Includes the newline, if the record ends its line.
    pub content: &'a [u8],
}

/// Parses one line of a log file (newline included); `None` if it is not a record.
pub fn parse(line: &[u8]) -> Option<Record<'_>> {
    let (time, rest) = split(line)?;
    let (stream, rest) = split(rest)?;
    let (tags, content) = split(rest)?;
    let is_stderr = match stream {
        b"stdout" => false,
        b"stderr" => true,
        _ => return None,
    };
    let partial = tags.split(|b| *b == b':').any(|t| t == b"P");
    let content = if partial { content.strip_suffix(b"\n").unwrap_or(content) } else { content };
    Some(Record { time: std::str::from_utf8(time).ok()?, is_stderr, partial, content })
}

fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|b| *b == b' ')?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

/// Streams to return.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Streams {
    #[default]
    All,
    Stdout,
    Stderr,
}

/// Options of a log request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub follow: bool,
    /// Only this many of the last records.
    pub tail: Option<u64>,
    /// Only records from this time on.
    pub since: Option<Timestamp>,
    pub timestamps: bool,
    /// Size limit of the output, in bytes.
    pub limit_bytes: Option<u64>,
    pub streams: Streams,
}

/// Selects and formats records.
#[derive(Debug)]
pub struct Filter {
    options: Options,
    /// Bytes until the size limit.
    remaining: u64,
    in_line: bool,
}

impl Filter {
    pub fn new(options: Options) -> Self {
        let remaining = options.limit_bytes.unwrap_or(u64::MAX);
        Filter { options, remaining, in_line: false }
    }

    /// Appends the selected part of `line` to `out`.
    pub fn push(&mut self, line: &[u8], out: &mut Vec<u8>) {
        let Some(record) = parse(line) else { return };
        let is_selected = match self.options.streams {
            Streams::All => true,
            Streams::Stdout => !record.is_stderr,
            Streams::Stderr => record.is_stderr,
        };
        let is_recent = self
            .options
            .since
            .is_none_or(|since| record.time.parse::<Timestamp>().is_ok_and(|time| time >= since));
        if !is_recent {
            return;
        }
        // Records are ordered by time: later ones need no check.
        self.options.since = None;
        if !is_selected {
            return;
        }
        if self.options.timestamps && !self.in_line {
            self.put(record.time.as_bytes(), out);
            self.put(b" ", out);
        }
        self.in_line = record.partial;
        self.put(record.content, out);
    }

    fn put(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let n = bytes.len().min(usize::try_from(self.remaining).unwrap_or(usize::MAX));
        out.extend_from_slice(&bytes[..n]);
        self.remaining -= n as u64;
    }

    /// Returns whether the size limit is reached.
    pub fn is_full(&self) -> bool {
        self.remaining == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "2026-11-21T02:00:00.000000001Z stdout F one\n\
        2026-11-21T02:00:01.5Z stderr F two\n\
        2026-11-21T02:00:02Z stdout P thr\n\
        2026-11-21T02:00:02.1Z stdout F ee\n\
        invalid\n\
        2026-11-21T02:00:03Z stdout F \n";

    fn show(options: Options) -> String {
        let mut filter = Filter::new(options);
        let mut out = Vec::new();
        for line in LOG.split_inclusive('\n') {
            filter.push(line.as_bytes(), &mut out);
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn records_are_selected_and_joined() {
        let since = Some("2026-11-21T02:00:02Z".parse().unwrap());
        let cases = [
            (Options::default(), "one\ntwo\nthree\n\n"),
            (Options { streams: Streams::Stderr, ..Options::default() }, "two\n"),
            (Options { since, ..Options::default() }, "three\n\n"),
            (Options { limit_bytes: Some(6), ..Options::default() }, "one\ntw"),
            (
                Options { since, timestamps: true, ..Options::default() },
                "2026-11-21T02:00:02Z three\n2026-11-21T02:00:03Z \n",
            ),
        ];
        for (options, expected) in cases {
            assert_eq!(show(options.clone()), expected, "{options:?}");
        }
    }
}
