//! `application/vnd.kubernetes.protobuf`: conversion of the built-in kinds from and to JSON.
//!
//! The output equals that of Kubernetes byte for byte: fields sorted by number, zeros of non-pointer fields included,
//! map keys sorted. Both directions work on JSON text, without a value tree.
//!
//! - `table`, `messages`: the protobuf messages
//! - `wire`: varints, tags, lengths; `scalar`: times, quantities and similar types
//! - `decode`: protobuf to JSON; `encode`, with `content` for the messages: JSON to protobuf
//!
//! A body consists of `k8s\0` and a `runtime.Unknown` with version, kind and message. A watch sends frames, each with
//! a length prefix of four bytes.

mod content;
mod decode;
pub mod encode;
mod messages;
mod scalar;
mod table;
#[cfg(test)]
mod tests;
mod wire;
mod zero_values;

pub use decode::{to_json, to_json_as};
pub use encode::{
    ListWriter, Lossy, NotEncodable, encode, encode_lossy, from_json, from_json_lossy, is_known, watch_frame,
};
pub use wire::{put_bytes, put_tag, put_varint, wrap};
pub(crate) use zero_values::always_written;

/// The media type.
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// Prefix of every body.
const MAGIC: &[u8] = b"k8s\0";
