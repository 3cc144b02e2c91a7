//! Encodes JSON text as protobuf bodies, lists and watch events.
//!
//! If a stored value does not match its field, because another version accepted it, lists and watches omit it: one
//! such object must not make all others unavailable.

use bytes::Bytes;
use serde::Deserialize;

use super::MAGIC;
use super::content::Out;
use super::messages::{Message, of_kind};
use super::wire::{LENGTH, put_bytes, put_tag, put_varint, wrap};
use crate::json::reader::InvalidJson;

/// Error of encoding an object in protobuf.
#[derive(Debug, thiserror::Error)]
pub enum NotEncodable {
    /// The kind has no protobuf message: a custom resource, or a table.
    #[error("{0}/{1} has no protobuf encoding")]
    Unknown(String, String),
    #[error("object does not match its protobuf message: {0}")]
    Mismatch(String),
}

impl From<serde_json::Error> for NotEncodable {
    fn from(error: serde_json::Error) -> Self {
        Self::Mismatch(error.to_string())
    }
}

impl From<InvalidJson> for NotEncodable {
    fn from(error: InvalidJson) -> Self {
        Self::Mismatch(error.to_string())
    }
}

/// A body that may lack values.
#[derive(Debug)]
pub struct Lossy {
    pub body: Bytes,
    /// Type error of the first omitted value.
    pub left_out: Option<String>,
}

impl Lossy {
    fn whole(self) -> Result<Bytes, NotEncodable> {
        match self.left_out {
            None => Ok(self.body),
            Some(why) => Err(NotEncodable::Mismatch(why)),
        }
    }
}

/// Returns whether objects of this kind have a protobuf encoding.
pub fn is_known(version: &str, kind: &str) -> bool {
    of_kind(version, kind).is_some()
}

/// Encodes an object. Members without a field in the message are ignored: for example, a whole object can be encoded
/// as PartialObjectMetadata.
pub fn encode(version: &str, kind: &str, json: &[u8]) -> Result<Bytes, NotEncodable> {
    encode_lossy(version, kind, json)?.whole()
}

/// Like [`encode`], but omits values that do not match their fields.
pub fn encode_lossy(version: &str, kind: &str, json: &[u8]) -> Result<Lossy, NotEncodable> {
    let message = known(version, kind)?;
    let mut out = Out::default();
    out.bytes.reserve(json.len() + 128);
    put_head(&mut out.bytes, version, kind);
    let start = out.bytes.len();
    out.root(message, json)?;
    wrap(&mut out.bytes, start, 2);
    out.bytes.extend_from_slice(TAIL);
    Ok(Lossy { body: out.bytes.into(), left_out: out.left_out })
}

/// Like [`encode`], for JSON with apiVersion and kind.
pub fn from_json(json: &[u8]) -> Result<Bytes, NotEncodable> {
    from_json_lossy(json)?.whole()
}

/// Like [`encode_lossy`], for JSON with apiVersion and kind.
pub fn from_json_lossy(json: &[u8]) -> Result<Lossy, NotEncodable> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Head {
        #[serde(default)]
        api_version: String,
        #[serde(default)]
        kind: String,
    }
    let head: Head = serde_json::from_slice(json)?;
    encode_lossy(&head.api_version, &head.kind, json)
}

/// Encodes a watch event: a length of four bytes, then a WatchEvent with the object's body.
pub fn watch_frame(word: &str, object: &[u8]) -> Bytes {
    let mut frame = Vec::with_capacity(object.len() + word.len() + 32);
    frame.extend_from_slice(&[0; 4]);
    put_bytes(&mut frame, 1, word.as_bytes());
    let start = frame.len();
    put_bytes(&mut frame, 1, object);
    wrap(&mut frame, start, 2);
    let length = u32::try_from(frame.len() - 4).unwrap_or(u32::MAX);
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame.into()
}

/// Writes a list item by item, to limit memory use: the items are encoded twice, first to determine the total size,
/// then to write them.
pub struct ListWriter {
    message: &'static Message,
    out: Out,
}

impl ListWriter {
    /// Creates a writer for items of a kind.
    pub fn new(version: &str, kind: &str) -> Result<Self, NotEncodable> {
        Ok(Self { message: known(version, kind)?, out: Out::default() })
    }

    /// Returns the bytes before the items. `items` is their total size in bytes.
    pub fn head(version: &str, list_kind: &str, meta: &[u8], items: usize) -> Result<Vec<u8>, NotEncodable> {
        let mut out = Out::default();
        out.root(known("meta.k8s.io/v1", "ListMeta")?, meta)?;
        wrap(&mut out.bytes, 0, 1);
        let mut head = Vec::with_capacity(out.bytes.len() + 64);
        put_head(&mut head, version, list_kind);
        put_tag(&mut head, 2, LENGTH);
        put_varint(&mut head, (out.bytes.len() + items) as u64);
        head.extend_from_slice(&out.bytes);
        Ok(head)
    }

    /// Encodes an item, omitting values that do not match their fields. The result is valid until the next call.
    pub fn item(&mut self, json: &[u8]) -> Result<&[u8], NotEncodable> {
        self.out.bytes.clear();
        self.out.bytes.reserve(json.len());
        self.out.root(self.message, json)?;
        wrap(&mut self.out.bytes, 0, 2);
        Ok(&self.out.bytes)
    }

    /// Returns the body for a single object from its [`ListWriter::item`]: both have the object as their second field.
    pub fn body_of_item(version: &str, kind: &str, item: &[u8]) -> Vec<u8> {
        let mut body = Vec::with_capacity(item.len() + 128);
        put_head(&mut body, version, kind);
        body.extend_from_slice(item);
        body.extend_from_slice(TAIL);
        body
    }

    /// Returns why a value was omitted since the last call.
    pub fn left_out(&mut self) -> Option<String> {
        self.out.left_out.take()
    }

    /// The bytes after the items.
    pub const TAIL: &'static [u8] = TAIL;
}

/// Content encoding and content type, both empty.
const TAIL: &[u8] = &[0x1a, 0, 0x22, 0];

fn known(version: &str, kind: &str) -> Result<&'static Message, NotEncodable> {
    of_kind(version, kind).ok_or_else(|| NotEncodable::Unknown(version.to_owned(), kind.to_owned()))
}

fn put_head(out: &mut Vec<u8>, version: &str, kind: &str) {
    out.extend_from_slice(MAGIC);
    let start = out.len();
    put_bytes(out, 1, version.as_bytes());
    put_bytes(out, 2, kind.as_bytes());
    wrap(out, start, 1);
}
