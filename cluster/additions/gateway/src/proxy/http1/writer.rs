//! The sending direction of a connection: frames bodies, and gathers small parts into one write.

use super::head::{self, Spellings};
use crate::proxy::socket::Stream;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderValue, header};
use http_body::Body;
use std::{
    collections::VecDeque,
    fmt::Write,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncWrite, WriteHalf};

/// Data up to this length is copied behind the previous part.
const COPIED_BYTES: usize = 4 << 10;
/// A body is not read further while this many bytes wait.
const WAITING_BYTES: usize = 128 << 10;
const PARTS_PER_WRITE: usize = 16;
const HEAD_ROOM: usize = 2 << 10;

/// The framing of the body that is being sent.
#[derive(Clone, Copy, PartialEq)]
pub enum Framing {
    /// This many bytes are left.
    Length(u64),
    Chunked {
        has_trailers: bool,
    },
    UntilClose,
}

pub enum SendError<E> {
    Body(E),
    /// The body is longer or shorter than it has announced.
    Length,
    Io,
}

pub struct Writer {
    pub stream: WriteHalf<Stream>,
    parts: VecDeque<Bytes>,
    /// Follows the parts.
    tail: BytesMut,
    /// `None` after the end of the body.
    framing: Option<Framing>,
}

impl Writer {
    pub fn new(stream: WriteHalf<Stream>) -> Self {
        Self { stream, parts: VecDeque::new(), tail: BytesMut::new(), framing: None }
    }

    /// Returns the buffer for a head, which [`Self::end_head`] completes.
    pub fn head(&mut self) -> &mut BytesMut {
        self.tail.reserve(HEAD_ROOM);
        &mut self.tail
    }

    /// Writes the header of a framing, and the empty line. Without a framing, the message has no body.
    pub fn end_head(&mut self, framing: Option<Framing>, spellings: &Spellings) {
        match framing {
            Some(Framing::Length(bytes)) => {
                let length = HeaderValue::from(bytes);
                head::write_field(&mut self.tail, &header::CONTENT_LENGTH, length.as_bytes(), spellings);
            }
            Some(Framing::Chunked { .. }) => self.tail.put_slice(b"Transfer-Encoding: chunked\r\n"),
            Some(Framing::UntilClose) | None => {}
        }
        self.tail.put_slice(b"\r\n");
        self.framing = framing;
    }

    /// Sends the head and the body. After an error of the body, its earlier data may still wait.
    pub fn poll_send<B: Body<Data = Bytes> + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut B,
    ) -> Poll<Result<(), SendError<B::Error>>> {
        while let Some(framing) = self.framing {
            if self.parts.len() >= PARTS_PER_WRITE - 2 || self.waiting_bytes() >= WAITING_BYTES {
                ready!(self.poll_flush(cx)).map_err(|_| SendError::Io)?;
            }
            let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else {
                ready!(self.poll_flush(cx)).map_err(|_| SendError::Io)?;
                return Poll::Pending;
            };
            match frame.transpose().map_err(SendError::Body)?.map(http_body::Frame::into_data) {
                Some(Ok(data)) => self.add_data(framing, data)?,
                Some(Err(frame)) => self.end_body(framing, frame.trailers_ref())?,
                None => self.end_body(framing, None)?,
            }
        }
        self.poll_flush(cx).map_err(|_| SendError::Io)
    }

    fn waiting_bytes(&self) -> usize {
        self.tail.len() + self.parts.iter().map(Bytes::len).sum::<usize>()
    }

    fn add_data<E>(&mut self, framing: Framing, data: Bytes) -> Result<(), SendError<E>> {
        match framing {
            Framing::Length(left) => {
                let left = left.checked_sub(data.len() as u64).ok_or(SendError::Length)?;
                self.framing = Some(Framing::Length(left));
                self.add(data);
            }
            Framing::Chunked { .. } if data.is_empty() => {}
            Framing::Chunked { .. } => {
                write!(self.tail, "{:x}\r\n", data.len()).expect("a buffer in memory grows");
                self.add(data);
                self.tail.put_slice(b"\r\n");
            }
            Framing::UntilClose => self.add(data),
        }
        Ok(())
    }

    fn add(&mut self, data: Bytes) {
        if data.len() <= COPIED_BYTES {
            return self.tail.put_slice(&data);
        }
        if !self.tail.is_empty() {
            self.parts.push_back(self.tail.split().freeze());
        }
        self.parts.push_back(data);
    }

    fn end_body<E>(
        &mut self,
        framing: Framing,
        trailers: Option<&http::HeaderMap>,
    ) -> Result<(), SendError<E>> {
        match framing {
            Framing::Length(1..) => return Err(SendError::Length),
            Framing::Length(0) | Framing::UntilClose => {}
            Framing::Chunked { has_trailers } => {
                self.tail.put_slice(b"0\r\n");
                if has_trailers && let Some(trailers) = trailers {
                    head::write_fields(&mut self.tail, trailers, &Spellings::default());
                }
                self.tail.put_slice(b"\r\n");
            }
        }
        self.framing = None;
        Ok(())
    }

    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.parts.is_empty() || !self.tail.is_empty() {
            let stream = Pin::new(&mut self.stream);
            let written = if self.parts.is_empty() {
                stream.poll_write(cx, &self.tail)
            } else {
                let mut slices = [IoSlice::new(&[]); PARTS_PER_WRITE];
                let all = self.parts.iter().map(|part| &part[..]).chain([&self.tail[..]]);
                let count =
                    slices.iter_mut().zip(all).map(|(slice, part)| *slice = IoSlice::new(part)).count();
                stream.poll_write_vectored(cx, &slices[..count])
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.advance(bytes),
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn advance(&mut self, mut bytes: usize) {
        while let Some(part) = self.parts.pop_front_if(|part| part.len() <= bytes) {
            bytes -= part.len();
        }
        match self.parts.front_mut() {
            Some(part) => part.advance(bytes),
            None if bytes == self.tail.len() => self.tail.clear(),
            None => self.tail.advance(bytes),
        }
    }
}
