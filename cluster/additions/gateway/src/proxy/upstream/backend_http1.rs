//! An HTTP/1 connection to a backend, and one request on it. The response can arrive while the request is still being sent.

use crate::proxy::{
    body::{BodyError, RequestBody},
    http1::{
        head::{self, Malformed, Spellings},
        reader::{Position, ReadError, Reader},
        writer::{Framing, SendError, Writer},
    },
    socket::Stream,
};
use bytes::{BufMut, Bytes};
use futures::FutureExt;
use http::{HeaderMap, Method, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use std::{
    future::poll_fn,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};
use tokio::{io::AsyncWriteExt, sync::oneshot};

/// Most informational responses before the final one.
const INFORMATIONAL_RESPONSES: u8 = 100;
/// Time for the rest of a request after a complete and successful response.
const LATE_UPLOAD: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error(transparent)]
    Request(BodyError),
    #[error(transparent)]
    Response(#[from] ReadError),
}

pub struct ResponseHead {
    pub status: StatusCode,
    pub reason: Option<Bytes>,
    pub headers: HeaderMap,
    pub spellings: Spellings,
}

pub struct Connection {
    reader: Reader,
    /// `None` after a failed write, and while a task sends the rest of the request.
    writer: Option<Writer>,
    /// The body of the request, until all of it is written.
    upload: Option<RequestBody>,
    is_head_request: bool,
    informational_responses: u8,
    /// False until a response allows another request.
    is_kept: bool,
    /// Ends that task when it is dropped. A message gives it more time.
    detached: Option<(oneshot::Sender<()>, StatusCode)>,
}

impl Connection {
    pub fn new(stream: Stream) -> Box<Self> {
        let (reader, writer) = tokio::io::split(stream);
        Box::new(Self {
            reader: Reader::new(reader, false),
            writer: Some(Writer::new(writer)),
            upload: None,
            is_head_request: false,
            informational_responses: 0,
            is_kept: false,
            detached: None,
        })
    }

    /// Begins a request. [`Self::poll_response`] sends it.
    pub fn start(
        &mut self,
        (method, target): (&Method, &[u8]),
        (headers, spellings): (&HeaderMap, &Spellings),
        body: RequestBody,
    ) {
        let writer = self.writer.as_mut().expect("only finished connections are used again");
        let output = writer.head();
        for part in [method.as_str().as_bytes(), b" ", target, b" HTTP/1.1\r\n"] {
            output.put_slice(part);
        }
        // Some small servers expect the host first.
        let host = headers.get(header::HOST);
        host.iter().for_each(|host| head::write_field(output, &header::HOST, host.as_bytes(), spellings));
        for (name, value) in headers {
            if name != header::HOST && name != header::CONTENT_LENGTH && name != header::TRANSFER_ENCODING {
                head::write_field(output, name, value.as_bytes(), spellings);
            }
        }
        let announced = head::content_length(headers).ok().flatten();
        let framing = match body.size_hint().exact().or(announced) {
            Some(0) if announced.is_none() => None,
            Some(bytes) => Some(Framing::Length(bytes)),
            None => Some(Framing::Chunked { has_trailers: false }),
        };
        writer.end_head(framing, spellings);
        (self.upload, self.is_head_request) = (Some(body), method == Method::HEAD);
        (self.is_kept, self.informational_responses) = (false, 0);
    }

    /// A backend may answer and close without reading the body, so a failed write leaves the response to be read.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), ExchangeError> {
        let (Some(writer), Some(body)) = (&mut self.writer, &mut self.upload) else { return Ok(()) };
        let Poll::Ready(result) = writer.poll_send(cx, body) else { return Ok(()) };
        self.upload = None;
        self.writer.take_if(|_| result.is_err());
        match result {
            Ok(()) | Err(SendError::Io) => Ok(()),
            Err(SendError::Body(error)) => Err(ExchangeError::Request(error)),
            Err(SendError::Length) => Err(ExchangeError::Request(BodyError::Incomplete)),
        }
    }

    /// Returns the head of the final response, or that of a change of the protocol.
    pub fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<ResponseHead, ExchangeError>> {
        self.send(cx)?;
        loop {
            let bytes = ready!(self.reader.poll_head(cx))?;
            if let Some(head) = self.parse(bytes).map_err(ReadError::from)? {
                self.detach_upload(head.status);
                return Poll::Ready(Ok(head));
            }
        }
    }

    /// The rest of the request is sent by a task: a client may read the response only when it has sent all.
    fn detach_upload(&mut self, status: StatusCode) {
        let Some(mut body) = self.upload.take() else { return };
        let Some(mut writer) = self.writer.take() else { return };
        let (sender, ended) = oneshot::channel();
        self.detached = Some((sender, status));
        let upload = async move {
            if poll_fn(|cx| writer.poll_send(cx, &mut body)).await.is_err() {
                _ = writer.stream.shutdown().await;
            }
        };
        let limit = async {
            if ended.await.is_ok() {
                tokio::time::sleep(LATE_UPLOAD).await;
            }
        };
        tokio::spawn(futures::future::select(Box::pin(upload), Box::pin(limit)).map(drop));
    }

    fn parse(&mut self, bytes: Bytes) -> Result<Option<ResponseHead>, Malformed> {
        let (line, fields) = head::split(bytes);
        let (version, status, reason) = head::status_line(&line)?;
        let is_switch = status == StatusCode::SWITCHING_PROTOCOLS;
        if status.is_informational() && !is_switch {
            self.informational_responses += 1;
            let is_endless = self.informational_responses > INFORMATIONAL_RESPONSES;
            return if is_endless { Err(Malformed::LargeHead) } else { Ok(None) };
        }
        let (mut headers, spellings) = head::fields(&fields)?;
        let announced = framing(&mut headers)?;
        let has_no_content = is_switch || status == StatusCode::NO_CONTENT;
        if has_no_content {
            headers.remove(header::CONTENT_LENGTH);
        }
        let has_body = !(has_no_content || self.is_head_request || status == StatusCode::NOT_MODIFIED);
        self.reader.position = if has_body { announced } else { Position::END };
        self.is_kept = !is_switch
            && self.reader.position != Position::UntilClose
            && head::keeps_connection(version, &headers);
        Ok(Some(ResponseHead { status, reason, headers, spellings }))
    }

    pub fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        self.reader.poll_body(cx).map_err(ExchangeError::from)
    }

    pub fn is_end_stream(&self) -> bool {
        self.reader.position == Position::END
    }

    pub fn size_hint(&self) -> SizeHint {
        self.reader.position.size_hint()
    }

    /// Returns whether a part of a response has arrived and was not read.
    pub fn has_input(&self) -> bool {
        !self.reader.is_empty()
    }

    /// Returns whether both messages are complete, and nothing has followed the response.
    pub fn finish(&mut self) -> bool {
        self.reader.shrink();
        if let Some((upload, status)) = self.detached.take()
            && status.is_success()
            && self.is_end_stream()
        {
            _ = upload.send(());
        }
        let is_sent = self.upload.is_none() && self.writer.is_some();
        self.is_kept && is_sent && self.is_end_stream() && !self.has_input()
    }

    /// Returns whether the backend has neither closed an idle connection nor sent anything on it.
    pub fn is_silent(&mut self) -> bool {
        self.reader.poll_fill(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Returns the stream after a change of the protocol; `None` if the request was not sent completely.
    pub fn into_stream(self) -> Option<Stream> {
        Some(Box::new(tokio::io::join(self.reader, self.writer?.stream)))
    }
}

/// Returns the framing that the headers of a response announce, and leaves at most one length among them.
fn framing(headers: &mut HeaderMap) -> Result<Position, Malformed> {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        let has = |name: &str| {
            head::tokens(headers, &header::TRANSFER_ENCODING).any(|token| token.eq_ignore_ascii_case(name))
        };
        let is_chunked = has("chunked");
        let is_known =
            |token: &str| ["chunked", "identity"].iter().any(|name| token.eq_ignore_ascii_case(name));
        if !head::tokens(headers, &header::TRANSFER_ENCODING).all(is_known) {
            return Err(Malformed::Encoding);
        }
        headers.remove(header::TRANSFER_ENCODING);
        if is_chunked {
            headers.remove(header::CONTENT_LENGTH);
            return Ok(Position::ChunkSize);
        }
    }
    let Some(length) = head::content_length(headers)? else { return Ok(Position::UntilClose) };
    if headers.get_all(header::CONTENT_LENGTH).iter().count() > 1 {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    Ok(Position::Length(length))
}
