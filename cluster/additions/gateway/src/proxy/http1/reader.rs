//! The receiving direction of a connection: finds the ends of heads and bodies.

use super::head::{self, Malformed};
use crate::proxy::socket::Stream;
use bytes::{Buf, Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, ReadBuf, ReadHalf};

const HEAD_BYTES: usize = 512 << 10;
const CHUNK_LINE_BYTES: usize = 16 << 10;
/// The room for one read. It doubles while reads fill it.
const SMALLEST_READ: usize = 8 << 10;
const LARGEST_READ: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("the connection was closed before the end of the message")]
    Closed,
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("{}", https::explain(.0))]
    Io(#[from] io::Error),
}

/// The position in a body.
#[derive(Clone, Copy, PartialEq)]
pub enum Position {
    /// This many bytes are left of a body with a known length.
    Length(u64),
    UntilClose,
    ChunkSize,
    /// This many bytes are left of a chunk.
    ChunkData(u64),
    ChunkEnd,
    Trailers,
}

impl Position {
    pub const END: Self = Self::Length(0);

    pub fn size_hint(self) -> SizeHint {
        if let Self::Length(bytes) = self { SizeHint::with_exact(bytes) } else { SizeHint::default() }
    }
}

pub struct Reader {
    stream: ReadHalf<Stream>,
    input: BytesMut,
    room: usize,
    /// Bytes of the input in which no head ends.
    searched: usize,
    pub position: Position,
    /// Chunks of clients need CRLF: a proxy in front could find another end of their body otherwise.
    needs_crlf: bool,
}

impl Reader {
    pub fn new(stream: ReadHalf<Stream>, needs_crlf: bool) -> Self {
        let input = BytesMut::new();
        Self { stream, input, room: SMALLEST_READ, searched: 0, position: Position::END, needs_crlf }
    }

    pub fn is_empty(&self) -> bool {
        self.input.is_empty()
    }

    pub fn discard(&mut self) {
        self.input.clear();
    }

    /// Puts bytes back before the input.
    pub fn unread(&mut self, bytes: &[u8]) {
        self.input = [bytes, &self.input].concat()[..].into();
    }

    /// Frees the large buffer of a large body.
    pub fn shrink(&mut self) {
        if self.room > SMALLEST_READ && self.is_empty() {
            (self.input, self.room) = (BytesMut::new(), SMALLEST_READ);
        }
    }

    /// Reads more input. Fails with [`ReadError::Closed`] at its end.
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ReadError>> {
        if self.input.capacity() - self.input.len() < self.room / 2 {
            self.input.reserve(self.room);
        }
        let read = tokio_util::io::poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.input);
        Poll::Ready(match ready!(read) {
            Ok(0) => Err(ReadError::Closed),
            Err(error) if is_unannounced_close(&error) => Err(ReadError::Closed),
            Err(error) => Err(error.into()),
            Ok(_) => {
                if self.input.len() == self.input.capacity() {
                    let left = self.position.size_hint().exact().unwrap_or(0).min(LARGEST_READ as u64);
                    self.room = (self.room * 2).max(left as usize).min(LARGEST_READ);
                }
                Ok(())
            }
        })
    }

    /// Returns the next head. Empty lines before it are skipped.
    pub fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, ReadError>> {
        loop {
            self.input.advance(self.input.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count());
            if let Some(lines) = self.lines()? {
                return Poll::Ready(Ok(lines));
            }
            ready!(self.poll_fill(cx))?;
        }
    }

    /// Takes the input up to and including an empty line.
    fn lines(&mut self) -> Result<Option<Bytes>, Malformed> {
        let is_empty =
            |end: &usize| matches!(self.input[..*end], [] | [b'\r'] | [.., b'\n'] | [.., b'\n', b'\r']);
        let mut ends =
            memchr::memchr_iter(b'\n', &self.input[self.searched..]).map(|end| self.searched + end);
        let end = ends.find(is_empty);
        self.searched = if end.is_some() { 0 } else { self.input.len() };
        if end.unwrap_or(self.searched) > HEAD_BYTES {
            return Err(Malformed::LargeHead);
        }
        Ok(end.map(|end| self.input.split_to(end + 1).freeze()))
    }

    /// Returns the next part of the current body.
    pub fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, ReadError>>> {
        while self.position != Position::END {
            if let Some(frame) = self.decode().map_err(ReadError::from)? {
                return Poll::Ready(Some(Ok(frame)));
            }
            if self.position == Position::END {
                break;
            }
            match ready!(self.poll_fill(cx)) {
                Err(ReadError::Closed) if self.position == Position::UntilClose => {
                    self.position = Position::END
                }
                result => result?,
            }
        }
        Poll::Ready(None)
    }

    /// Returns `None` at the end of the body, and if more input is needed.
    fn decode(&mut self) -> Result<Option<Frame<Bytes>>, Malformed> {
        while !self.input.is_empty() {
            let available = self.input.len() as u64;
            let (bytes, next) = match self.position {
                Position::Length(left) => {
                    (left.min(available), Position::Length(left.saturating_sub(available)))
                }
                Position::UntilClose => (available, Position::UntilClose),
                Position::ChunkData(left) if left <= available => (left, Position::ChunkEnd),
                Position::ChunkData(left) => (available, Position::ChunkData(left - available)),
                Position::Trailers => return self.trailers(),
                Position::ChunkSize | Position::ChunkEnd => match self.chunk_line()? {
                    true => continue,
                    false => break,
                },
            };
            self.position = next;
            return Ok(Some(Frame::data(self.input.split_to(bytes as usize).freeze())));
        }
        Ok(None)
    }

    /// Reads the line before or after the data of a chunk. Returns false if it is incomplete.
    fn chunk_line(&mut self) -> Result<bool, Malformed> {
        let start = &self.input[..self.input.len().min(CHUNK_LINE_BYTES)];
        let Some(end) = memchr::memchr(b'\n', start) else {
            let is_possible = self.position == Position::ChunkSize || start == b"\r";
            return if is_possible && start.len() < CHUNK_LINE_BYTES {
                Ok(false)
            } else {
                Err(Malformed::Chunk)
            };
        };
        let line = match start[..end].strip_suffix(b"\r") {
            Some(line) => line,
            None if self.needs_crlf => return Err(Malformed::Chunk),
            None => &start[..end],
        };
        self.position = match self.position {
            Position::ChunkEnd if line.is_empty() => Position::ChunkSize,
            Position::ChunkEnd => return Err(Malformed::Chunk),
            _ => match chunk_size(line).ok_or(Malformed::Chunk)? {
                0 => Position::Trailers,
                size => Position::ChunkData(size),
            },
        };
        self.input.advance(end + 1);
        Ok(true)
    }

    fn trailers(&mut self) -> Result<Option<Frame<Bytes>>, Malformed> {
        let Some(lines) = self.lines()? else { return Ok(None) };
        let has_crlf = |end: usize| lines[..end].ends_with(b"\r");
        if self.needs_crlf && !memchr::memchr_iter(b'\n', &lines).all(has_crlf) {
            return Err(Malformed::Chunk);
        }
        let trailers = if lines.len() > 2 { Some(head::fields(&lines)?.0) } else { None };
        self.position = Position::END;
        Ok(trailers.map(Frame::trailers))
    }
}

fn chunk_size(line: &[u8]) -> Option<u64> {
    let (digits, rest) = line.split_at(line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count());
    let has_extension =
        matches!(rest.trim_ascii_start().first(), None | Some(b';')) && !rest.contains(&b'\r');
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok().filter(|_| has_extension)
}

/// Many servers close TLS connections without `close_notify`. The framing of HTTP shows whether data is missing.
fn is_unannounced_close(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
}

/// After a change of the protocol, the rest of the input comes first.
impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.input.is_empty() {
            self.input = BytesMut::new();
            let result = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
            return Poll::Ready(
                result.or_else(|error| is_unannounced_close(&error).then_some(()).ok_or(error)),
            );
        }
        let bytes = self.input.len().min(buffer.remaining());
        buffer.put_slice(&self.input.split_to(bytes));
        Poll::Ready(Ok(()))
    }
}
