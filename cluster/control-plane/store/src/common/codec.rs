//! Encoding and decoding of all stored and sent values: bincode with variable-length integers.
//!
//! Objects are not encoded field by field: they are copied as bytes ([`Raw`]) inside an envelope.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Error of decoding.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("cannot decode: {0}")]
    Decode(#[from] bincode::error::DecodeError),
    #[error("{0} trailing bytes")]
    Trailing(usize),
    #[error("unknown format version {found} (supported: {known})")]
    Version { found: u8, known: u8 },
    #[error("empty")]
    Empty,
}

/// Maximum decoded size of one value, in bytes: protects against absurd lengths in damaged data.
const DECODE_LIMIT: usize = 1 << 30;

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<DECODE_LIMIT>()
}

/// Appends the encoding of `value` to `out`.
pub(crate) fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(value, out, config())
        .expect("writing to memory does not fail, and our types have known lengths");
}

/// Returns the encoding of `value`.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_sized(value, 64)
}

/// Returns the encoding of `value`, given its approximate size in bytes.
pub(crate) fn encode_sized<T: Serialize>(value: &T, size: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(size);
    encode_into(value, &mut out);
    out
}

/// Decodes a value that borrows from `bytes`; trailing bytes are an error.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    let (value, used) = bincode::serde::borrow_decode_from_slice(bytes, config())?;
    if used != bytes.len() {
        return Err(CodecError::Trailing(bytes.len() - used));
    }
    Ok(value)
}

/// Decodes a value preceded by a version byte.
pub(crate) fn decode_versioned<'a, T: Deserialize<'a>>(bytes: &'a [u8], known: u8) -> Result<T, CodecError> {
    let (&found, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    if found != known {
        return Err(CodecError::Version { found, known });
    }
    decode(rest)
}

/// Appends the version byte and the value.
pub(crate) fn encode_versioned_into<T: Serialize>(version: u8, value: &T, out: &mut Vec<u8>) {
    out.push(version);
    encode_into(value, out);
}

/// Bytes copied unchanged, and borrowed when decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Raw<'a>(pub &'a [u8]);

impl Serialize for Raw<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Raw<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&'a [u8]>::deserialize(deserializer).map(Raw)
    }
}
