//! Responses: those of the proxy itself, and those that it streams from backends.

use super::{pool::Sender, record::Record};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderValue, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use std::{
    error::Error,
    io::Write,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep_until};

pub type Response = http::Response<ResponseBody>;
type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Default)]
pub struct ResponseBody {
    text: Option<Bytes>,
    /// With its connection, which is in use until the end.
    backend: Option<(Incoming, Sender)>,
    encoder: Option<Box<GzEncoder<Vec<u8>>>>,
    pub deadline: Option<Instant>,
    /// Longest silence of the backend.
    pub read_timeout: Option<Duration>,
    /// Runs while the backend is silent.
    timer: Option<Pin<Box<Sleep>>>,
    pub record: Option<Record>,
}

/// Returns a response with the status as its text.
pub fn local(status: StatusCode) -> Response {
    with_text(status, format!("{status}\n"))
}

pub fn with_text(status: StatusCode, text: String) -> Response {
    let mut response = Response::new(ResponseBody { text: Some(text.into()), ..ResponseBody::default() });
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
    pub fn from_backend(body: Incoming, sender: Sender) -> Self {
        Self { backend: Some((body, sender)), ..Self::default() }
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
        let Some((body, _)) = &mut self.backend else {
            return Poll::Ready(self.text.take().map(Frame::data).map(Ok));
        };
        let timed_out = || Poll::Ready(Some(Err("the response timed out".into())));
        if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return timed_out();
        }
        if let Poll::Ready(frame) = Pin::new(body).poll_frame(cx) {
            self.timer = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(BoxError::from)));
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
        self.encoder.is_none()
            && self.backend.as_ref().map_or(self.text.is_none(), |(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.backend {
            _ if self.encoder.is_some() => SizeHint::default(),
            Some((body, _)) => body.size_hint(),
            None => SizeHint::with_exact(self.text.as_ref().map_or(0, Bytes::len) as u64),
        }
    }
}
