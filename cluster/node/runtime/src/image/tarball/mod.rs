//! Reads untrusted tar streams.
//!
//! `tar::Archive` is not used, because it reads names and extended headers of any size into memory, misparses
//! attributes that contain a newline, writes the holes of sparse files as zeros, and supports only one of the
//! four sparse formats.

mod tar_header;

use std::io::{self, ErrorKind, Read};
use std::path::{Component, Path, PathBuf};

use tar::{EntryType, GnuExtSparseHeader, Header};

const BLOCK: u64 = 512;
/// Maximum size of a long name or extended header, in bytes. Other implementations have the same limit.
pub const MAX_EXTENSION: u64 = 1 << 20;
/// Maximum number of data segments in a sparse file.
pub const MAX_SEGMENTS: usize = 100_000;
/// Prefix of extended attributes in pax headers.
const XATTR: &[u8] = b"SCHILY.xattr.";

/// A member of the archive. Its data must be read from the [`Tarball`] before the next member is requested.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// Type: file, directory, link, device, ...
    pub kind: EntryType,
    /// Path as stored: it may be absolute and contain `..`.
    pub path: Vec<u8>,
    /// Target of a symbolic or hard link.
    pub link: Vec<u8>,
    /// Permission bits.
    pub mode: u32,
    /// User ID of the owner.
    pub uid: u32,
    /// Group ID.
    pub gid: u32,
    /// Modification time: seconds and nanoseconds since 1970.
    pub mtime: (i64, u32),
    /// Major and minor number of a device.
    pub device: (u32, u32),
    /// Extended attributes.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Length of the file in bytes, including holes.
    pub size: u64,
    /// Offset and length of the data segments, in order; their data is contiguous in the archive.
    pub segments: Vec<(u64, u64)>,
}

/// Sequential reader of a tar archive.
pub struct Tarball<R> {
    source: R,
    /// Number of unread bytes of the current member.
    left: u64,
    /// Padding after the current member, in bytes.
    padding: u64,
}

/// Extended headers that apply to the next member.
#[derive(Default)]
struct Extensions {
    /// From members of type `L` and `K`.
    long_path: Option<Vec<u8>>,
    long_link: Option<Vec<u8>>,
    /// Records of a pax header (type `x`), in order.
    pax: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Returns an error for invalid data in the archive.
pub fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text.into())
}

impl<R: Read> Read for Tarball<R> {
    /// Reads the data of the current member.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = buffer.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        if most == 0 {
            return Ok(0);
        }
        match self.source.read(&mut buffer[..most])? {
            0 => Err(invalid("the archive ends in the middle of a file")),
            count => {
                self.left -= count as u64;
                Ok(count)
            }
        }
    }
}

impl<R: Read> Tarball<R> {
    /// Starts at the first byte of an archive.
    pub fn new(source: R) -> Self {
        Tarball { source, left: 0, padding: 0 }
    }

    /// Returns the source, positioned after the end of the archive.
    pub fn into_rest(self) -> R {
        self.source
    }

    /// Returns the next member; unread data of the previous one is skipped.
    pub fn next_member(&mut self) -> io::Result<Option<Member>> {
        let mut extensions = Extensions::default();
        let mut pending = false;
        loop {
            let Some(header) = self.header()? else {
                return if pending {
                    Err(invalid("the archive ends after an extended header"))
                } else {
                    Ok(None)
                };
            };
            match header.entry_type() {
                EntryType::GNULongName => extensions.long_path = Some(until_nul(self.extension()?)),
                EntryType::GNULongLink => extensions.long_link = Some(until_nul(self.extension()?)),
                EntryType::XHeader => extensions.pax = records(&self.extension()?)?,
                // Applies to all following members; contains nothing that is used here.
                EntryType::XGlobalHeader => continue,
                _ => return self.member(&header, &extensions).map(Some),
            }
            pending = true;
        }
    }

    /// Reads the next header; `None` at the end of the archive.
    fn header(&mut self) -> io::Result<Option<Header>> {
        // Some writers omit the padding of the last file, and the end marker.
        if io::copy(&mut (&mut self.source).take(self.left + self.padding), &mut io::sink())? < self.left {
            return Err(invalid("the archive ends in the middle of a file"));
        }
        let mut header = Header::new_old();
        let block = header.as_mut_bytes();
        let mut have = 0;
        while have < block.len() {
            match self.source.read(&mut block[have..])? {
                0 if have == 0 => return Ok(None),
                0 => return Err(invalid("the archive ends in the middle of a header")),
                count => have += count,
            }
        }
        if block.iter().all(|b| *b == 0) {
            return Ok(None);
        }
        if !tar_header::has_valid_checksum(&header) {
            return Err(invalid("wrong header checksum: not a tar archive, or a damaged one"));
        }
        self.set_size(field(&header.as_old().size, "size")? as u64)?;
        Ok(Some(header))
    }

    fn set_size(&mut self, size: u64) -> io::Result<()> {
        if size > u64::MAX / 2 {
            return Err(invalid("invalid file size"));
        }
        (self.left, self.padding) = (size, size.next_multiple_of(BLOCK) - size);
        Ok(())
    }

    fn extension(&mut self) -> io::Result<Vec<u8>> {
        if self.left > MAX_EXTENSION {
            return Err(invalid(format!("a name or extended header is larger than {MAX_EXTENSION} bytes")));
        }
        let mut bytes = Vec::with_capacity(self.left as usize);
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn member(&mut self, header: &Header, extensions: &Extensions) -> io::Result<Member> {
        // An empty value leaves the field of the header in force.
        let pax = |key: &str| {
            let found = extensions.pax.iter().rev().find(|(k, _)| k == key.as_bytes());
            found.map(|(_, value)| value.as_slice()).filter(|value| !value.is_empty())
        };
        let number = |key: &str| pax(key).map(|value| decimal(value).ok_or_else(|| damaged(key))).transpose();
        if let Some(size) = number("size")? {
            self.set_size(size)?;
        }
        let old = header.as_old();
        let path = extensions
            .long_path
            .as_deref()
            .or(pax("path"))
            .map_or_else(|| tar_header::path(header), Vec::from);
        // In the oldest format, a directory is a file whose name ends with a slash.
        let kind = if old.linkflag == [0] && path.ends_with(b"/") {
            EntryType::Directory
        } else {
            header.entry_type()
        };
        if (b'1'..=b'6').contains(&kind.as_byte()) {
            // These types have no data, whatever their size says: some writers store the size of a link's target.
            self.set_size(0)?;
        }
        // As in Go, an ID is cut to 32 bits: -2 is `nobody` on some systems.
        let id = |key: &str, bytes: &[u8]| match pax(key) {
            Some(value) => decimal::<i64>(value).map(|id| id as u32).ok_or_else(|| damaged(key)),
            None => field(bytes, key).map(|id| id as u32),
        };
        let mtime = pax("mtime").map(|value| time(value).ok_or_else(|| damaged("mtime")));
        let mut member = Member {
            kind,
            path,
            link: extensions
                .long_link
                .as_deref()
                .or(pax("linkpath"))
                .unwrap_or(&header.link_name_bytes().unwrap_or_default())
                .to_vec(),
            mode: field(&old.mode, "mode")? as u32 & 0o7777,
            uid: id("uid", &old.uid)?,
            gid: id("gid", &old.gid)?,
            mtime: mtime.unwrap_or_else(|| Ok((field(&old.mtime, "mtime")?, 0)))?,
            device: tar_header::device(header),
            xattrs: xattrs(&extensions.pax),
            size: self.left,
            segments: vec![(0, self.left)],
        };
        if kind == EntryType::GNUSparse {
            self.gnu_sparse(header, &mut member)?;
        } else if let Some(name) = pax("GNU.sparse.name") {
            member.path = name.to_vec();
        }
        if pax("GNU.sparse.major") == Some(&b"1"[..]) {
            member.size = number("GNU.sparse.realsize")?.ok_or_else(|| damaged("GNU.sparse.realsize"))?;
            member.segments = self.sparse_map()?;
        } else if let Some(size) = number("GNU.sparse.size")? {
            member.size = size;
            member.segments = old_sparse_map(&extensions.pax)?;
        }
        self.check(&member)?;
        Ok(member)
    }

    /// Reads the sparse map of the old GNU format: in the header, and in blocks after it.
    fn gnu_sparse(&mut self, header: &Header, member: &mut Member) -> io::Result<()> {
        let gnu = header.as_gnu().ok_or_else(|| damaged("sparse header"))?;
        member.size = gnu.real_size()?;
        member.segments.clear();
        let mut add = |sparse: &[tar::GnuSparseHeader]| -> io::Result<()> {
            for segment in sparse.iter().filter(|segment| !segment.is_empty()) {
                push_segment(&mut member.segments, segment.offset()?, segment.length()?)?;
            }
            Ok(())
        };
        add(&gnu.sparse)?;
        let mut more = gnu.is_extended();
        while more {
            let mut block = GnuExtSparseHeader::new();
            self.source.read_exact(block.as_mut_bytes())?;
            add(&block.sparse)?;
            more = block.is_extended();
        }
        Ok(())
    }

    /// Reads the sparse map of pax format 1.0: lines of decimal numbers before the data, padded to whole
    /// blocks.
    fn sparse_map(&mut self) -> io::Result<Vec<(u64, u64)>> {
        let mut block = [0u8; BLOCK as usize];
        let mut at = block.len();
        let mut next = || -> io::Result<u64> {
            let mut value = 0u64;
            for digits in 0.. {
                if at == block.len() {
                    self.read_exact(&mut block)?;
                    at = 0;
                }
                let byte = block[at];
                at += 1;
                match byte {
                    b'\n' if digits > 0 => return Ok(value),
                    b'0'..=b'9' if digits < 19 => value = value * 10 + u64::from(byte - b'0'),
                    _ => break,
                }
            }
            Err(damaged("sparse map"))
        };
        let count = next()?;
        let mut segments = Vec::new();
        for _ in 0..count {
            let offset = next()?;
            let length = next()?;
            push_segment(&mut segments, offset, length)?;
        }
        Ok(segments)
    }

    /// Checks that the segments are within the file, in order, without overlaps, and cover all data.
    fn check(&self, member: &Member) -> io::Result<()> {
        let mut end = 0u64;
        let mut total = 0u64;
        for (offset, length) in &member.segments {
            let next = offset.checked_add(*length).filter(|_| *offset >= end);
            end = next.ok_or_else(|| damaged("sparse map"))?;
            total += length;
        }
        if end > member.size || total != self.left {
            return Err(damaged("sparse map"));
        }
        Ok(())
    }
}

fn damaged(what: &str) -> io::Error {
    invalid(format!("{what} is damaged"))
}

fn push_segment(segments: &mut Vec<(u64, u64)>, offset: u64, length: u64) -> io::Result<()> {
    if segments.len() >= MAX_SEGMENTS {
        return Err(invalid(format!("a sparse file has more than {MAX_SEGMENTS} segments")));
    }
    if length > 0 {
        segments.push((offset, length));
    }
    Ok(())
}

/// Parses the sparse map of pax formats 0.0 and 0.1: numbers in extended headers, either one per header or
/// all in one.
fn old_sparse_map(pax: &[(Vec<u8>, Vec<u8>)]) -> io::Result<Vec<(u64, u64)>> {
    let wanted =
        |key: &[u8]| matches!(key, b"GNU.sparse.map" | b"GNU.sparse.offset" | b"GNU.sparse.numbytes");
    let lists = pax.iter().filter(|(key, _)| wanted(key)).flat_map(|(_, value)| value.split(|b| *b == b','));
    let numbers = lists.map(|n| decimal(n).ok_or_else(|| damaged("sparse map")));
    let numbers = numbers.collect::<io::Result<Vec<u64>>>()?;
    let mut segments = Vec::new();
    for pair in numbers.chunks(2) {
        let [offset, length] = pair else { return Err(damaged("sparse map")) };
        push_segment(&mut segments, *offset, *length)?;
    }
    Ok(segments)
}

/// Removes the terminating NUL.
fn until_nul(mut bytes: Vec<u8>) -> Vec<u8> {
    if let Some(end) = bytes.iter().position(|b| *b == 0) {
        bytes.truncate(end);
    }
    bytes
}

/// Parses pax records: `LENGTH KEY=VALUE` and a newline, where the length is that of the whole record.
fn records(mut bytes: &[u8]) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let one = || {
            let space = bytes.iter().position(|b| *b == b' ')?;
            let length = decimal::<usize>(&bytes[..space])?;
            let body = bytes.get(space + 1..length)?.strip_suffix(b"\n")?;
            let equals = body.iter().position(|b| *b == b'=')?;
            Some((length, body[..equals].to_vec(), body[equals + 1..].to_vec()))
        };
        let (length, key, value) = one().ok_or_else(|| damaged("an extended header"))?;
        records.push((key, value));
        bytes = &bytes[length..];
    }
    Ok(records)
}

fn xattrs(pax: &[(Vec<u8>, Vec<u8>)]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let named =
        pax.iter().filter_map(|(key, value)| Some((key.strip_prefix(XATTR)?.to_vec(), value.clone())));
    named.collect()
}

fn decimal<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses a time in seconds such as `-12.5`; digits after the ninth decimal place are dropped.
fn time(value: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(value).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    let nanos: u32 = format!("{:0<9}", fraction.get(..fraction.len().min(9))?).parse().ok()?;
    // Nanoseconds are always positive in the kernel's format, also before 1970.
    match whole.starts_with('-') && nanos > 0 {
        true => Some((seconds.checked_sub(1)?, 1_000_000_000 - nanos)),
        false => Some((seconds, nanos)),
    }
}

fn field(bytes: &[u8], name: &str) -> io::Result<i64> {
    tar_header::number(bytes).ok_or_else(|| damaged(name))
}

/// Returns a path of an archive without `/` at its start, `.` and `..`. It cannot lead out of the archive.
pub fn clean(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => cleaned.push(name),
            Component::ParentDir => drop(cleaned.pop()),
            _ => {}
        }
    }
    cleaned
}

#[cfg(test)]
mod tests;
