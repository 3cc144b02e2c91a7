//! HTTP/2 frames (RFC 9113), limited to what the benchmark's gRPC needs.
//!
//! The client sends a few fixed header blocks without HPACK's dynamic table, and does not parse received ones: a
//! response without a message is an error. Therefore neither side needs an HPACK implementation.

use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Result, bail};
use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Notify;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RESET: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GO_AWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;

pub const END_STREAM: u8 = 1;
pub const ACK: u8 = 1;
pub const END_HEADERS: u8 = 4;

/// Size of a frame header in bytes.
const HEADER_BYTES: usize = 9;
/// Maximum payload of sent frames: the default SETTINGS_MAX_FRAME_SIZE.
const MAX_FRAME_BYTES: usize = 16_384;
/// Flow-control window of each stream: the maximum.
const STREAM_WINDOW: u32 = (1 << 31) - 1;
/// Increment of the connection's initial window.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// Received bytes after which a WINDOW_UPDATE is sent for the connection.
const WINDOW_UPDATE_BYTES: usize = 1 << 20;
/// Initial window of a connection.
const INITIAL_WINDOW: i64 = 65_535;
const READ_BUFFER_BYTES: usize = 64 << 10;

/// Received frame.
pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Bytes,
}

fn head(out: &mut Vec<u8>, len: usize, kind: u8, flags: u8, stream: u32) {
    out.extend_from_slice(&(len as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
}

/// Appends a frame.
pub fn put(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    head(out, payload.len(), kind, flags, stream);
    out.extend_from_slice(payload);
}

/// Appends the data of a stream, split into frames.
pub fn put_data(out: &mut Vec<u8>, stream: u32, bytes: &[u8], last: bool) {
    let mut chunks = bytes.chunks(MAX_FRAME_BYTES).peekable();
    while let Some(chunk) = chunks.next() {
        let end = last && chunks.peek().is_none();
        put(out, DATA, if end { END_STREAM } else { 0 }, stream, chunk);
    }
}

/// Appends the first frames of a connection, which set large windows.
pub fn put_initial_settings(out: &mut Vec<u8>) {
    const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
    let mut settings = INITIAL_WINDOW_SIZE.to_vec();
    settings.extend_from_slice(&STREAM_WINDOW.to_be_bytes());
    put(out, SETTINGS, 0, 0, &settings);
    put(out, WINDOW_UPDATE, 0, 0, &CONNECTION_WINDOW.to_be_bytes());
}

/// Encodes a header block with literal fields.
pub fn header_block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, value) in fields {
        // Lengths below 127 take one byte. Truncates longer values.
        let value = &value.as_bytes()[..value.len().min(126)];
        out.extend_from_slice(&[0, name.len() as u8]);
        out.extend_from_slice(name.as_bytes());
        out.push(value.len() as u8);
        out.extend_from_slice(value);
    }
    out
}

/// Flow-control window for sending on a connection.
pub struct SendWindow {
    available: AtomicI64,
    increased: Notify,
}

impl SendWindow {
    pub fn new() -> SendWindow {
        SendWindow { available: AtomicI64::new(INITIAL_WINDOW), increased: Notify::new() }
    }

    fn increase(&self, bytes: u32) {
        self.available.fetch_add(i64::from(bytes), Ordering::AcqRel);
        self.increased.notify_one();
    }

    /// Reserves `bytes` of the window. Returns false if it is too small.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        if self.available.load(Ordering::Acquire) < bytes as i64 {
            return false;
        }
        self.available.fetch_sub(bytes as i64, Ordering::AcqRel);
        true
    }

    /// Reserves `bytes` of the window. Waits until it is large enough.
    pub async fn reserve(&self, bytes: usize) {
        while !self.try_reserve(bytes) {
            self.increased.notified().await;
        }
    }
}

/// Reads frames, and responds to those that concern the connection.
pub struct Reader<R> {
    input: R,
    buffer: BytesMut,
    unreported: usize,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub fn new(input: R) -> Self {
        Reader { input, buffer: BytesMut::with_capacity(READ_BUFFER_BYTES), unreported: 0 }
    }

    async fn fill(&mut self, len: usize) -> Result<bool> {
        while self.buffer.len() < len {
            self.buffer.reserve(READ_BUFFER_BYTES.max(len - self.buffer.len()));
            if self.input.read_buf(&mut self.buffer).await? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads the client's connection preface.
    pub async fn preface(&mut self) -> Result<()> {
        if !self.fill(PREFACE.len()).await? || &self.buffer[..PREFACE.len()] != PREFACE {
            bail!("not HTTP/2");
        }
        self.buffer.advance(PREFACE.len());
        Ok(())
    }

    /// Returns the next frame of a stream, or `None` at the end of the connection. Passes responses for the
    /// connection to `send`.
    pub async fn next(
        &mut self,
        window: &SendWindow,
        mut send: impl FnMut(Vec<u8>),
    ) -> Result<Option<Frame>> {
        loop {
            if !self.fill(HEADER_BYTES).await? {
                return Ok(None);
            }
            let len = usize::from(self.buffer[0]) << 16
                | usize::from(self.buffer[1]) << 8
                | usize::from(self.buffer[2]);
            let kind = self.buffer[3];
            let flags = self.buffer[4];
            let word = |bytes: &[u8]| u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
            let stream = word(&self.buffer[5..]) & STREAM_WINDOW;
            if !self.fill(HEADER_BYTES + len).await? {
                return Ok(None);
            }
            self.buffer.advance(HEADER_BYTES);
            let payload = self.buffer.split_to(len).freeze();
            let mut reply = Vec::new();
            match kind {
                SETTINGS if flags & ACK == 0 => put(&mut reply, SETTINGS, ACK, 0, &[]),
                PING if flags & ACK == 0 => put(&mut reply, PING, ACK, 0, &payload),
                WINDOW_UPDATE if stream == 0 => window.increase(word(&payload)),
                GO_AWAY => bail!("received GOAWAY: {:?}", String::from_utf8_lossy(&payload)),
                DATA | HEADERS | RESET => {
                    if kind == DATA {
                        self.unreported += len;
                    }
                    if self.unreported >= WINDOW_UPDATE_BYTES {
                        put(&mut reply, WINDOW_UPDATE, 0, 0, &(self.unreported as u32).to_be_bytes());
                        self.unreported = 0;
                        send(reply);
                    }
                    return Ok(Some(Frame { kind, flags, stream, payload }));
                }
                _ => {}
            }
            if !reply.is_empty() {
                send(reply);
            }
        }
    }
}
