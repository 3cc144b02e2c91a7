//! Serves the requests of an HTTP/2 connection.

use super::{
    http2_targets::{self, MaskedTargets},
    serve_http1::IDLE_INTERVAL,
};
use crate::proxy::{body::Source, http1::incoming::Head, record::Client, request, socket::Stream};
use bytes::Bytes;
use http_body::Body;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
};
use tokio::time::{Instant, interval_at};
use tokio_util::sync::CancellationToken;

const HEADER_BYTES: u32 = 64 << 10;
/// Holds the windows of several streams, of 1 MiB each, so that an upload that waits does not stall the others.
const CONNECTION_WINDOW: u32 = 8 << 20;

/// `close` ends the connection after its current requests.
pub async fn serve(client: Arc<Client>, stream: Stream, close: CancellationToken) {
    let for_requests = client.clone();
    let service = service_fn(move |request| {
        let (head, body) = convert(request);
        futures::FutureExt::map(request::handle(for_requests.clone(), head, body), Ok::<_, Infallible>)
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.max_header_list_size(HEADER_BYTES).initial_connection_window_size(CONNECTION_WINDOW);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(MaskedTargets::new(stream)), service));
    let mut closed = pin!(close.cancelled());
    let mut checks = interval_at(Instant::now() + IDLE_INTERVAL, IDLE_INTERVAL);
    let mut ended_before = 0;
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = &mut closed, if !is_closing => {}
            _ = checks.tick() => {
                let ended = std::mem::replace(&mut ended_before, client.ended_requests.load(Relaxed));
                if client.started_requests.load(Relaxed) != ended {
                    continue;
                } else if is_closing {
                    return;
                }
            }
        }
        is_closing = true;
        connection.as_mut().graceful_shutdown();
    }
}

fn convert(request: http::Request<Incoming>) -> (Head, Option<Source>) {
    let (mut parts, body) = request.into_parts();
    let masked = parts.uri.path_and_query().map_or("", |target| target.as_str());
    let head = Head {
        target: http2_targets::unmask(masked, &mut parts.headers),
        authority: parts.uri.authority().map(|name| Bytes::copy_from_slice(name.as_str().as_bytes())),
        method: parts.method,
        version: parts.version,
        headers: parts.headers,
        spellings: Default::default(),
    };
    (head, (!body.is_end_stream()).then(|| Source::Http2(Some(body))))
}
