//! Frames: the message format on a connection between peers.
//!
//! ```text
//! length of the rest u32 | CRC-32 of the rest u32 | version u8 | kind u8 | id u64 | body
//! ```
//! This format, and that of a refusal (kind 4, with text as its body), is the same in all versions, so that a
//! member with another version receives a readable error.

use std::io;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::common::codec;

/// Protocol version. A peer with another version is refused, with both versions in the error.
pub(crate) const VERSION: u8 = 2;
const PREFIX: usize = 8;
const HEADER: usize = 10;
/// Initial capacity of a frame in bytes.
const INITIAL_CAPACITY: usize = 2048;
/// Maximum length of a frame in bytes.
const MAX_LENGTH: usize = 256 << 20;

/// Type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Hello = 1,
    Welcome = 2,
    Response = 3,
    Refused = 4,
    /// Sent instead of [`Kind::Welcome`]: the connecting member was removed from the cluster.
    Removed = 5,
    Append = 10,
    AppendStream = 11,
    Vote = 12,
    PreVote = 13,
    TransferLeader = 14,
    Forward = 15,
    ReadIndex = 16,
    Membership = 17,
    LeaderFailure = 18,
    HealthCheck = 19,
    Stopping = 23,
    LastVote = 24,
    /// Ends quiescence. Only for members whose introduction has `allows_quiescence`.
    Wake = 25,
    Broadcast = 26,
    SnapshotStart = 20,
    SnapshotPart = 21,
    SnapshotEnd = 22,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        use Kind::{
            Append, AppendStream, Broadcast, Forward, HealthCheck, Hello, LastVote, LeaderFailure,
            Membership, PreVote, ReadIndex, Refused, Removed, Response, SnapshotEnd, SnapshotPart,
            SnapshotStart, Stopping, TransferLeader, Vote, Wake, Welcome,
        };
        let all = [
            Hello,
            Welcome,
            Response,
            Refused,
            Removed,
            Append,
            AppendStream,
            Vote,
            PreVote,
            TransferLeader,
            Forward,
            ReadIndex,
            Membership,
            LeaderFailure,
            HealthCheck,
            Stopping,
            LastVote,
            Wake,
            Broadcast,
            SnapshotStart,
            SnapshotPart,
            SnapshotEnd,
        ];
        all.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// One frame.
#[derive(Debug, Clone)]
pub(crate) struct Frame {
    pub kind: Kind,
    /// Id of the request, also in its response. For [`Kind::Hello`] and [`Kind::Welcome`] see `wire.rs`.
    pub id: u64,
    pub body: Bytes,
}

/// Returns the bytes of a frame with an encoded value as its body.
pub(crate) fn encode<T: Serialize>(kind: Kind, id: u64, body: &T) -> Vec<u8> {
    encode_sized(kind, id, body, INITIAL_CAPACITY)
}

/// Like [`encode`], given the approximate size of the body in bytes.
pub(crate) fn encode_sized<T: Serialize>(kind: Kind, id: u64, body: &T, size: usize) -> Vec<u8> {
    encode_with(kind, id, size, |out| codec::encode_into(body, out))
}

/// Returns the bytes of a frame with raw bytes as its body.
pub(crate) fn encode_raw(kind: Kind, id: u64, body: &[u8]) -> Vec<u8> {
    encode_with(kind, id, body.len(), |out| out.extend_from_slice(body))
}

fn encode_with(kind: Kind, id: u64, size: usize, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::with_capacity(PREFIX + HEADER + size);
    out.extend_from_slice(&[0; PREFIX]);
    out.push(VERSION);
    out.push(kind as u8);
    out.extend_from_slice(&id.to_le_bytes());
    body(&mut out);
    let len = (out.len() - PREFIX) as u32;
    let check = crc32fast::hash(&out[PREFIX..]);
    out[0..4].copy_from_slice(&len.to_le_bytes());
    out[4..8].copy_from_slice(&check.to_le_bytes());
    out
}

/// Reads one frame; `None` if the peer closed the connection between two frames.
pub(crate) async fn read(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Frame>> {
    let mut prefix = [0; PREFIX];
    if input.read(&mut prefix[..1]).await? == 0 {
        return Ok(None);
    }
    input.read_exact(&mut prefix[1..]).await?;
    let len = u32::from_le_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]) as usize;
    let check = u32::from_le_bytes([prefix[4], prefix[5], prefix[6], prefix[7]]);
    if !(HEADER..=MAX_LENGTH).contains(&len) {
        return Err(invalid(format!("invalid frame length: {len} bytes")));
    }
    // Not initialized with zeros, as a log batch is large.
    let mut rest = BytesMut::with_capacity(len);
    let mut input = input.take(len as u64);
    while rest.len() < len {
        if input.read_buf(&mut rest).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    if crc32fast::hash(&rest) != check {
        return Err(invalid("checksum mismatch of a frame".to_owned()));
    }
    if rest[0] != VERSION && rest[1] != Kind::Refused as u8 {
        return Err(io::Error::new(io::ErrorKind::Unsupported, UnsupportedVersion(rest[0])));
    }
    let kind = Kind::from_byte(rest[1]).ok_or_else(|| invalid(format!("unknown frame kind {}", rest[1])))?;
    let mut id = [0; 8];
    id.copy_from_slice(&rest[2..HEADER]);
    let body = rest.freeze().slice(HEADER..);
    Ok(Some(Frame { kind, id: u64::from_le_bytes(id), body }))
}

/// The peer uses another version of the protocol.
#[derive(Debug, thiserror::Error)]
#[error(
    "the peer uses version {0} of the protocol, this member version {VERSION}: run releases with the same protocol version"
)]
struct UnsupportedVersion(u8);

fn invalid(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn errors_name_the_version_and_refusals_of_other_versions_are_readable() {
        let mut other = encode_raw(Kind::Hello, 0, b"whatever it means there");
        let mut refusal = encode_raw(Kind::Refused, 0, b"not you");
        for bytes in [&mut other, &mut refusal] {
            bytes[PREFIX] = VERSION + 7;
            let check = crc32fast::hash(&bytes[PREFIX..]);
            bytes[4..8].copy_from_slice(&check.to_le_bytes());
        }
        let error = read(&mut &other[..]).await.expect_err("another version").to_string();
        let named = format!("version {} of the protocol, this member version {VERSION}", VERSION + 7);
        assert!(error.contains(&named), "{error}");
        let frame = read(&mut &refusal[..]).await.expect("readable").expect("a frame");
        assert_eq!((frame.kind, &frame.body[..]), (Kind::Refused, &b"not you"[..]));
    }
}
