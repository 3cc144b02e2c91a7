//! Serves the requests of an HTTP/1 connection, one after the other.

use crate::proxy::{
    body::Source,
    http1::{
        head::{self, Malformed},
        incoming::{Head, IncomingBody, Input, SharedInput},
        reader::{Position, ReadError, Reader},
        writer::{Framing, SendError, Writer},
    },
    record::{Client, Record},
    request,
    response::{self, Response},
    socket::Stream,
};
use bytes::{BufMut, Bytes};
use http::{Method, StatusCode, Version, header};
use http_body::Body;
use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    sync::oneshot,
    time::{Instant, Sleep, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// A connection is closed after a whole interval without a request. That also limits the time for headers.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(75);
/// Time for which unwanted input is read. Closing earlier would reset the connection, and destroy the response.
const LINGER: Duration = Duration::from_secs(30);
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\n";

/// The state of a connection after a response.
enum Next {
    Request,
    Close,
    /// The client may still be sending.
    Linger,
    /// The connection or the response has failed.
    Abort,
    /// The protocol has changed. The response has the other connection.
    Tunnel(Box<Response>),
}

struct Connection {
    client: Arc<Client>,
    close: CancellationToken,
    input: SharedInput,
    writer: Writer,
}

/// The properties of a request that decide on the form of its response.
#[derive(Clone, Copy, Default)]
struct RequestProperties {
    is_head: bool,
    is_http11: bool,
    keeps_connection: bool,
    accepts_trailers: bool,
}

/// Returns the stream if the client speaks HTTP/2. `close` ends the connection after its current request.
pub async fn serve(client: Arc<Client>, stream: Stream, close: CancellationToken) -> Option<Stream> {
    let (reader, writer) = tokio::io::split(stream);
    let input = Input::shared(Reader::new(reader, true));
    let mut connection = Connection { client, close: close.clone(), input, writer: Writer::new(writer) };
    let (mut closed, mut idle) = (pin!(close.cancelled()), pin!(sleep(IDLE_INTERVAL)));
    let mut is_first = true;
    loop {
        let next = match connection.read_head(closed.as_mut(), idle.as_mut(), !is_first).await {
            Ok(bytes) if is_first && bytes == HTTP2_PREFACE => {
                connection.with_reader(|reader| reader.unread(&bytes));
                return Some(connection.into_stream());
            }
            Ok(bytes) => connection.exchange(bytes).await,
            Err(ReadError::Malformed(fault)) => Box::pin(connection.refuse(fault, Bytes::new())).await,
            Err(_) => Next::Close,
        };
        is_first = false;
        match next {
            Next::Request => continue,
            Next::Abort => {}
            // Closing a socket without TLS needs no further call.
            Next::Close if connection.client.tls.is_none() => {}
            Next::Close | Next::Linger => Box::pin(connection.shut_down(matches!(next, Next::Linger))).await,
            Next::Tunnel(response) => Box::pin(response.into_body().join(connection.into_stream())).await,
        }
        return None;
    }
}

impl Connection {
    fn with_reader<T>(&self, act: impl FnOnce(&mut Reader) -> T) -> T {
        act(self.input.lock().reader.as_mut().expect("only into_stream takes the reader"))
    }

    fn into_stream(self) -> Stream {
        let reader = self.input.lock().reader.take().expect("only into_stream takes the reader");
        Box::new(tokio::io::join(reader, self.writer.stream))
    }

    /// `was_used`: a request has begun in the current interval of `idle`.
    async fn read_head(
        &self,
        mut closed: Pin<&mut impl Future<Output = ()>>,
        mut idle: Pin<&mut Sleep>,
        mut was_used: bool,
    ) -> Result<Bytes, ReadError> {
        poll_fn(|cx| {
            let (head, is_empty) = self.with_reader(|reader| (reader.poll_head(cx), reader.is_empty()));
            if head.is_ready() {
                return head;
            }
            while !is_empty || closed.as_mut().poll(cx).is_pending() {
                ready!(idle.as_mut().poll(cx));
                if !std::mem::take(&mut was_used) {
                    break;
                }
                idle.as_mut().reset(Instant::now() + IDLE_INTERVAL);
            }
            Poll::Ready(Err(ReadError::Closed))
        })
        .await
    }

    async fn exchange(&mut self, bytes: Bytes) -> Next {
        let (head, position) = match Head::parse(bytes.clone()) {
            Ok(parsed) => parsed,
            Err(fault) => return Box::pin(self.refuse(fault, bytes)).await,
        };
        drop(bytes);
        let mut properties = RequestProperties {
            is_head: head.method == Method::HEAD,
            is_http11: head.version == Version::HTTP_11,
            keeps_connection: head::keeps_connection(head.version, &head.headers),
            accepts_trailers: head::tokens(&head.headers, &header::TE).any(|token| token == "trailers"),
        };
        let has_body = position != Position::END;
        let (first_read, mut awaits_continue) =
            (has_body && head.expects_continue()).then(oneshot::channel).unzip();
        self.with_reader(|reader| reader.position = position);
        let body =
            has_body.then(|| Source::Http1(IncomingBody::new(self.input.clone(), position, first_read)));
        // Boxed: idle connections would reserve its memory.
        let mut handling = Box::pin(request::handle(self.client.clone(), head, body));
        let response = poll_fn(|cx| {
            let response = handling.as_mut().poll(cx);
            self.send_continue(cx, &mut awaits_continue);
            if response.is_pending() && self.has_left(cx) { Poll::Ready(None) } else { response.map(Some) }
        });
        let Some(response) = response.await else { return Next::Abort };
        drop(handling);
        // It is unknown whether a client that was not asked for its body sends it.
        properties.keeps_connection &= awaits_continue.is_none() && !self.input.lock().has_failed;
        match self.respond(response, properties).await {
            next @ (Next::Request | Next::Close) if has_body => Box::pin(self.finish_body(next)).await,
            next => next,
        }
    }

    fn send_continue(&mut self, cx: &mut Context<'_>, awaited: &mut Option<oneshot::Receiver<()>>) {
        let Some(first_read) = awaited.as_mut().filter(|first_read| !first_read.is_terminated()) else {
            return;
        };
        if Pin::new(first_read).poll(cx) == Poll::Ready(Ok(())) {
            *awaited = None;
            self.writer.head().put_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
            // A client that does not read its earlier responses gets the rest with the final one.
            _ = self.writer.poll_flush(cx);
        }
    }

    /// Returns whether the client has closed the connection after its request.
    fn has_left(&self, cx: &mut Context<'_>) -> bool {
        if self.input.lock().poll_returned(cx).is_pending() {
            return false;
        }
        self.with_reader(|reader| {
            let is_waiting = reader.position == Position::END && reader.is_empty();
            is_waiting && matches!(reader.poll_fill(cx), Poll::Ready(Err(_)))
        })
    }

    async fn respond(&mut self, mut response: Response, properties: RequestProperties) -> Next {
        let next = self.write_head(&response, properties);
        let sent = poll_fn(|cx| match self.writer.poll_send(cx, response.body_mut()) {
            Poll::Pending if self.has_left(cx) => Poll::Ready(Err(SendError::Io)),
            sent => sent,
        });
        match sent.await {
            Ok(()) if response.status() == StatusCode::SWITCHING_PROTOCOLS => Next::Tunnel(response.into()),
            Ok(()) => next,
            Err(SendError::Io) => Next::Abort,
            // The client gets the data so far, and sees that the body is incomplete.
            Err(_) => {
                _ = Box::pin(timeout(LINGER, poll_fn(|cx| self.writer.poll_flush(cx)))).await;
                Next::Abort
            }
        }
    }

    fn write_head(&mut self, response: &Response, properties: RequestProperties) -> Next {
        let (status, headers, body) = (response.status(), response.headers(), response.body());
        let has_body = !properties.is_head && !matches!(status.as_u16(), 101 | 204 | 304);
        let framing = has_body.then(|| match body.size_hint().exact() {
            Some(bytes) => Framing::Length(bytes),
            None if properties.is_http11 => Framing::Chunked { has_trailers: properties.accepts_trailers },
            None => Framing::UntilClose,
        });
        let is_kept = properties.keeps_connection
            && framing != Some(Framing::UntilClose)
            && !body.closes_connection
            && !self.close.is_cancelled();
        let output = self.writer.head();
        let reason = body.reason.as_deref().or(status.canonical_reason().map(str::as_bytes));
        for part in [b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason.unwrap_or_default(), b"\r\n"] {
            output.put_slice(part);
        }
        head::write_fields(output, headers, &body.spellings);
        if !headers.contains_key(header::DATE) {
            let date = jiff::fmt::rfc2822::DateTimePrinter::new()
                .timestamp_to_rfc9110_string(&jiff::Timestamp::now());
            date.iter()
                .for_each(|date| head::write_field(output, &header::DATE, date.as_bytes(), &body.spellings));
        }
        if !has_body && let Some(length) = headers.get(header::CONTENT_LENGTH) {
            head::write_field(output, &header::CONTENT_LENGTH, length.as_bytes(), &body.spellings);
        }
        match (status.as_u16(), is_kept, properties.is_http11) {
            (101, ..) | (_, true, true) => {}
            (_, true, false) => output.put_slice(b"Connection: keep-alive\r\n"),
            (_, false, _) => output.put_slice(b"Connection: close\r\n"),
        }
        self.writer.end_head(framing, &body.spellings);
        match (is_kept, properties.keeps_connection) {
            (true, _) => Next::Request,
            // Further requests may be on their way.
            (false, true) => Next::Linger,
            (false, false) => Next::Close,
        }
    }

    /// Lets the backend read the rest of a request's body, or else discards it.
    async fn finish_body(&mut self, next: Next) -> Next {
        _ = timeout(LINGER, poll_fn(|cx| self.input.lock().poll_returned(cx))).await;
        self.input.lock().recall();
        if matches!(next, Next::Close) {
            let is_complete = self.with_reader(|reader| reader.position == Position::END);
            return if is_complete { Next::Close } else { Next::Linger };
        }
        let discarded = poll_fn(|cx| {
            self.with_reader(|reader| {
                while ready!(reader.poll_body(cx)).transpose()?.is_some() {}
                reader.shrink();
                Poll::Ready(Ok::<_, ReadError>(()))
            })
        });
        if matches!(timeout(LINGER, discarded).await, Ok(Ok(()))) { next } else { Next::Linger }
    }

    /// Answers a request that cannot be parsed, and names the reason in the access log.
    async fn refuse(&mut self, fault: Malformed, head: Bytes) -> Next {
        let (method, target, _) = head::request_line(&head::split(head).0).unwrap_or_default();
        let mut record = Record::new(self.client.clone(), method, target);
        (record.status, record.error) = (Some(fault.status()), Some(format!("invalid request: {fault}")));
        let mut response = response::with_text(fault.status(), format!("{}: {fault}\n", fault.status()));
        response.body_mut().record = Some(record);
        self.respond(response, RequestProperties::default()).await;
        Next::Linger
    }

    async fn shut_down(&mut self, lingers: bool) {
        let ending = async {
            if self.writer.stream.shutdown().await.is_ok() && lingers {
                while poll_fn(|cx| self.with_reader(|reader| reader.poll_fill(cx))).await.is_ok() {
                    self.with_reader(Reader::discard);
                }
            }
        };
        _ = timeout(LINGER, ending).await;
    }
}
