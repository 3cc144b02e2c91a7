//! The order in which a node of a large cluster resumes its watches on a new connection.
//!
//! Each node has a delay of its own. After a third of it, the watches that others wait for resume. The rest follow as one batch.

use std::sync::Arc;
use std::time::Duration;

use api::responses::watch_batch::{MAX_WATCHES, is_urgent};
use api::well_known::EARLY_BOOKMARK_HEADER;
use http::{Request, Response};
use http_body_util::Either;
use hyper::body::Incoming;
use kube::client::Body;

use super::transport::{Inner, TransportError};
use super::watch_batch::{self, Waiting, WatchBody};

pub(super) type ResponseBody = Either<Incoming, WatchBody>;

/// Returns whether a request continues a watch from a revision.
pub(super) fn is_resumed_watch(request: &Request<Body>) -> bool {
    let has = |wanted: &str| {
        request.uri().query().unwrap_or_default().split('&').any(|parameter| parameter == wanted)
    };
    has("watch=true") && !has("sendInitialEvents=true")
}

pub(super) async fn send_later(
    inner: Arc<Inner>,
    request: Request<Body>,
    delay: Duration,
) -> Result<Response<ResponseBody>, TransportError> {
    let resource = request.uri().path().rsplit('/').next().unwrap_or_default();
    if is_urgent(resource, request.headers().contains_key(EARLY_BOOKMARK_HEADER)) {
        tokio::time::sleep(delay / 3).await;
    } else {
        let (waiting, response) = Waiting::new(&request);
        add_to_batch(&inner, waiting, delay);
        if let Ok(response) = response.await {
            return Ok(response.map_err(TransportError::Unreachable)?.map(Either::Right));
        }
    }
    Ok(inner.send(request).await?.map(Either::Left))
}

/// The first watch starts the task that sends all of them.
fn add_to_batch(inner: &Arc<Inner>, waiting: Waiting, delay: Duration) {
    let mut batch = inner.batch.lock();
    batch.push(waiting);
    if batch.len() == 1 {
        tokio::spawn(send_batch(inner.clone(), delay));
    }
}

async fn send_batch(inner: Arc<Inner>, delay: Duration) {
    tokio::time::sleep(delay).await;
    let connected = inner.dialed().await;
    let mut waiting = std::mem::take(&mut *inner.batch.lock());
    waiting.retain(|watch| !watch.reply.is_canceled());
    if let Err(reason) = connected {
        // A watch may be dropped meanwhile.
        return waiting.into_iter().for_each(|watch| drop(watch.reply.send(Err(reason.clone()))));
    }
    while !waiting.is_empty() {
        let batch = waiting.split_off(waiting.len().saturating_sub(MAX_WATCHES));
        let sending = inner.clone().send(watch_batch::request(&batch));
        tokio::spawn(async move {
            match sending.await {
                Ok(response) => watch_batch::distribute(response, batch).await,
                Err(error) => tracing::debug!(%error, "batch of watches failed, sending each alone"),
            }
        });
    }
}
