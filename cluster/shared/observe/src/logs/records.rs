//! CRI records (`TIME STREAM TAG TEXT`). A line of more than 16 KiB has several: all but the last are tagged `P`.

use std::borrow::Cow;

use memchr::memmem;

use super::results::{MAX_LINE_BYTES, encoded_size};

pub(super) const TIME_LEN: usize = "2026-01-02T03:04:05.000000006Z".len();
/// Length of time and stream.
const STREAM_END: usize = TIME_LEN + " stdout".len();
/// Length of time, stream and tag.
pub(super) const HEAD_LEN: usize = STREAM_END + " F ".len();
/// Size in JSON and number of records of the longest line that is joined. It leaves room for the other fields of an entry.
const MAX_JOINED_BYTES: usize = MAX_LINE_BYTES - (8 << 10);
const MAX_RECORDS: usize = 8;

/// Returns the time of the record at the start of `bytes`; `None` if there is none.
pub(super) fn time_of(bytes: &[u8]) -> Option<&str> {
    let (time, rest) = bytes.get(..HEAD_LEN)?.split_at(TIME_LEN);
    let is_record = time.ends_with(b"Z") && (rest.starts_with(b" stdout ") || rest.starts_with(b" stderr "));
    std::str::from_utf8(time).ok().filter(|_| is_record)
}

/// Returns whether `bytes` begins with a record that does not end its line.
fn is_partial(bytes: &[u8]) -> bool {
    time_of(bytes).is_some() && bytes[STREAM_END..].starts_with(b" P ")
}

/// Returns whether a block can begin with `rest`, after the record `previous`: not within a line that is joined.
pub(super) fn can_split(previous: &[u8], rest: &[u8]) -> bool {
    let partial = rest.split(|byte| *byte == b'\n').take_while(|record| is_partial(record));
    !is_partial(previous) || partial.take(MAX_RECORDS).count() == MAX_RECORDS
}

/// Returns the block with one record for each finished line, at the position and time of its last record, so that
/// `follow` does not miss it. The records of unfinished lines, and of those above the limit, stay unchanged.
pub(super) fn join_lines(block: &[u8]) -> Cow<'_, [u8]> {
    let mut starts = memmem::find_iter(block, b" P ").filter_map(|tag| tag.checked_sub(STREAM_END));
    if !starts.any(|start| is_partial(&block[start..])) {
        return Cow::Borrowed(block);
    }
    let mut pieces: Vec<&[u8]> = Vec::new();
    // For each stream, the indexes of the partial records of its current line.
    let mut streams: [Vec<usize>; 2] = Default::default();
    for mut record in block.split_inclusive(|byte| *byte == b'\n') {
        if time_of(record).is_some() {
            let partial = &mut streams[usize::from(record[TIME_LEN..].starts_with(b" stderr"))];
            if is_partial(record) {
                partial.push(pieces.len());
            } else if (1..MAX_RECORDS).contains(&partial.len())
                && fits(partial.iter().map(|index| pieces[*index]).chain([record]))
            {
                pieces.push(record.split_off(..HEAD_LEN).unwrap_or_default());
                for index in partial.drain(..) {
                    let earlier = std::mem::take(&mut pieces[index]);
                    pieces.push(&earlier[HEAD_LEN..earlier.len() - 1]);
                }
            } else {
                partial.clear();
            }
        }
        pieces.push(record);
    }
    Cow::Owned(pieces.concat())
}

fn fits<'r>(records: impl Iterator<Item = &'r [u8]>) -> bool {
    records.map(|record| encoded_size(&String::from_utf8_lossy(record))).sum::<usize>() <= MAX_JOINED_BYTES
}
