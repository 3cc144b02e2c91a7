//! Response bodies: complete bytes or a stream.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http_body::{Frame, SizeHint};

/// Boxed error, as tower and hyper expect it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send>>;

/// A response body.
pub struct ApiBody(Inner);

enum Inner {
    Full(Option<Bytes>),
    Stream(ByteStream),
}

impl ApiBody {
    /// Returns an empty body.
    pub fn empty() -> Self {
        Self(Inner::Full(None))
    }

    /// Returns a body of complete bytes.
    pub fn full(bytes: impl Into<Bytes>) -> Self {
        Self(Inner::Full(Some(bytes.into()).filter(|b: &Bytes| !b.is_empty())))
    }

    /// Returns the bytes of a complete body, or `None` for a stream.
    pub(crate) fn ready(&self) -> Option<&Bytes> {
        match &self.0 {
            Inner::Full(bytes) => bytes.as_ref(),
            Inner::Stream(_) => None,
        }
    }

    /// Returns whether the body is a stream.
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self.0, Inner::Stream(_))
    }

    /// Keeps a value alive until the last piece of a stream is sent or the client has disconnected.
    pub(crate) fn keep(self, kept: impl Send + 'static) -> Self {
        let Inner::Stream(pieces) = self.0 else { return self };
        let kept = stream::once(async move { drop(kept) }).filter_map(|()| std::future::ready(None));
        Self::stream(pieces.chain(kept))
    }

    /// Calls `record` with the size of the body in bytes, once it is sent or the client has disconnected.
    pub(crate) fn measure(self, record: impl FnOnce(u64) + Send + 'static) -> Self {
        match self.0 {
            Inner::Full(bytes) => {
                record(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64));
                Self(Inner::Full(bytes))
            }
            Inner::Stream(pieces) => {
                let mut sent = Sent { bytes: 0, record: Some(record) };
                Self::stream(pieces.inspect_ok(move |piece| sent.add(piece)))
            }
        }
    }

    /// Calls `record` if a stream fails, which aborts the response.
    pub(crate) fn on_error(self, record: impl Fn() + Send + 'static) -> Self {
        let Inner::Stream(pieces) = self.0 else { return self };
        Self::stream(pieces.inspect_err(move |_| record()))
    }

    /// Returns a streamed body.
    pub fn stream(pieces: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static) -> Self {
        Self(Inner::Stream(Box::pin(pieces)))
    }
}

/// Size of a stream. Recorded when the stream is dropped.
struct Sent<F: FnOnce(u64)> {
    bytes: u64,
    record: Option<F>,
}

impl<F: FnOnce(u64)> Sent<F> {
    fn add(&mut self, piece: &Bytes) {
        self.bytes += piece.len() as u64;
    }
}

impl<F: FnOnce(u64)> Drop for Sent<F> {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            record(self.bytes);
        }
    }
}

impl http_body::Body for ApiBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut self.0 {
            Inner::Full(bytes) => Poll::Ready(bytes.take().map(|b| Ok(Frame::data(b)))),
            Inner::Stream(pieces) => pieces.as_mut().poll_next(cx).map_ok(Frame::data),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.0, Inner::Full(None))
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Inner::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |b| b.len() as u64)),
            Inner::Stream(_) => SizeHint::default(),
        }
    }
}
