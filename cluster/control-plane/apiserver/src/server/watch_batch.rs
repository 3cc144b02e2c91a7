//! Serves the watches that a node resumes together, in the format of [`api::responses::watch_batch`].
//!
//! Invariant: a batch grants nothing. Each watch passes all stages of a request as the node of the connection, and has its own
//! permit, audit events and metrics.

use std::sync::Arc;

use api::Status;
use api::responses::watch_batch::{BatchedWatch, MAX_WATCHES, MEDIA_TYPE, PATH, put_frame};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, future::ready, stream};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use http_body_util::BodyDataStream;

use super::handle::{RequestStages, boxed, handle};
use super::handshake::Handshakes;
use crate::reply::{self, ApiBody, Reply};
use crate::request::{Batched, Negotiated, Peer, Query, RequestBody};

/// Number of pieces that are sent together, if they are ready.
const PIECES_PER_WRITE: usize = 32;

/// Returns whether a request is a batch. Those of other clients than nodes are requests for an unknown path.
pub(super) fn is_batch(head: &Parts, peer: &Peer) -> bool {
    head.method == Method::POST
        && head.uri.path() == PATH
        && peer.user.as_ref().is_some_and(|user| user.node().is_some())
}

pub(super) async fn serve(
    stages: Arc<RequestStages>,
    handshakes: Handshakes,
    body: RequestBody,
    peer: Arc<Peer>,
) -> Reply {
    let read = tokio::time::timeout(stages.request_timeout, body.read()).await;
    let read =
        read.unwrap_or_else(|_| Err(Status::bad_request("the batch of watches has not arrived in time")));
    let heads = match read.and_then(|body| parse(&body)) {
        Ok(heads) => heads,
        Err(status) => return reply::status(&status, Negotiated::for_error(""), false),
    };
    // Other nodes get their pods first.
    handshakes.wait_for_lull().await;
    stages.fairness.pace_resume(false).await;
    let mut responses = Vec::new();
    for (position, head) in (0..).zip(heads) {
        let response =
            boxed(|| handle(stages.clone(), head, RequestBody::new(ApiBody::empty()), peer.clone(), None))
                .await;
        responses.push(pieces(response).map(move |piece| (position, piece)));
    }
    let frames = stream::select_all(responses).ready_chunks(PIECES_PER_WRITE).map(|pieces| {
        let mut frames = BytesMut::new();
        pieces.iter().for_each(|(position, piece)| put_frame(&mut frames, *position, piece));
        Ok(frames.freeze())
    });
    reply::bytes(StatusCode::OK, MEDIA_TYPE, Bytes::new()).map(|_| ApiBody::stream(frames))
}

fn parse(body: &[u8]) -> Result<Vec<Parts>, Status> {
    let invalid =
        |reason: &dyn std::fmt::Display| Status::bad_request(format!("invalid batch of watches: {reason}"));
    let watches: Vec<BatchedWatch> = serde_json::from_slice(body).map_err(|error| invalid(&error))?;
    if watches.len() > MAX_WATCHES {
        return Err(invalid(&format!("it has more than {MAX_WATCHES}")));
    }
    let head = |watch: BatchedWatch| {
        let request = Request::get(&watch.path).extension(Batched);
        let request =
            watch.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let (head, ()) = request.body(()).map_err(|error| invalid(&error))?.into_parts();
        match Query::parse(head.uri.query()).flag("watch") {
            true => Ok(head),
            false => Err(invalid(&format!("{} is no watch", watch.path))),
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
