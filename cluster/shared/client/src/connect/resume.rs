//! The order in which a node of a large cluster resumes its watches on a new connection.
//!
//! Each node has a delay of its own. After a third of it, its urgent watches resume. The rest follow as one batch.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api::responses::watch_batch::{MAX_WATCHES, is_urgent};
use api::well_known::EARLY_BOOKMARK_HEADER;
use futures::TryFutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::Either;
use hyper::body::Incoming;
use kube::client::Body;
use parking_lot::Mutex;
use tower::Service;

use super::transport::{Transport, TransportError};
use super::watch_batch::{self, Waiting, WatchBody};

type Reply = Result<Response<Either<Incoming, WatchBody>>, TransportError>;

/// Delays the watches that resume while there is no connection. All other requests pass.
#[derive(Clone)]
pub(super) struct ResumeOrder {
    transport: Transport,
    /// Watches that will resume together.
    batch: Arc<Mutex<Vec<Waiting>>>,
}

impl Service<Request<Body>> for ResumeOrder {
    type Response = Response<Either<Incoming, WatchBody>>;
    type Error = TransportError;
    type Future = BoxFuture<'static, Reply>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.transport.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let delay = if is_resumed_watch(&request) { self.transport.resume_delay() } else { Duration::ZERO };
        if delay.is_zero() {
            Box::pin(self.transport.call(request).map_ok(|response| response.map(Either::Left)))
        } else {
            Box::pin(self.clone().send_later(request, delay))
        }
    }
}

/// Returns whether a request continues a watch from a revision.
fn is_resumed_watch(request: &Request<Body>) -> bool {
    let has = |wanted: &str| {
        request.uri().query().unwrap_or_default().split('&').any(|parameter| parameter == wanted)
    };
    has("watch=true") && !has("sendInitialEvents=true")
}

impl ResumeOrder {
    pub(super) fn new(transport: Transport) -> Self {
        Self { transport, batch: Arc::default() }
    }

    async fn send_later(mut self, request: Request<Body>, delay: Duration) -> Reply {
        let resource = request.uri().path().rsplit('/').next().unwrap_or_default();
        if is_urgent(resource, request.headers().contains_key(EARLY_BOOKMARK_HEADER)) {
            tokio::time::sleep(delay / 3).await;
        } else if resource == "secrets" {
            // The server continues a watch of a batch until its timeout, also after the pod that needed it is deleted.
            tokio::time::sleep(delay).await;
        } else {
            let (waiting, response) = Waiting::new(&request);
            self.add_to_batch(waiting, delay);
            if let Ok(response) = response.await {
                return Ok(response?.map(Either::Right));
            }
        }
        Ok(self.transport.call(request).await?.map(Either::Left))
    }

    /// The first watch starts the task that sends all of them.
    fn add_to_batch(&self, waiting: Waiting, delay: Duration) {
        let mut batch = self.batch.lock();
        batch.push(waiting);
        if batch.len() == 1 {
            tokio::spawn(self.clone().send_batch(delay));
        }
    }

    async fn send_batch(mut self, delay: Duration) {
        tokio::time::sleep(delay).await;
        let connected = self.transport.connect().await;
        let mut waiting = std::mem::take(&mut *self.batch.lock());
        waiting.retain(|watch| !watch.reply.is_canceled());
        if let Err(reason) = connected {
            for watch in waiting {
                // The watch may be dropped meanwhile.
                let _ = watch.reply.send(Err(TransportError::Unreachable(reason.clone())));
            }
            return;
        }
        while !waiting.is_empty() {
            let batch = waiting.split_off(waiting.len().saturating_sub(MAX_WATCHES));
            let sending = self.transport.call(watch_batch::request(&batch));
            tokio::spawn(async move {
                match sending.await {
                    Ok(response) => watch_batch::distribute(response, batch).await,
                    Err(error) => tracing::debug!(%error, "watch batch failed, sending each watch alone"),
                }
            });
        }
    }
}
