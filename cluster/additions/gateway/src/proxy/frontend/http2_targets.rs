//! Lets targets with characters such as `"` and `<` pass the HTTP/2 library, which resets their streams.
//!
//! In the frames of a client, each such byte of `:path` is replaced by a mask, and a header with the original is appended.
//! The length of the value stays, so that both sides keep the same dynamic table (RFC 7541). Other frames are unchanged.

use crate::proxy::socket::Stream;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::HeaderMap;
use loona_hpack::{encoder::encode_integer, huffman::HuffmanDecoder};
use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const MASK: u8 = b'^';
const ORIGINAL: &str = "trireme-original-target";

// RFC 9113, sections 3.4, 4.1, 4.2 and 6.2.
const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
const FRAME_BYTES: usize = 16_384;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// Limits of the frames of one request's headers.
const BLOCK_BYTES: usize = 128 << 10;
const BLOCK_FRAMES: usize = 64;
// RFC 7541, section 2.3 and appendix A.
const PATH_INDEXES: [usize; 2] = [4, 5];
const FIRST_DYNAMIC_INDEX: usize = 62;
const TABLE_BYTES: usize = 4096;
const TABLE_ENTRIES: usize = TABLE_BYTES / 32;

pub struct MaskedTargets {
    stream: Stream,
    input: BytesMut,
    /// Bytes that are passed on before the next frame is examined.
    passing: usize,
    /// The latest entries of the dynamic table, the newest first. Masked targets have their originals.
    table: VecDeque<Option<Bytes>>,
}

/// Returns the target that the client has sent.
pub fn unmask(masked: &str, headers: &mut HeaderMap) -> Bytes {
    let masked = masked.as_bytes();
    // The client can send this header itself, but must not hide another path from a proxy in front.
    let original = headers.remove(ORIGINAL).filter(|original| mask(original.as_bytes()) == masked);
    Bytes::copy_from_slice(original.as_ref().map_or(masked, |original| original.as_bytes()))
}

fn mask(target: &[u8]) -> Vec<u8> {
    target
        .iter()
        .map(|byte| if matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..) { MASK } else { *byte })
        .collect()
}

impl MaskedTargets {
    pub fn new(stream: Stream) -> Self {
        Self { stream, input: BytesMut::new(), passing: PREFACE_BYTES, table: VecDeque::new() }
    }

    /// Sets the bytes to pass on, unless the input lacks a part of the next frame's head or of its headers.
    fn examine(&mut self) -> io::Result<()> {
        let mut payloads = Vec::new();
        let mut end = 0;
        loop {
            let Some(&[a, b, c, kind, flags, ..]) = self.input.get(end..end + FRAME_HEAD_BYTES) else {
                return Ok(());
            };
            let start = end + FRAME_HEAD_BYTES;
            end = start + u32::from_be_bytes([0, a, b, c]) as usize;
            if kind != if payloads.is_empty() { HEADERS } else { CONTINUATION } {
                self.passing = end;
                return Ok(());
            }
            if end > BLOCK_BYTES || payloads.len() == BLOCK_FRAMES {
                return Err(io::Error::other("the headers of a request are too large"));
            }
            if self.input.len() < end {
                return Ok(());
            }
            payloads.push(start..end);
            if flags & END_HEADERS != 0 {
                break;
            }
        }
        // The library reports malformed blocks.
        let frames = self.rewrite(&payloads);
        self.passing = frames.as_ref().map_or(end, BytesMut::len);
        if let Some(mut frames) = frames {
            frames.put_slice(&self.input[end..]);
            self.input = frames;
        }
        Ok(())
    }

    /// Returns new frames if the header block in these parts of the input needs a mask.
    fn rewrite(&mut self, payloads: &[Range<usize>]) -> Option<BytesMut> {
        let flags = self.input[4];
        let mut first = &self.input[payloads[0].clone()];
        if flags & PADDED != 0 {
            let (padding, rest) = first.split_first()?;
            first = &rest[..rest.len().checked_sub(usize::from(*padding))?];
        }
        let (priority, first) =
            first.split_at_checked(if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES })?;
        let mut block = first.to_vec();
        payloads[1..].iter().for_each(|payload| block.extend(&self.input[payload.clone()]));
        let payload = [priority, &masked_block(&block, &mut self.table)?].concat();
        let mut frames = BytesMut::new();
        let mut kind_and_flags = [HEADERS, flags & !(PADDED | END_HEADERS)];
        let mut parts = payload.chunks(FRAME_BYTES).peekable();
        while let Some(part) = parts.next() {
            kind_and_flags[1] |= if parts.peek().is_none() { END_HEADERS } else { 0 };
            frames.put_uint(part.len() as u64, 3);
            [&kind_and_flags[..], &self.input[5..FRAME_HEAD_BYTES], part]
                .iter()
                .for_each(|b| frames.put_slice(b));
            kind_and_flags = [CONTINUATION, 0];
        }
        Some(frames)
    }
}

/// Follows the changes of the dynamic table. Returns another block if the target needs a mask.
fn masked_block(block: &[u8], table: &mut VecDeque<Option<Bytes>>) -> Option<Vec<u8>> {
    let mut rest = block;
    let mut found: Option<(Bytes, Option<Range<usize>>)> = None;
    let mut has_target = false;
    while let Some(&first) = rest.first() {
        if first & 0x80 != 0 {
            let index = integer(&mut rest, 7)?.checked_sub(FIRST_DYNAMIC_INDEX);
            found = found.or(index.and_then(|index| Some((table.get(index)?.clone()?, None))));
            continue;
        }
        if first & 0xe0 == 0x20 {
            integer(&mut rest, 5)?;
            continue;
        }
        let is_added = first & 0x40 != 0;
        let name = integer(&mut rest, if is_added { 6 } else { 4 })?;
        if name == 0 {
            string(&mut rest)?;
        }
        let start = block.len() - rest.len();
        let value = string(&mut rest)?;
        let is_target = PATH_INDEXES.contains(&name) && !std::mem::replace(&mut has_target, true);
        let original = if is_target { target_to_mask(value) } else { None };
        if let Some(original) = &original {
            found = Some((original.clone(), Some(start..block.len() - rest.len())));
        }
        if is_added {
            table.truncate(TABLE_ENTRIES);
            table.push_front(original.filter(|original| original.len() <= TABLE_BYTES));
        }
    }
    let (original, place) = found?;
    let literal = |text: &[u8]| [&encode_integer(text.len(), 7), text].concat();
    let mut masked = block.to_vec();
    if let Some(place) = place {
        masked.splice(place, literal(&mask(&original)));
    }
    Some([masked, vec![0], literal(ORIGINAL.as_bytes()), literal(&original)].concat())
}

fn integer(input: &mut &[u8], bits: u8) -> Option<usize> {
    let limit = (1 << bits) - 1;
    let mut value = usize::from(*input.split_off_first()?) & limit;
    if value < limit {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*input.split_off_first()?);
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Returns whether the string has Huffman's code, and its bytes.
fn string<'a>(input: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = input.first()? & 0x80 != 0;
    let length = integer(input, 7)?;
    Some((is_coded, input.split_off(..length)?))
}

fn target_to_mask((is_coded, bytes): (bool, &[u8])) -> Option<Bytes> {
    if is_coded && !may_code_masked_bytes(bytes) {
        return None;
    }
    let target = if is_coded { HuffmanDecoder::new().decode(bytes).ok()? } else { bytes.to_vec() };
    (mask(&target) != target).then(|| target.into())
}

/// Steps over the codes of usual characters (RFC 7541, appendix B), which is much faster than the decoder.
fn may_code_masked_bytes(coded: &[u8]) -> bool {
    let mut position = 0;
    // Up to seven bits are padding, and masked bytes have longer codes.
    while position + 8 <= coded.len() * 8 {
        let byte = |offset: usize| coded.get(position / 8 + offset).copied().unwrap_or(0xff);
        position += match (u32::from_be_bytes([byte(0), byte(1), byte(2), 0]) << (position % 8)) >> 16 {
            0..0x5000 => 5,
            0x5000..0xb800 => 6,
            0xb800..0xf800 => 7,
            0xf800..0xfe00 => 8,
            0xfe00..0xfe40 | 0xfe80..0xff40 => 10,
            0xff40..0xffa0 => 11,
            0xffc0..0xfff0 => 13,
            _ => return true,
        };
    }
    false
}

impl AsyncRead for MaskedTargets {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        while buffer.remaining() > 0 {
            if this.passing == 0 {
                this.examine()?;
            }
            let bytes = this.passing.min(this.input.len()).min(buffer.remaining());
            buffer.put_slice(&this.input[..bytes]);
            this.input.advance(bytes);
            this.passing -= bytes;
            if bytes == 0 {
                if buffer.filled().len() > before {
                    break;
                }
                this.input.reserve(FRAME_BYTES);
                if ready!(tokio_util::io::poll_read_buf(Pin::new(&mut this.stream), cx, &mut this.input))?
                    == 0
                {
                    break;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MaskedTargets {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn the_quick_check_finds_each_coded_byte_that_needs_a_mask() {
        let mut random = StdRng::seed_from_u64(1);
        let mut decoder = HuffmanDecoder::new();
        let mut counts = [0; 2];
        for _ in 0..30_000 {
            let byte =
                |_| if random.random_bool(0.3) { random.random_range(0xfe..=0xff) } else { random.random() };
            let coded: Vec<u8> = (0..5).map(byte).collect();
            let Ok(target) = decoder.decode(&coded) else { continue };
            let needs_mask = mask(&target) != target;
            let has_long_code =
                needs_mask || target.iter().any(|byte| b"#^{}\\".contains(byte) || byte.is_ascii_control());
            assert!(!needs_mask || may_code_masked_bytes(&coded), "{coded:x?}");
            assert!(has_long_code || !may_code_masked_bytes(&coded), "{coded:x?}");
            counts[usize::from(needs_mask)] += 1;
        }
        assert!(counts.iter().all(|count| *count > 500), "{counts:?}");
    }

    #[tokio::test]
    async fn a_target_in_the_dynamic_table_is_restored_each_time() {
        let frame = |kind, flags, payload: &[u8]| {
            [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1], payload].concat()
        };
        let sent = [
            vec![b'P'; PREFACE_BYTES],
            // The target is added to the table, in two frames with padding. Another header follows it there.
            frame(HEADERS, PADDED, b"\x01\x44\x05/?\x00"),
            frame(CONTINUATION, END_HEADERS, b"a<b\x40\x01x\x01y"),
            frame(HEADERS, END_HEADERS, &[0x80 | 63]),
            frame(HEADERS, END_HEADERS, &[0x84, 0x80 | 62]),
        ];
        let (mut client, server) = tokio::io::duplex(3);
        tokio::spawn(async move { client.write_all(&sent.concat()).await });
        let mut received = Vec::new();
        MaskedTargets::new(Box::new(server)).read_to_end(&mut received).await.unwrap();
        let mut decoder = loona_hpack::Decoder::new();
        let mut rest = &received[PREFACE_BYTES..];
        for expected in ["/?a<b", "/?a<b", "/"] {
            let frame = rest.split_off(..FRAME_HEAD_BYTES + usize::from(rest[2])).unwrap();
            let mut fields = decoder.decode(&frame[FRAME_HEAD_BYTES..]).unwrap().into_iter();
            let masked = String::from_utf8(fields.next().unwrap().1).unwrap();
            let mut headers =
                fields.map(|(name, value)| (name.try_into().unwrap(), value.try_into().unwrap())).collect();
            assert!(masked.parse::<http::Uri>().is_ok());
            assert_eq!(unmask(&masked, &mut headers), expected);
        }
        let mut forged = HeaderMap::from_iter([(ORIGINAL.parse().unwrap(), "/admin".parse().unwrap())]);
        assert_eq!(unmask("/open", &mut forged), "/open");
    }
}
