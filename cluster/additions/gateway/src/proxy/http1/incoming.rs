//! The requests of a client, and their bodies.

use super::{
    head::{self, Malformed, Spellings},
    reader::{Position, ReadError, Reader},
};
use bytes::Bytes;
use http::{HeaderMap, Method, Version, header};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::{
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};
use tokio::sync::oneshot;

/// The head of a request, in any version of HTTP.
pub struct Head {
    pub method: Method,
    pub version: Version,
    /// As it was sent: a path with its query, or a URL.
    pub target: Bytes,
    /// `:authority` of HTTP/2.
    pub authority: Option<Bytes>,
    pub headers: HeaderMap,
    pub spellings: Spellings,
}

/// The input of a connection. It is shared, because another task sends a body to a backend with HTTP/2.
pub type SharedInput = Arc<Mutex<Input>>;

pub struct Input {
    /// `None` after a change of the protocol.
    pub reader: Option<Reader>,
    /// Number of the request whose body may be read.
    request: u64,
    /// True if the end of a body cannot be found.
    pub has_failed: bool,
    /// True while the body of the current request exists, and has not ended.
    is_lent: bool,
    /// Of the connection, for the end of that time.
    waker: Option<Waker>,
}

/// The body of one request.
pub struct IncomingBody {
    input: SharedInput,
    request: u64,
    position: Position,
    /// Tells the connection to send `100 Continue`.
    first_read: Option<oneshot::Sender<()>>,
}

impl Head {
    /// Also returns the framing of the body. It must be unambiguous: a proxy in front could read it differently.
    pub fn parse(bytes: Bytes) -> Result<(Self, Position), Malformed> {
        let (line, fields) = head::split(bytes);
        let (method, target, version) = head::request_line(&line)?;
        let (headers, spellings) = head::fields(&fields)?;
        let mut encodings = headers.get_all(header::TRANSFER_ENCODING).iter();
        let lengths = headers.get_all(header::CONTENT_LENGTH).iter().count();
        let position = match (encodings.next(), encodings.next(), lengths) {
            (None, _, 0 | 1) => Position::Length(head::content_length(&headers)?.unwrap_or(0)),
            (Some(encoding), None, _) if !encoding.as_bytes().eq_ignore_ascii_case(b"chunked") => {
                return Err(if version == Version::HTTP_11 {
                    Malformed::Encoding
                } else {
                    Malformed::Length
                });
            }
            (Some(_), None, 0) if version == Version::HTTP_11 => Position::ChunkSize,
            _ => return Err(Malformed::Length),
        };
        Ok((Self { method, version, target, authority: None, headers, spellings }, position))
    }

    pub fn expects_continue(&self) -> bool {
        let expectation = self.headers.get(header::EXPECT);
        self.version == Version::HTTP_11
            && expectation.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
    }
}

impl Input {
    pub fn shared(reader: Reader) -> SharedInput {
        Arc::new(Mutex::new(Self {
            reader: Some(reader),
            request: 0,
            has_failed: false,
            is_lent: false,
            waker: None,
        }))
    }

    fn lend(&mut self) -> u64 {
        self.is_lent = true;
        self.request
    }

    /// Makes further reads of the request's body fail.
    pub fn recall(&mut self) {
        (self.request, self.is_lent) = (self.request + 1, false);
    }

    fn take_back(&mut self, request: u64) {
        if request == self.request {
            self.is_lent = false;
            self.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Waits until the body of the request has been read or dropped.
    pub fn poll_returned(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.is_lent {
            self.waker = Some(cx.waker().clone());
        }
        if self.is_lent { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for IncomingBody {
    fn drop(&mut self) {
        self.input.lock().take_back(self.request);
    }
}

impl IncomingBody {
    pub fn new(input: SharedInput, position: Position, first_read: Option<oneshot::Sender<()>>) -> Self {
        let request = input.lock().lend();
        Self { input, request, position, first_read }
    }

    /// Trailers are dropped: they have passed none of the checks of headers.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, ReadError>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        _ = self.first_read.take().map(|sender| sender.send(()));
        let input = &mut *self.input.lock();
        let (Some(reader), true) = (&mut input.reader, input.request == self.request) else {
            return Poll::Ready(Some(Err(ReadError::Closed)));
        };
        let frame = ready!(reader.poll_body(cx)).transpose().inspect_err(|_| input.has_failed = true)?;
        self.position = reader.position;
        if self.position == Position::END {
            input.take_back(self.request);
        }
        Poll::Ready(frame.filter(Frame::is_data).map(Ok))
    }

    pub fn is_end_stream(&self) -> bool {
        self.position == Position::END
    }

    pub fn size_hint(&self) -> SizeHint {
        self.position.size_hint()
    }
}
