//! The files of a proxy.
//!
//! A small table is one file. A large one is cut into parts that are named by their digests, and its file lists them.
//! Their boundaries depend on the content, so that a change affects few parts. Endpoints that have changed since the
//! table was planned are in a file of their own.

use super::table::{Address, Config};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
};

/// Limit of a table as JSON. Plans stay far below it.
const TABLE_BYTES: usize = 192 << 20;
const SMALLEST_PART: usize = 32 << 10;
const LARGEST_PART: usize = 192 << 10;
/// After the smallest size, one position in 2 to this power ends a part.
const BOUNDARY_BITS: u32 = 16;

/// The file of a large table.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub parts: Vec<String>,
}

/// The current endpoints of some upstreams. They take precedence over those of any table.
#[derive(Default, Serialize, Deserialize)]
pub struct EndpointChanges {
    /// Digest of the file of the table in which the endpoints of all other upstreams are current.
    pub table: String,
    /// By the name of the upstream.
    pub upstreams: BTreeMap<String, Vec<Address>>,
}

pub fn digest(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..16])
}

pub fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("writing to memory succeeds")
}

/// Appends the content of a file with or without gzip.
fn decompress(file: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
    if !file.starts_with(&[0x1f, 0x8b]) {
        plain.extend(file);
        return Ok(());
    }
    GzDecoder::new(file).take(TABLE_BYTES.saturating_sub(plain.len()) as u64).read_to_end(plain).map(drop)
}

/// Counts bytes, and keeps them if it has a buffer.
struct Output(usize, Option<Vec<u8>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        if self.0 > TABLE_BYTES {
            return Err(io::Error::other(format!(
                "the routing table exceeds the limit of {TABLE_BYTES} bytes"
            )));
        }
        self.1.iter_mut().for_each(|buffer| buffer.extend_from_slice(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn to_json(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut output = Output(0, Some(Vec::new()));
    serde_json::to_writer(&mut output, value).map_err(|error| error.to_string())?;
    Ok(output.1.unwrap_or_default())
}

/// Returns the length of a value as JSON, or more than any limit.
pub fn json_bytes(value: &impl Serialize) -> usize {
    let mut output = Output(0, None);
    serde_json::to_writer(&mut output, value).map_or(TABLE_BYTES, |()| output.0)
}

/// Cuts JSON where a rolling hash of the last 64 bytes has a rare value.
pub fn split(mut json: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let mut hash = 0_u64;
        let mut end = SMALLEST_PART.min(json.len());
        let last = LARGEST_PART.min(json.len());
        while end < last {
            let mixed = u64::from(json[end]).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            hash = (hash << 1).wrapping_add(mixed ^ (mixed >> 29));
            end += 1;
            if !hash >> (u64::BITS - BOUNDARY_BITS) == 0 {
                break;
            }
        }
        json.split_off(..end).filter(|part| !part.is_empty())
    })
}

/// Returns the parts that the file of a table lists.
pub fn parts_of(file: &[u8]) -> Vec<String> {
    decode::<Manifest>(file).map(|manifest| manifest.parts).unwrap_or_default()
}

pub fn decode<T: DeserializeOwned>(file: &[u8]) -> io::Result<T> {
    let mut json = Vec::new();
    decompress(file, &mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

/// Decodes the file of a table with its parts.
pub fn assemble<T: DeserializeOwned>(
    file: &[u8],
    mut read_part: impl FnMut(&str) -> io::Result<Vec<u8>>,
) -> io::Result<T> {
    let mut json = Vec::new();
    decompress(file, &mut json)?;
    if let Ok(Manifest { parts }) = serde_json::from_slice(&json) {
        // All are read first: the table may be incomplete, or be replaced meanwhile.
        let parts = parts.iter().map(|name| read_part(name)).collect::<io::Result<Vec<_>>>()?;
        json.clear();
        parts.into_iter().try_for_each(|part| decompress(&part, &mut json))?;
    }
    Ok(serde_json::from_slice(&json)?)
}

/// Like [`assemble`], and checks the indexes.
pub fn load(file: &[u8], read_part: impl FnMut(&str) -> io::Result<Vec<u8>>) -> io::Result<Config> {
    let config: Config = assemble(file, read_part)?;
    config.has_valid_indexes().then_some(config).ok_or_else(|| io::Error::other("an index is out of range"))
}
