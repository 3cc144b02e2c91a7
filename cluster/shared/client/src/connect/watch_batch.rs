//! Sends watches as one request, in the format of [`api::responses::watch_batch`], and splits its response.

use std::io;

use api::responses::watch_batch::{BatchedWatch, MEDIA_TYPE, PATH};
use bytes::{Buf, Bytes};
use futures::channel::{mpsc, oneshot};
use futures::{SinkExt, StreamExt, TryStreamExt};
use http::{Request, Response, StatusCode, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::{BodyDataStream, StreamBody};
use hyper::body::Incoming;
use kube::client::Body;
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::io::StreamReader;

use super::transport::TransportError;

type Piece = io::Result<Frame<Bytes>>;
pub(super) type WatchBody = StreamBody<mpsc::Receiver<Piece>>;
type Reply = Result<Response<WatchBody>, TransportError>;

/// A watch that waits for its batch. If `reply` is dropped, it has to be sent alone.
pub(super) struct Waiting {
    watch: BatchedWatch,
    pub reply: oneshot::Sender<Reply>,
}

impl Waiting {
    pub(super) fn new(request: &Request<Body>) -> (Waiting, oneshot::Receiver<Reply>) {
        let headers = request.headers().iter();
        let headers = headers
            .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
        let path = request.uri().path_and_query().map(ToString::to_string).unwrap_or_default();
        let (reply, response) = oneshot::channel();
        (Waiting { watch: BatchedWatch { path, headers: headers.collect() }, reply }, response)
    }
}

pub(super) fn request(batch: &[Waiting]) -> Request<Body> {
    let watches: Vec<_> = batch.iter().map(|waiting| &waiting.watch).collect();
    let body = serde_json::to_vec(&watches).expect("strings are JSON");
    Request::post(PATH).body(body.into()).expect("the path is valid")
}

enum Receiver {
    Waiting(Waiting),
    Open(mpsc::Sender<Piece>),
    Ended,
}

/// Passes the frames to their watches until all have ended or are dropped.
pub(super) async fn distribute(response: Response<Incoming>, batch: Vec<Waiting>) {
    if response.headers().get(CONTENT_TYPE).is_none_or(|found| found != MEDIA_TYPE) {
        return tracing::debug!(code = %response.status(), "watch batch refused, sending each watch alone");
    }
    let reader = StreamReader::new(BodyDataStream::new(response.into_body()).map_err(io::Error::other));
    let mut frames = LengthDelimitedCodec::builder().max_frame_length(u32::MAX as usize).new_read(reader);
    let mut receivers: Vec<_> = batch.into_iter().map(Receiver::Waiting).collect();
    while receivers.iter().any(|receiver| !matches!(receiver, Receiver::Ended))
        && let Some(Ok(mut frame)) = frames.next().await
        && let Some(receiver) =
            frame.try_get_u16().ok().and_then(|position| receivers.get_mut(usize::from(position)))
    {
        *receiver = std::mem::replace(receiver, Receiver::Ended).receive(frame.freeze()).await;
    }
    for receiver in receivers {
        if let Receiver::Open(mut pieces) = receiver {
            // The watch may be dropped.
            let _ = pieces.send(Err(io::Error::other("watch batch stream closed unexpectedly"))).await;
        }
    }
}

impl Receiver {
    async fn receive(self, piece: Bytes) -> Receiver {
        match self {
            Receiver::Waiting(Waiting { reply, .. }) => {
                let code = piece.clone().try_get_u16().ok().and_then(|code| StatusCode::from_u16(code).ok());
                let (pieces, body) = mpsc::channel(1);
                let mut response = Response::new(StreamBody::new(body));
                *response.status_mut() = code.unwrap_or(StatusCode::BAD_GATEWAY);
                reply.send(Ok(response)).map_or(Receiver::Ended, |()| Receiver::Open(pieces))
            }
            Receiver::Open(mut pieces) if !piece.is_empty() => {
                pieces.feed(Ok(Frame::data(piece))).await.map_or(Receiver::Ended, |()| Receiver::Open(pieces))
            }
            Receiver::Open(_) | Receiver::Ended => Receiver::Ended,
        }
    }
}
