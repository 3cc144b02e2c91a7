//! The body of a request, on its way to a backend and to mirrors.

use super::http1::incoming::IncomingBody;
use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};

/// Chunks that wait for a mirror. One that is slower loses the request.
const MIRROR_CHUNKS: usize = 64;
/// Limits of collecting a body of unknown length. The rest of a longer or slower one is streamed.
const COLLECTED_BYTES: usize = 64 << 20;
const COLLECTING_TIME: Duration = Duration::from_secs(60);
/// Time for which the unwanted rest of an HTTP/2 body is read. Clients lose the response if their stream is reset with it.
const LINGER: Duration = Duration::from_secs(5);
pub const UNIT_BYTES: usize = 64 << 10;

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

/// The body that a client sends.
pub enum Source {
    Http1(IncomingBody),
    /// `None` only while it is dropped.
    Http2(Option<Incoming>),
}

impl Drop for Source {
    fn drop(&mut self) {
        if let Self::Http2(body) = self
            && let Some(mut body) = body.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(timeout(LINGER, async move { while let Some(Ok(_)) = body.frame().await {} }));
        }
    }
}

pub struct Streamed {
    incoming: Source,
    /// Data that was read in advance.
    collected: Option<Bytes>,
    /// Bytes that the client may still send.
    allowance: u64,
    /// Gets a message if the client sends more.
    excess: Option<oneshot::Sender<()>>,
    mirrors: Vec<mpsc::Sender<Option<Bytes>>>,
    /// Dropped at the end.
    in_progress: Option<oneshot::Sender<()>>,
}

impl RequestBody {
    pub const EMPTY: Self = Self::Whole(None);

    pub fn new(source: Option<Source>) -> Self {
        source.map_or(Self::EMPTY, |incoming| {
            let mirrors = Vec::new();
            Self::Streamed(
                Streamed {
                    incoming,
                    collected: None,
                    allowance: u64::MAX,
                    excess: None,
                    mirrors,
                    in_progress: None,
                }
                .into(),
            )
        })
    }

    /// Returns a channel for a message that the limit is exceeded: the library for HTTP/2 hides the errors of bodies.
    pub fn set_limit(&mut self, limit: Option<u64>) -> Option<oneshot::Receiver<()>> {
        let (Self::Streamed(streamed), Some(limit)) = (self, limit) else { return None };
        let (sender, receiver) = oneshot::channel();
        (streamed.allowance, streamed.excess) = (limit, Some(sender));
        Some(receiver)
    }

    /// Reads a body of unknown length into memory, because many servers do not understand chunks. `memory` has a permit
    /// for each unit after the first.
    pub async fn collect_for_length(
        &mut self,
        memory: &Arc<Semaphore>,
    ) -> Result<Vec<OwnedSemaphorePermit>, BodyError> {
        let mut permits = Vec::new();
        let Self::Streamed(streamed) = self else { return Ok(permits) };
        let mut data = BytesMut::new();
        let deadline = Instant::now() + COLLECTING_TIME;
        while let Ok(frame) = timeout_at(deadline, poll_fn(|cx| streamed.poll(cx))).await {
            let Some(Ok(chunk)) = frame.transpose()?.map(Frame::into_data) else {
                *self = Self::Whole(Some(data.freeze()).filter(|data| !data.is_empty()));
                return Ok(permits);
            };
            data.extend_from_slice(&chunk);
            let needed = (data.len() / UNIT_BYTES).saturating_sub(permits.len());
            permits.extend((0..needed).map_while(|_| memory.clone().try_acquire_owned().ok()));
            if data.len() > COLLECTED_BYTES || permits.len() < data.len() / UNIT_BYTES {
                break;
            }
        }
        streamed.collected = Some(data.freeze());
        Ok(permits)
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

impl Source {
    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.as_ref().is_none_or(Body::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.as_ref().map(Body::size_hint).unwrap_or_default(),
        }
    }
}

impl Streamed {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(data) = self.collected.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let frame = match &mut self.incoming {
            Source::Http1(body) => ready!(body.poll_frame(cx)).transpose().ok(),
            Source::Http2(Some(body)) => ready!(Pin::new(body).poll_frame(cx)).transpose().ok(),
            Source::Http2(None) => None,
        };
        let frame = frame.ok_or(BodyError::Incomplete)?;
        let data = frame.as_ref().and_then(Frame::data_ref);
        if let Some(data) = data {
            let Some(allowance) = self.allowance.checked_sub(data.len() as u64) else {
                _ = self.excess.take().map(|excess| excess.send(()));
                return Poll::Ready(Some(Err(BodyError::TooLarge)));
            };
            self.allowance = allowance;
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
            Self::Streamed(streamed) => streamed.collected.is_none() && streamed.incoming.is_end_stream(),
            Self::Mirrored(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64),
            Self::Streamed(streamed) if streamed.collected.is_none() => streamed.incoming.size_hint(),
            Self::Streamed(_) | Self::Mirrored(_) => SizeHint::default(),
        }
    }
}
