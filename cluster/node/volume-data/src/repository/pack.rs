//! The header at the end of a pack, which lists its blobs. `rustic_core` does not export its encoding.

use std::io;
use std::num::NonZeroU32;

use rustic_core::repofile::{BlobType, IndexBlob, MasterKey};
use rustic_core::{FileType, Id};

use super::key;
use super::session::Session;

/// Size of the number that follows a header, and has its length.
const LENGTH_BYTES: u64 = 4;
/// restic's limit for a header.
const MAX_HEADER_BYTES: u64 = 16 << 20;
/// Bits in the first byte of an entry.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;

/// Returns the entry of a blob, without its place. `plain_bytes` is the size of a compressed blob before compression.
pub(super) fn entry(kind: BlobType, id: Id, plain_bytes: Option<NonZeroU32>) -> io::Result<IndexBlob> {
    // The type of a location is not exported.
    let entry = serde_json::json!({
        "id": id, "type": kind, "offset": 0, "length": 0, "uncompressed_length": plain_bytes,
    });
    Ok(serde_json::from_value(entry)?)
}

/// Returns the bytes that follow the blobs of a pack.
pub(super) fn trailer(key: &MasterKey, blobs: &[IndexBlob]) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    for IndexBlob { id, tpe, location } in blobs {
        let kind = if *tpe == BlobType::Tree { TREE } else { 0 };
        header.push(kind | location.uncompressed_length.map_or(0, |_| COMPRESSED));
        header.extend(location.length.to_le_bytes());
        header.extend(location.uncompressed_length.iter().flat_map(|bytes| bytes.get().to_le_bytes()));
        header.extend(hex::decode(id.to_hex().as_str()).map_err(io::Error::other)?);
    }
    let mut trailer = key::encrypt(key, header)?;
    trailer.extend((trailer.len() as u32).to_le_bytes());
    Ok(trailer)
}

/// Returns the blobs of a pack with `bytes` bytes, or `None` if its header is damaged.
pub(super) fn read_header(
    session: &Session,
    key: &MasterKey,
    id: &Id,
    bytes: u32,
) -> io::Result<Option<Vec<IndexBlob>>> {
    let Some(end) = u64::from(bytes).checked_sub(LENGTH_BYTES) else { return Ok(None) };
    let length = session.fetch(FileType::Pack, id, Some(end..end + LENGTH_BYTES))?;
    let length = take(&mut &length[..]).map_or(0, u32::from_le_bytes).into();
    if !(1..=end.min(MAX_HEADER_BYTES)).contains(&length) {
        return Ok(None);
    }
    let sealed = session.fetch(FileType::Pack, id, Some(end - length..end))?;
    Ok(key::decrypt(key, &sealed).and_then(|header| parse(&header, end - length)))
}

/// Returns `None` unless the blobs have `total` bytes together.
fn parse(mut header: &[u8], total: u64) -> Option<Vec<IndexBlob>> {
    let (mut blobs, mut offset) = (Vec::new(), 0u32);
    while let Some([bits]) = take(&mut header) {
        let length = u32::from_le_bytes(take(&mut header)?);
        let plain_bytes = if bits & COMPRESSED == 0 { 0 } else { u32::from_le_bytes(take(&mut header)?) };
        let kind = if bits & TREE == 0 { BlobType::Data } else { BlobType::Tree };
        let mut blob = entry(kind, Id::new(take(&mut header)?), NonZeroU32::new(plain_bytes)).ok()?;
        (blob.location.offset, blob.location.length) = (offset, length);
        offset = offset.checked_add(length)?;
        blobs.push(blob);
    }
    (u64::from(offset) == total).then_some(blobs)
}

fn take<const BYTES: usize>(input: &mut &[u8]) -> Option<[u8; BYTES]> {
    let (first, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*first)
}
