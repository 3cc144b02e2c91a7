//! Serves the watches that a node resumes together, in the format of [`api::responses::watch_batch`].
//!
//! Invariant: a batch grants nothing. Each watch passes all stages of a request as the node of the connection, and has its own
//! audit events and metrics.

use std::sync::Arc;
use std::task::Poll;

use api::Status;
use api::responses::watch_batch::{BatchedWatch, MAX_WATCHES, MEDIA_TYPE, PATH, put_frame};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, future::ready, stream};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use http_body_util::BodyDataStream;

use super::handle::{RequestStages, boxed, handle};
use crate::reply::{self, ApiBody, Reply};
use crate::request::{Batched, Negotiated, Peer, Query, RequestBody, RequestInfo};

/// Pieces that are ready are sent together, up to this size in bytes.
const WRITE_BYTES: usize = 32 << 10;
const MAX_REQUEST_BYTES: usize = 256 << 10;

/// Returns whether a request is a batch. Those of other clients than nodes are requests for an unknown path.
pub(super) fn is_batch(head: &Parts, peer: &Peer) -> bool {
    head.method == Method::POST
        && head.uri.path() == PATH
        && peer.user.as_ref().is_some_and(|user| user.node().is_some())
}

/// Starts the watches when `handshakes_are_idle` returns: other nodes need their connections and their pods first.
pub(super) async fn serve(
    stages: Arc<RequestStages>,
    handshakes_are_idle: impl Future,
    body: RequestBody,
    peer: Arc<Peer>,
) -> Reply {
    let read = tokio::time::timeout(stages.request_timeout, body.read()).await;
    let read = read.unwrap_or_else(|_| Err(Status::bad_request("timeout reading the watch batch")));
    let heads = match read.and_then(|body| parse(&body)) {
        Ok(heads) => heads,
        Err(status) => return reply::status(&status, Negotiated::for_error(""), false),
    };
    handshakes_are_idle.await;
    stages.fairness.pace_resume(false).await;
    let start = |(position, head): (u16, Parts)| {
        let response =
            boxed(|| handle(stages.clone(), head, RequestBody::new(ApiBody::empty()), peer.clone(), None));
        stream::once(response).flat_map(pieces).map(move |piece| (position, piece))
    };
    let mut responses = stream::select_all((0..).zip(heads).map(start)).fuse();
    let frames = stream::poll_fn(move |context| {
        let mut frames = BytesMut::new();
        while frames.len() < WRITE_BYTES {
            match responses.poll_next_unpin(context) {
                Poll::Ready(Some((position, piece))) => put_frame(&mut frames, position, &piece),
                other if frames.is_empty() => return other.map(|_| None),
                _ => break,
            }
        }
        Poll::Ready(Some(Ok(frames.freeze())))
    });
    reply::bytes(StatusCode::OK, MEDIA_TYPE, Bytes::new()).map(|_| ApiBody::stream(frames))
}

fn parse(body: &[u8]) -> Result<Vec<Parts>, Status> {
    let invalid =
        |reason: &dyn std::fmt::Display| Status::bad_request(format!("invalid watch batch: {reason}"));
    let watches: Vec<BatchedWatch> = serde_json::from_slice(body).map_err(|error| invalid(&error))?;
    if watches.len() > MAX_WATCHES || body.len() > MAX_REQUEST_BYTES {
        return Err(invalid(&format!("the limits are {MAX_WATCHES} watches and {MAX_REQUEST_BYTES} bytes")));
    }
    let head = |watch: BatchedWatch| {
        let request = Request::get(&watch.path).extension(Batched);
        let request =
            watch.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let (head, ()) = request.body(()).map_err(|error| invalid(&error))?.into_parts();
        let has_flag = Query::parse(head.uri.query()).flag("watch");
        match RequestInfo::parse(&head.method, head.uri.path(), has_flag, None).verb {
            "watch" => Ok(head),
            _ => Err(invalid(&format!("{} is not a watch request", watch.path))),
        }
    };
    watches.into_iter().map(head).collect()
}

/// Returns the status code, the pieces of the body, and the empty piece. After an error, the client resumes as after any end.
fn pieces(response: Reply) -> impl Stream<Item = Bytes> + Unpin {
    let code = Bytes::copy_from_slice(&response.status().as_u16().to_be_bytes());
    let body = BodyDataStream::new(response.into_body()).scan((), |(), piece| ready(piece.ok()));
    stream::iter([code])
        .chain(body.filter(|piece| ready(!piece.is_empty())))
        .chain(stream::iter([Bytes::new()]))
}
