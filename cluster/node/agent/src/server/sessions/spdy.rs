//! SPDY/3.1 transport of exec and attach: one stream per channel, identified by its `streamtype` header.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;

use super::remote_command::{Client, Output, RequestedStreams, Size};
use crate::server::limits::SessionGuard;
use crate::server::response::{Body, empty, text};
use crate::server::sessions::spdy_protocol::{Session, Stream, StreamSender};

const PROTOCOL_HEADER: &str = "x-stream-protocol-version";
const V4: &str = "v4.channel.k8s.io";
/// Time limit for the client to open its streams.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);
const BACKLOG: usize = 16;

pub fn is_upgrade<B>(request: &Request<B>) -> bool {
    let upgrade = request.headers().get(UPGRADE).and_then(|v| v.to_str().ok());
    upgrade.is_some_and(|v| v.eq_ignore_ascii_case("SPDY/3.1"))
}

/// Accepts the upgrade with `protocol` if the client offers it. `handler` receives the session.
pub fn accept<F, Fut>(
    request: Request<Body>,
    protocol: &'static str,
    guard: SessionGuard,
    handler: F,
) -> Response<Body>
where
    F: FnOnce(Session) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send,
{
    let offered = request.headers().get_all(PROTOCOL_HEADER).into_iter().filter_map(|v| v.to_str().ok());
    let offered: Vec<String> = offered.flat_map(|v| v.split(',')).map(|v| v.trim().to_owned()).collect();
    if !offered.is_empty() && !offered.iter().any(|o| o == protocol) {
        let mut response = text(StatusCode::FORBIDDEN, "unable to negotiate protocol");
        response
            .headers_mut()
            .insert("x-accepted-stream-protocol-versions", HeaderValue::from_static(protocol));
        return response;
    }
    let mut response = empty(StatusCode::SWITCHING_PROTOCOLS);
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("SPDY/3.1"));
    headers.insert(PROTOCOL_HEADER, HeaderValue::from_static(protocol));
    tokio::spawn(guard.run(async move {
        match hyper::upgrade::on(request).await {
            Ok(io) => handler(Session::serve(TokioIo::new(io))).await,
            Err(error) => tracing::debug!(%error, "connection not upgraded"),
        }
    }));
    response
}

/// Exec or attach over SPDY.
pub fn run_command<F, Fut>(
    request: Request<Body>,
    requested: RequestedStreams,
    guard: SessionGuard,
    command: F,
) -> Response<Body>
where
    F: FnOnce(Client) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    accept(request, V4, guard, move |mut session| async move {
        let streams = tokio::time::timeout(STREAMS_TIMEOUT, collect(&mut session, requested)).await;
        let Ok(Some(mut streams)) = streams else { return };
        let (out, out_rx) = mpsc::channel(BACKLOG);
        let (stdin_tx, stdin) = mpsc::channel(BACKLOG);
        let (resize_tx, resize) = mpsc::channel(BACKLOG);
        let senders: HashMap<String, StreamSender> =
            streams.iter().map(|(k, s)| (k.clone(), s.sender())).collect();
        if let Some(stream) = streams.remove("stdin") {
            tokio::spawn(read_input(stream, stdin_tx));
        }
        if let Some(stream) = streams.remove("resize") {
            tokio::spawn(read_sizes(stream, resize_tx));
        }
        let worker = tokio::spawn(command(Client { stdin, resize, out }));
        tokio::select! {
            () = write(senders, out_rx) => {}
            // Clients open no further streams: this resolves when the connection ends.
            () = closed(&mut session) => {}
        }
        worker.abort();
    })
}

async fn closed(session: &mut Session) {
    while session.accept().await.is_some() {}
}

async fn collect(session: &mut Session, requested: RequestedStreams) -> Option<HashMap<String, Stream>> {
    let flags = [true, requested.stdin, requested.stdout, requested.stderr, requested.tty];
    let expected = flags.into_iter().filter(|f| *f).count();
    let mut streams = HashMap::new();
    while streams.len() < expected {
        let stream = session.accept().await?;
        let kind = stream.header("streamtype").unwrap_or_default().to_owned();
        streams.insert(kind, stream);
    }
    Some(streams)
}

async fn read_input(mut stream: Stream, stdin: mpsc::Sender<Bytes>) {
    while let Some(bytes) = stream.recv().await {
        if stdin.send(bytes).await.is_err() {
            return;
        }
    }
}

async fn read_sizes(mut stream: Stream, resize: mpsc::Sender<Size>) {
    let mut pending = Vec::new();
    while let Some(bytes) = stream.recv().await {
        pending.extend_from_slice(&bytes);
        let mut values = serde_json::Deserializer::from_slice(&pending).into_iter::<Size>();
        let mut last = None;
        while let Some(Ok(size)) = values.next() {
            last = Some(size);
        }
        let used = values.byte_offset();
        pending.drain(..used);
        if let Some(size) = last
            && resize.send(size).await.is_err()
        {
            return;
        }
    }
}

async fn write(senders: HashMap<String, StreamSender>, mut out: mpsc::Receiver<Output>) {
    while let Some(next) = out.recv().await {
        let (kind, data, last) = match next {
            Output::Stdout(data) => ("stdout", data, false),
            Output::Stderr(data) => ("stderr", data, false),
            Output::End(status) => ("error", Bytes::from(status.to_string()), true),
        };
        let Some(sender) = senders.get(kind) else { continue };
        if sender.send(data).await.is_err() {
            return;
        }
        if last {
            break;
        }
    }
    for sender in senders.values() {
        if sender.finish().await.is_err() {
            return;
        }
    }
}
