//! Read-only access to a bbolt file, the database of etcd: <https://github.com/etcd-io/bbolt>.
//!
//! A file consists of pages. Pages 0 and 1 are two versions of the metadata, of which the newer valid one counts: it
//! names the root page of the bucket that contains all others. Each bucket is a B+ tree of branch and leaf pages. All
//! numbers are little-endian.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, bail, ensure};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// Page sizes of the machines that etcd runs on. That of the file is in its metadata.
const PAGE_SIZES: [u64; 5] = [4096, 8192, 16384, 32768, 65536];

const HEADER: usize = 16;
const ELEMENT: usize = 16;
const META_CHECKSUM_AT: usize = HEADER + 56;
/// Page flags.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
/// Flag of a leaf element whose value is a bucket.
const BUCKET: u32 = 1;
/// Trees of real files have less than ten levels.
const MAX_DEPTH: usize = 32;

/// An open file.
pub struct Database {
    file: File,
    page_size: u64,
    /// Root page of the outermost bucket.
    root: u64,
}

/// Returns whether a file begins like a bbolt database.
pub fn is_bbolt(start: &[u8]) -> bool {
    u32_at(start, HEADER).is_ok_and(|magic| magic == MAGIC)
}

impl Database {
    /// Reads the metadata. `length` is the size of the database in the file, in bytes.
    ///
    /// # Errors
    /// The metadata is damaged, or the file is shorter than it says.
    pub fn open(file: File, length: u64) -> Result<Self> {
        let mut newest: Option<(u64, u64, u64, u64)> = None;
        for at in std::iter::once(0).chain(PAGE_SIZES) {
            let mut page = [0; META_CHECKSUM_AT + 8];
            if file.read_exact_at(&mut page, at).is_err() {
                continue;
            }
            let meta = parse_meta(&page)?;
            newest = newest.max(meta.filter(|(_, page_size, ..)| at == 0 || at == *page_size));
        }
        let Some((_, page_size, root, pages)) = newest else {
            bail!("its metadata is damaged");
        };
        let expected = pages.saturating_mul(page_size);
        ensure!(expected <= length, "it is truncated: it has {length} bytes of {expected}");
        Ok(Self { file, page_size, root })
    }

    /// Calls `visit` with each key and value of an outermost bucket, in the order of the keys.
    ///
    /// # Errors
    /// The bucket does not exist, a page is damaged, or `visit` fails.
    pub fn for_each(&self, bucket: &[u8], visit: &mut VisitPair<'_>) -> Result<()> {
        let mut found = None;
        self.walk(self.root, 0, &mut |flags, name, value| {
            if flags & BUCKET != 0 && name == bucket {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        let found = found.with_context(|| format!("no bucket {:?}", String::from_utf8_lossy(bucket)))?;
        let mut leaf = |_: u32, key: &[u8], value: &[u8]| visit(key, value);
        // A bucket starts with its root page and a sequence number. A small one has no root page: its only page follows.
        match u64_at(&found, 0)? {
            0 => self.elements(found.get(16..).unwrap_or_default(), 0, &mut leaf),
            root => self.walk(root, 0, &mut leaf),
        }
    }

    fn walk(&self, id: u64, depth: usize, visit: &mut Visit<'_>) -> Result<()> {
        ensure!(depth < MAX_DEPTH, "page {id} is damaged: its tree is too deep");
        let page = self.page(id).with_context(|| format!("page {id} is damaged"))?;
        self.elements(&page, depth, visit)
    }

    fn elements(&self, page: &[u8], depth: usize, visit: &mut Visit<'_>) -> Result<()> {
        let damaged = "an element of a page is damaged";
        for index in 0..usize::from(u16_at(page, 10)?) {
            let at = HEADER + index * ELEMENT;
            let element = page.get(at..).context(damaged)?;
            match u16_at(page, 8)? {
                BRANCH => self.walk(u64_at(element, 8)?, depth + 1, visit)?,
                LEAF => {
                    let [flags, start, key, value] =
                        [u32_at(element, 0)?, u32_at(element, 4)?, u32_at(element, 8)?, u32_at(element, 12)?];
                    let start = start as usize;
                    let key = key as usize;
                    let value = value as usize;
                    let both = element.get(start..start + key + value).context(damaged)?;
                    visit(flags, &both[..key], &both[key..])?;
                }
                other => bail!("a page has the unknown type {other}"),
            }
        }
        Ok(())
    }

    /// Reads a page with those that continue it.
    fn page(&self, id: u64) -> Result<Vec<u8>> {
        let at = id.checked_mul(self.page_size).context("its number is too high")?;
        let mut page = vec![0; self.page_size as usize];
        self.file.read_exact_at(&mut page, at)?;
        ensure!(u64_at(&page, 0)? == id, "it contains page {}", u64_at(&page, 0)?);
        let more = u64::from(u32_at(&page, 12)?) * self.page_size;
        ensure!(at + self.page_size + more <= self.file.metadata()?.len(), "it is longer than the file");
        page.resize((self.page_size + more) as usize, 0);
        self.file.read_exact_at(&mut page[self.page_size as usize..], at + self.page_size)?;
        Ok(page)
    }
}

/// Visits a key and its value.
pub type VisitPair<'v> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'v;

/// Visits flags, key and value of a leaf element.
type Visit<'v> = dyn FnMut(u32, &[u8], &[u8]) -> Result<()> + 'v;

/// Returns transaction number, page size, root page and number of pages; `None` if the metadata is not valid.
fn parse_meta(page: &[u8]) -> Result<Option<(u64, u64, u64, u64)>> {
    let valid = u32_at(page, HEADER)? == MAGIC
        && u32_at(page, HEADER + 4)? == VERSION
        && u64_at(page, META_CHECKSUM_AT)? == fnv1a(&page[HEADER..META_CHECKSUM_AT]);
    if !valid {
        return Ok(None);
    }
    let [page_size, root] = [u64::from(u32_at(page, HEADER + 8)?), u64_at(page, HEADER + 16)?];
    let [pages, transaction] = [u64_at(page, HEADER + 40)?, u64_at(page, HEADER + 48)?];
    Ok(PAGE_SIZES.contains(&page_size).then_some((transaction, page_size, root, pages)))
}

/// FNV-1a, 64 bits.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N]> {
    let found = bytes.get(at..).and_then(|rest| rest.first_chunk::<N>());
    found.copied().context("a page ends too early")
}

fn u16_at(bytes: &[u8], at: usize) -> Result<u16> {
    bytes_at(bytes, at).map(u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], at: usize) -> Result<u32> {
    bytes_at(bytes, at).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> Result<u64> {
    bytes_at(bytes, at).map(u64::from_le_bytes)
}
