//! Responses: those of the proxy itself, and those that it streams from backends.

use super::{
    http1::head::Spellings,
    record::Record,
    socket::Stream,
    upstream::pool::{Lease, Multiplexed},
};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderValue, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use std::{
    error::Error,
    io::Write,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep_until};

pub type Response = http::Response<ResponseBody>;
type BoxError = Box<dyn Error + Send + Sync>;

/// The body of a backend, with its connection, which is in use until the end.
pub enum Backend {
    Http1(Lease),
    Http2(Incoming, #[expect(dead_code, reason = "its references count the streams")] Arc<Multiplexed>),
}

#[derive(Default)]
pub struct ResponseBody {
    text: Option<Bytes>,
    backend: Option<Backend>,
    encoder: Option<Box<GzEncoder<Vec<u8>>>>,
    pub deadline: Option<Instant>,
    /// Longest silence of the backend.
    pub read_timeout: Option<Duration>,
    /// Runs while the backend is silent.
    timer: Option<Pin<Box<Sleep>>>,
    pub record: Option<Record>,
    /// The next three fields are for clients with HTTP/1.
    pub reason: Option<Bytes>,
    pub spellings: Spellings,
    pub closes_connection: bool,
}

/// Returns a response with the status as its text.
pub fn local(status: StatusCode) -> Response {
    with_text(status, format!("{status}\n"))
}

pub fn with_text(status: StatusCode, text: String) -> Response {
    let mut response = Response::new(ResponseBody {
        text: (!text.is_empty()).then(|| text.into()),
        ..ResponseBody::default()
    });
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// Like [`local`], for a status of the routing table.
pub fn with_code(code: u16) -> Response {
    local(StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
}

/// Responds with 400 if the request has made the location invalid.
pub fn redirect(code: u16, location: Option<String>) -> Response {
    let Some(Ok(location)) = location.map(HeaderValue::try_from) else {
        return local(StatusCode::BAD_REQUEST);
    };
    let mut response = with_code(code);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

impl ResponseBody {
    pub fn new(backend: Backend) -> Self {
        Self { backend: Some(backend), ..Self::default() }
    }

    /// Removes the content for a HEAD request. Returns its length if it was the proxy's own text.
    pub fn omit_content(&mut self) -> Option<usize> {
        self.backend = None;
        self.text.take().map(|text| text.len())
    }

    /// After a change of the protocol, copies between the client and the backend until both have ended.
    pub async fn join(mut self, mut client: Stream) {
        let _permit = self.record.take().and_then(|mut record| record.permit.take());
        if let Some(Backend::Http1(lease)) = self.backend
            && let Some(mut backend) = lease.into_stream()
        {
            _ = tokio::io::copy_bidirectional(&mut client, &mut backend).await;
        }
    }

    pub fn compress(&mut self, level: u32) {
        self.encoder = Some(GzEncoder::new(Vec::new(), Compression::new(level)).into());
    }

    /// Flushes after each chunk: the backend may stream events. Trailers are dropped.
    fn poll_compressed(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(self.poll_backend(cx)).transpose()?;
        let Some(mut encoder) = self.encoder.take() else { return Poll::Ready(frame.map(Ok)) };
        let compressed = match frame.and_then(|frame| frame.into_data().ok()) {
            Some(data) => {
                encoder.write_all(&data).and_then(|()| encoder.flush())?;
                std::mem::take(self.encoder.insert(encoder).get_mut())
            }
            None => {
                self.backend = None;
                encoder.finish()?
            }
        };
        Poll::Ready(Some(Ok(Frame::data(compressed.into()))))
    }

    fn poll_backend(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(backend) = &mut self.backend else {
            return Poll::Ready(self.text.take().map(Frame::data).map(Ok));
        };
        let timed_out = || Poll::Ready(Some(Err("the response timed out".into())));
        if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return timed_out();
        }
        let frame = match backend {
            Backend::Http1(connection) => connection.poll_body(cx).map_err(BoxError::from),
            Backend::Http2(body, _) => Pin::new(body).poll_frame(cx).map_err(BoxError::from),
        };
        if frame.is_ready() {
            self.timer = None;
            return frame;
        }
        if self.timer.is_none() {
            let limits =
                self.deadline.into_iter().chain(self.read_timeout.map(|limit| Instant::now() + limit));
            self.timer = limits.min().map(|limit| Box::pin(sleep_until(limit)));
        }
        match &mut self.timer {
            Some(timer) => timer.as_mut().poll(cx).is_ready().then(timed_out).unwrap_or(Poll::Pending),
            None => Poll::Pending,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = if self.encoder.is_some() { self.poll_compressed(cx) } else { self.poll_backend(cx) };
        match (&polled, &mut self.record) {
            (Poll::Ready(Some(Ok(frame))), Some(record)) => {
                record.bytes_sent += frame.data_ref().map_or(0, Bytes::len) as u64;
            }
            (Poll::Ready(Some(Err(error))), Some(record)) => record.error = Some(error.to_string()),
            _ => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.backend {
            _ if self.encoder.is_some() => false,
            Some(Backend::Http1(connection)) => connection.is_end_stream(),
            Some(Backend::Http2(body, _)) => body.is_end_stream(),
            None => self.text.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.backend {
            _ if self.encoder.is_some() => SizeHint::default(),
            Some(Backend::Http1(connection)) => connection.size_hint(),
            Some(Backend::Http2(body, _)) => body.size_hint(),
            None => SizeHint::with_exact(self.text.as_ref().map_or(0, Bytes::len) as u64),
        }
    }
}
