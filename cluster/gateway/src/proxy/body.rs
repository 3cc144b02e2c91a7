//! The body of a request, on its way to a backend and to mirrors.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::sync::{mpsc, oneshot};

/// Chunks that wait for a mirror. One that is slower loses the request.
const MIRROR_CHUNKS: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("the request body is too large")]
    TooLarge,
    #[error("the request body is incomplete")]
    Incomplete,
}

pub enum RequestBody {
    /// In memory; `None` if it is empty or has been sent.
    Whole(Option<Bytes>),
    Streamed(Box<Streamed>),
    /// Chunks of a streamed body, then `None`.
    Mirrored(mpsc::Receiver<Option<Bytes>>),
}

pub struct Streamed {
    incoming: Incoming,
    /// Bytes that the client may still send.
    allowance: u64,
    mirrors: Vec<mpsc::Sender<Option<Bytes>>>,
    /// Dropped at the end.
    in_progress: Option<oneshot::Sender<()>>,
}

impl RequestBody {
    pub const EMPTY: Self = Self::Whole(None);

    pub fn new(incoming: Incoming, limit: Option<u64>) -> Self {
        if incoming.is_end_stream() {
            return Self::EMPTY;
        }
        let allowance = limit.unwrap_or(u64::MAX);
        Self::Streamed(Box::new(Streamed { incoming, allowance, mirrors: Vec::new(), in_progress: None }))
    }

    pub fn is_repeatable(&self) -> bool {
        matches!(self, Self::Whole(_))
    }

    /// Returns the body for one attempt. Only a repeatable one remains.
    pub fn for_attempt(&mut self) -> Self {
        match self {
            Self::Whole(bytes) => Self::Whole(bytes.clone()),
            _ => std::mem::replace(self, Self::EMPTY),
        }
    }

    /// Returns a copy that receives the data while this one is read.
    pub fn mirror(&mut self) -> Self {
        let Self::Streamed(streamed) = self else { return self.for_attempt() };
        let (sender, receiver) = mpsc::channel(MIRROR_CHUNKS);
        streamed.mirrors.push(sender);
        Self::Mirrored(receiver)
    }

    /// Returns a channel that closes when a streamed body has been read or dropped.
    pub fn on_end(&mut self) -> Option<oneshot::Receiver<()>> {
        let Self::Streamed(streamed) = self else { return None };
        let (sender, receiver) = oneshot::channel();
        streamed.in_progress = Some(sender);
        Some(receiver)
    }
}

impl Streamed {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = ready!(Pin::new(&mut self.incoming).poll_frame(cx)).transpose();
        let frame = frame.map_err(|_| BodyError::Incomplete)?;
        let data = frame.as_ref().and_then(Frame::data_ref);
        if let Some(data) = data {
            self.allowance = self.allowance.checked_sub(data.len() as u64).ok_or(BodyError::TooLarge)?;
            self.mirrors.retain(|mirror| mirror.try_send(Some(data.clone())).is_ok());
        }
        // There is no further call after the last byte of a known length.
        if data.is_none() || self.incoming.is_end_stream() {
            self.mirrors.drain(..).for_each(|mirror| _ = mirror.try_send(None));
            self.in_progress = None;
        }
        Poll::Ready(frame.map(Ok))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Whole(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Self::Streamed(streamed) => streamed.poll(cx),
            Self::Mirrored(chunks) => {
                let chunk = ready!(chunks.poll_recv(cx)).ok_or(BodyError::Incomplete)?;
                Poll::Ready(chunk.map(|bytes| Ok(Frame::data(bytes))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_none(),
            Self::Streamed(streamed) => streamed.incoming.is_end_stream(),
            Self::Mirrored(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64),
            Self::Streamed(streamed) => streamed.incoming.size_hint(),
            Self::Mirrored(_) => SizeHint::default(),
        }
    }
}
