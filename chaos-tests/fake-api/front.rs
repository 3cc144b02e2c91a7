//! Layer in front of the routes, with which a test causes outages, replaces responses and reads a log of requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use api::Status;
use async_trait::async_trait;
use futures::StreamExt;
use http::Method;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use tower::BoxError;

use crate::connection::{Connection, Delivery};
use crate::routes::{Call, HttpResponse, Reply, http_response};
use crate::store::{Author, Change, Store};

/// Time after which a paused watch checks whether it may continue.
const PAUSE: Duration = Duration::from_millis(10);

/// Request of a client.
#[derive(Clone, Debug)]
pub struct Request {
    pub method: Method,
    pub path: String,
    pub query: BTreeMap<String, String>,
    /// Null if the request has no JSON body.
    pub body: Value,
}

impl Request {
    pub fn is_watch(&self) -> bool {
        self.query.contains_key("watch")
    }
}

type Interceptor = Box<dyn Fn(&Request) -> Option<Result<Value, Status>> + Send>;

#[derive(Default)]
pub struct Front {
    pub is_down: AtomicBool,
    pub are_watches_paused: AtomicBool,
    /// Each notification ends the open watches.
    pub disconnects: watch::Sender<()>,
    pub interceptor: Mutex<Option<Interceptor>>,
    pub answered: Mutex<Vec<Request>>,
}

impl Front {
    /// Answers a request. An error stands for a failed connection.
    pub async fn serve(
        self: Arc<Self>,
        store: Arc<Store>,
        request: http::Request<kube::client::Body>,
    ) -> Result<HttpResponse, BoxError> {
        let mut disconnects = self.disconnects.subscribe();
        if self.is_down.load(SeqCst) {
            return Err("no server".into());
        }
        let call = Call::receive(store, self.clone(), request).await;
        let request = Request {
            method: call.head.method.clone(),
            path: call.head.uri.path().to_owned(),
            query: call.query(),
            body: serde_json::from_slice(&call.body).unwrap_or_default(),
        };
        let replaced = self.interceptor.lock().as_ref().and_then(|intercept| intercept(&request));
        let result = match replaced {
            Some(result) => result.map(|body| Reply::Json(body.to_string())),
            None => call.run().await,
        };
        if let Err(status @ Status { code: 400 | 422, .. }) = &result {
            // Most clients retry in silence, so that a test would fail without showing the reason.
            eprintln!("invalid request {} {}: {}", request.method, request.path, status.message);
        }
        self.answered.lock().push(request);
        let disconnected = async move { disconnects.changed().await };
        Ok(http_response(match result {
            Ok(Reply::Lines(lines)) => Ok(Reply::Lines(lines.take_until(disconnected).boxed())),
            other => other,
        })?)
    }
}

#[async_trait]
impl Connection for Front {
    fn author(&self) -> Author {
        Author::Model
    }

    async fn send(&self) -> Result<(), Status> {
        Ok(())
    }

    fn delivery(&self, _: &Change) -> Delivery {
        if self.are_watches_paused.load(SeqCst) { Delivery::Later(PAUSE) } else { Delivery::Now }
    }
}
