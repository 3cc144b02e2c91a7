//! Passes requests to the routes of extensions.

use api::Status;
use futures::{StreamExt, TryStreamExt};
use http_body_util::BodyExt;

use crate::authz::AuthorizedRequest;
use crate::extension::{ByteStream, Route};
use crate::reply::{ApiBody, BoxError, Reply};
use crate::request::Request;

pub(super) async fn serve(route: &Route, permitted: &AuthorizedRequest) -> Result<Reply, Status> {
    let response = (route.handler)(api::User::clone(&permitted.user), to_http(&permitted.request)?).await?;
    Ok(response.map(|body| ApiBody::stream(body.map_err(BoxError::from))))
}

fn to_http(request: &Request) -> Result<http::Request<ByteStream>, Status> {
    let body = request.body.take().into_data_stream();
    let mut passed = http::Request::new(TryStreamExt::map_err(body, std::io::Error::other).boxed());
    let uri = format!("{}?{}", request.info.path, request.query.raw());
    *passed.uri_mut() = uri.parse().map_err(|_| Status::no_such_path())?;
    *passed.method_mut() = request.method.clone();
    passed.headers_mut().clone_from(&request.headers);
    Ok(passed)
}
