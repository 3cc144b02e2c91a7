//! Read-only access to the tables of an SQLite file and its write-ahead log: <https://www.sqlite.org/fileformat2.html>.
//!
//! A table is a B+ tree of pages. Pages in the write-ahead log (`FILE-wal`) replace those in the file, up to the last
//! committed transaction. All numbers are big-endian.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

const MAGIC: &[u8] = b"SQLite format 3\0";
/// Size of the header on the first page, before its tree.
const FILE_HEADER: usize = 100;
const WAL_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;
const WAL_MAGIC: u32 = 0x377f_0682;
/// Types of tree pages.
const INTERIOR: u8 = 5;
const LEAF: u8 = 13;
const MAX_DEPTH: usize = 32;
/// Limit of SQLite for a row.
const MAX_ROW: usize = i32::MAX as usize;
/// Page of the table that lists all tables.
const SCHEMA: u32 = 1;

/// A value in a row.
#[derive(Debug, Clone, PartialEq)]
pub enum Cell<'r> {
    Null,
    Integer(i64),
    /// Text or a blob.
    Bytes(&'r [u8]),
}

impl Cell<'_> {
    pub fn integer(&self) -> i64 {
        match self {
            Cell::Integer(number) => *number,
            _ => 0,
        }
    }

    pub fn bytes(&self) -> &[u8] {
        match self {
            Cell::Bytes(bytes) => bytes,
            _ => &[],
        }
    }
}

/// An open file.
pub struct Database {
    file: File,
    page_size: usize,
    /// Size of a page without the part that extensions use.
    usable: usize,
    /// Pages in the write-ahead log.
    log: HashMap<u32, Vec<u8>>,
}

/// Returns whether a file begins like an SQLite database.
pub fn is_sqlite(start: &[u8]) -> bool {
    start.starts_with(MAGIC)
}

impl Database {
    /// Opens a file, with its write-ahead log if there is one.
    ///
    /// # Errors
    /// The file cannot be read or is no database.
    pub fn open(file: File, path: &Path) -> Result<Self> {
        let mut header = [0; FILE_HEADER];
        file.read_exact_at(&mut header, 0)?;
        let page_size = match u16::from_be_bytes([header[16], header[17]]) {
            1 => 65536,
            size => usize::from(size),
        };
        let usable = page_size.saturating_sub(usize::from(header[20]));
        ensure!(page_size.is_power_of_two() && usable >= 480, "its header is damaged");
        let mut log = path.as_os_str().to_owned();
        log.push("-wal");
        let log = match std::fs::read(&log) {
            Ok(bytes) => committed_pages(&bytes, page_size),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => HashMap::new(),
            Err(error) => return Err(error).with_context(|| format!("read {}", Path::new(&log).display())),
        };
        Ok(Self { file, page_size, usable, log })
    }

    /// Calls `visit` with the ID and the cells of each row of a table, in the order of the IDs.
    ///
    /// # Errors
    /// The table does not exist, a page is damaged, or `visit` fails.
    pub fn for_each(&self, table: &str, visit: &mut Visit<'_>) -> Result<()> {
        let mut root = None;
        self.walk(SCHEMA, 0, &mut |_, cells| {
            if let [kind, _, name, page, ..] = cells
                && kind.bytes() == b"table"
                && name.bytes() == table.as_bytes()
            {
                root = u32::try_from(page.integer()).ok();
            }
            Ok(())
        })?;
        self.walk(root.with_context(|| format!("no table {table:?}"))?, 0, visit)
    }

    fn walk(&self, number: u32, depth: usize, visit: &mut Visit<'_>) -> Result<()> {
        let damaged = || format!("page {number} is damaged");
        ensure!(depth < MAX_DEPTH, damaged());
        let page = self.page(number).with_context(damaged)?;
        let tree = &page[if number == SCHEMA { FILE_HEADER } else { 0 }..];
        let kind = tree[0];
        let cells = usize::from(u16::from_be_bytes([tree[3], tree[4]]));
        let pointers = match kind {
            INTERIOR => 12,
            LEAF => 8,
            _ => bail!(damaged()),
        };
        for index in 0..cells {
            let pointer = tree.get(pointers + 2 * index..).and_then(|rest| rest.first_chunk::<2>());
            let at = usize::from(u16::from_be_bytes(*pointer.with_context(damaged)?));
            let cell = page.get(at..).with_context(damaged)?;
            match kind {
                INTERIOR => self.walk(u32_at(cell, 0)?, depth + 1, visit)?,
                _ => self.row(cell, visit).with_context(damaged)?,
            }
        }
        match kind {
            INTERIOR => self.walk(u32_at(tree, 8)?, depth + 1, visit),
            _ => Ok(()),
        }
    }

    fn row(&self, mut cell: &[u8], visit: &mut Visit<'_>) -> Result<()> {
        let length = usize::try_from(varint(&mut cell)?)?;
        ensure!(length <= MAX_ROW, "a row is too long");
        let id = varint(&mut cell)?;
        let record = self.payload(cell, length)?;
        visit(id, &cells(&record)?)
    }

    /// Returns the content of a cell, whose end may be on other pages.
    fn payload(&self, cell: &[u8], length: usize) -> Result<Vec<u8>> {
        let local = local_length(length, self.usable);
        let mut payload = cell.get(..local).context("a row is too long")?.to_vec();
        if local == length {
            return Ok(payload);
        }
        let mut next = u32_at(cell, local)?;
        while payload.len() < length {
            let page = self.page(next)?;
            next = u32_at(&page, 0)?;
            let part = (length - payload.len()).min(self.usable - 4);
            payload.extend_from_slice(&page[4..4 + part]);
        }
        Ok(payload)
    }

    fn page(&self, number: u32) -> Result<Vec<u8>> {
        if let Some(page) = self.log.get(&number) {
            return Ok(page.clone());
        }
        let index = u64::from(number).checked_sub(1).context("page 0 does not exist")?;
        let mut page = vec![0; self.page_size];
        self.file.read_exact_at(&mut page, index * self.page_size as u64)?;
        Ok(page)
    }
}

/// Visits ID and cells of a row.
pub type Visit<'v> = dyn FnMut(i64, &[Cell<'_>]) -> Result<()> + 'v;

/// Returns how many bytes of a row are on its own page.
fn local_length(length: usize, usable: usize) -> usize {
    let most = usable - 35;
    let least = (usable - 12) * 32 / 255 - 23;
    if length <= most {
        return length;
    }
    let wanted = least + (length - least) % (usable - 4);
    if wanted <= most { wanted } else { least }
}

/// Parses a record: the types of its cells, then their values.
fn cells(record: &[u8]) -> Result<Vec<Cell<'_>>> {
    let mut types = record;
    let header = varint(&mut types)? as usize;
    let skipped = record.len() - types.len();
    let mut types = record.get(skipped..header).context("the header of a row is damaged")?;
    let mut values = &record[header..];
    let mut cells = Vec::new();
    while !types.is_empty() {
        let kind = varint(&mut types)? as usize;
        let length = match kind {
            0 | 8 | 9 => 0,
            1..=4 => kind,
            5 => 6,
            6 | 7 => 8,
            _ => kind.saturating_sub(12) / 2,
        };
        let (value, rest) = values.split_at_checked(length).context("a row is too short")?;
        values = rest;
        cells.push(match kind {
            // Floating-point numbers do not occur in the tables that are read.
            0 | 7 => Cell::Null,
            8 | 9 => Cell::Integer(kind as i64 - 8),
            1..=6 => {
                let sign = if value[0] & 0x80 == 0 { 0 } else { -1 };
                Cell::Integer(value.iter().fold(sign, |number, byte| number << 8 | i64::from(*byte)))
            }
            _ => Cell::Bytes(value),
        });
    }
    Ok(cells)
}

/// Returns the newest version of each page in a write-ahead log. Frames after the last commit, and those left over from
/// earlier use of the file, are ignored: their checksums do not continue those before them.
fn committed_pages(log: &[u8], page_size: usize) -> HashMap<u32, Vec<u8>> {
    let mut pages = HashMap::new();
    let mut pending = Vec::new();
    let Some((header, frames)) = log.split_at_checked(WAL_HEADER) else { return pages };
    let number = |bytes: &[u8], at| u32_at(bytes, at).unwrap_or_default();
    let magic = number(header, 0);
    if magic & !1 != WAL_MAGIC || number(header, 8) as usize != page_size {
        return pages;
    }
    let sum = |sums, bytes: &[u8]| checksum(sums, bytes, magic & 1 == 1);
    let mut sums = sum((0, 0), &header[..24]);
    if sums != (number(header, 24), number(header, 28)) {
        return pages;
    }
    for frame in frames.chunks_exact(FRAME_HEADER + page_size) {
        let (head, page) = frame.split_at(FRAME_HEADER);
        sums = sum(sum(sums, &head[..8]), page);
        if head[8..16] != header[16..24] || sums != (number(head, 16), number(head, 20)) {
            break;
        }
        pending.push((number(head, 0), page));
        let is_commit = number(head, 4) != 0;
        if is_commit {
            pages.extend(pending.drain(..).map(|(number, page)| (number, page.to_vec())));
        }
    }
    pages
}

fn checksum((mut first, mut second): (u32, u32), bytes: &[u8], big_endian: bool) -> (u32, u32) {
    let word =
        |bytes: [u8; 4]| if big_endian { u32::from_be_bytes(bytes) } else { u32::from_le_bytes(bytes) };
    for pair in bytes.as_chunks::<4>().0.as_chunks::<2>().0 {
        first = first.wrapping_add(word(pair[0])).wrapping_add(second);
        second = second.wrapping_add(word(pair[1])).wrapping_add(first);
    }
    (first, second)
}

/// Reads a number of one to nine bytes. All but the ninth have seven bits and a flag that another one follows.
fn varint(bytes: &mut &[u8]) -> Result<i64> {
    let mut number = 0u64;
    for index in 0..9 {
        let (byte, rest) = bytes.split_first().context("a row ends too early")?;
        *bytes = rest;
        if index == 8 {
            number = number << 8 | u64::from(*byte);
            break;
        }
        number = number << 7 | u64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            break;
        }
    }
    Ok(number as i64)
}

fn u32_at(bytes: &[u8], at: usize) -> Result<u32> {
    let found = bytes.get(at..).and_then(|rest| rest.first_chunk());
    found.map(|bytes| u32::from_be_bytes(*bytes)).context("a page ends too early")
}
