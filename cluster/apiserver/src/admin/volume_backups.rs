//! Passes the requests of nodes for the backups of volumes to the relay, which decides on their access to each repository.

use api::Status;
use futures::{StreamExt, TryStreamExt};
use http_body_util::BodyExt;

use crate::authz::AuthorizedRequest;
use crate::config::{ByteStream, Config};
use crate::reply::{ApiBody, BoxError, Reply};
use crate::request::Request;

pub(crate) async fn relay(cfg: &Config, permitted: &AuthorizedRequest) -> Result<Reply, Status> {
    let relay = cfg.volume_backups.as_ref().ok_or_else(Status::no_such_path)?;
    let Some(node) = permitted.user.node() else {
        return Err(Status::failure(403, "Forbidden", "only nodes can access the files of volume backups"));
    };
    let response = relay(node.to_owned(), to_http(&permitted.request)?).await?;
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
