//! Finds lines in a block of complete CRI records.

use std::ops::Range;
use std::time::Instant;

use memchr::{memchr, memrchr};
use regex::bytes::Regex;

use super::query::Query;
use super::records::{HEAD_LEN, TIME_LEN, join_lines, time_of};
use super::results::{Entry, Newest, Source, time_text};

/// Size of the text that is searched between two looks at the clock, in bytes. Some patterns are very slow.
const SLICE_BYTES: usize = 16 << 10;
const SPLIT_WARNING: &str =
    "lines of more than 16 KiB were searched in parts: use a shorter pattern, or fewer repetitions";

pub(super) struct Scanner<'q> {
    pattern: Option<&'q Regex>,
    block_pattern: Option<&'q Regex>,
    is_complex: bool,
    pub since: String,
    pub until: String,
    /// Time from which no more lines are found.
    deadline: Instant,
}

impl<'q> Scanner<'q> {
    pub fn new(query: &'q Query, deadline: Instant) -> Self {
        Self {
            deadline,
            pattern: query.pattern.as_ref(),
            block_pattern: query.block_pattern.as_ref(),
            is_complex: query.is_complex,
            since: query.since.map(time_text).unwrap_or_default(),
            // Later than all times.
            until: query.until.map_or("~".to_owned(), time_text),
        }
    }

    /// Returns whether lines up to this time are too old for the results.
    pub fn is_too_old(&self, time: &str, results: &Newest) -> bool {
        time <= self.since.as_str() || time < results.cutoff()
    }

    /// Adds the matching lines of a block. It must not begin or end between lines of the same time.
    pub fn scan(&self, block: &[u8], source: &Source, results: &mut Newest) {
        let joined = join_lines(block);
        let is_split = self.is_complex && joined.len() != block.len();
        if is_split && !results.warnings.iter().any(|warning| warning == SPLIT_WARNING) {
            results.warnings.push(SPLIT_WARNING.to_owned());
        }
        let block = if is_split { block } else { &joined };
        let mut found: Vec<(Range<usize>, u32)> = Vec::new();
        for line in self.candidates(block) {
            let Some(time) = time_of(&block[line.clone()]) else { continue };
            if time <= self.until.as_str()
                && !self.is_too_old(time, results)
                && self
                    .pattern
                    .is_none_or(|pattern| pattern.is_match(&block[line.start + HEAD_LEN..line.end]))
            {
                let previous =
                    found.last().filter(|(previous, _)| block[previous.start..].starts_with(time.as_bytes()));
                found.push((line, previous.map_or(0, |(_, index)| index + 1)));
            }
        }
        for (line, index) in found.into_iter().rev() {
            let text =
                |range: Range<usize>| String::from_utf8_lossy(&block[line.clone()][range]).into_owned();
            let time = text(0..TIME_LEN);
            if self.is_too_old(&time, results) {
                break;
            }
            results.add(Entry {
                time,
                node: source.node.clone(),
                namespace: source.namespace.clone(),
                pod: source.pod.clone(),
                container: source.container.clone(),
                index,
                stream: text(TIME_LEN + 1..TIME_LEN + 7),
                text: text(HEAD_LEN..line.len()),
            });
        }
    }

    /// Returns the lines that may match, without their newlines.
    fn candidates<'b>(&'b self, block: &'b [u8]) -> impl Iterator<Item = Range<usize>> + 'b {
        let mut next = 0;
        std::iter::from_fn(move || {
            let (rest, inside) = loop {
                let rest =
                    block.get(next..).filter(|rest| !rest.is_empty() && Instant::now() < self.deadline)?;
                let Some(pattern) = self.block_pattern else { break (rest, 0) };
                let further = rest.get(SLICE_BYTES..).and_then(|tail| memchr(b'\n', tail));
                let slice = further.map_or(rest, |newline| &rest[..SLICE_BYTES + newline]);
                // The end of the match that ends first. It cannot be after the first line that matches by itself.
                match pattern.shortest_match(slice) {
                    Some(inside) => break (rest, inside),
                    None => next += slice.len() + 1,
                }
            };
            let start = memrchr(b'\n', &rest[..inside]).map_or(0, |newline| newline + 1);
            let end = inside + memchr(b'\n', &rest[inside..])?;
            let line = next + start..next + end;
            next += end + 1;
            Some(line)
        })
    }
}
