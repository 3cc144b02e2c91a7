//! The API as a service within the process, without a socket.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::reply::{ApiBody, BoxError};
use crate::request::RequestBody;

type Answer = BoxFuture<'static, Result<http::Response<ApiBody>, BoxError>>;

/// The API as a tower service with a fixed identity. `kube::Client::new` accepts it.
#[derive(Clone)]
pub struct ApiService(pub(crate) Arc<dyn Fn(http::request::Parts, RequestBody) -> Answer + Send + Sync>);

impl<B> tower::Service<http::Request<B>> for ApiService
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = http::Response<ApiBody>;
    type Error = BoxError;
    type Future = Answer;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Answer {
        let (parts, body) = request.into_parts();
        (self.0)(parts, RequestBody::new(body))
    }
}
