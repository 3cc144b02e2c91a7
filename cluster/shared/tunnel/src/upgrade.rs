//! `Upgrade: tcp`: an HTTP/1.1 request after which its connection carries raw bytes.

use std::io;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, HeaderValue, UPGRADE};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;

const PROTOCOL: &str = "tcp";
/// Header with the `errno` of a failed connection, so that the client reports the same error.
const ERRNO: &str = "trireme-errno";
/// Maximum size in bytes of an error message.
const MAX_ERROR_BYTES: usize = 4096;
/// Message for a request that does not ask for the upgrade.
pub const REQUIRED: &str = "Upgrade: tcp is required";

/// The byte stream of an upgraded request.
pub type Connection = TokioIo<Upgraded>;

/// Sends one request over a new connection to `host`. Its response may be upgraded.
pub async fn send(
    stream: impl https::Stream + 'static,
    host: &str,
    request: http::request::Builder,
) -> io::Result<Response<Incoming>> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(io::Error::other)?;
    // It ends with the response, which also gets its errors.
    tokio::spawn(connection.with_upgrades());
    let request = request.header(HOST, host).body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    sender.send_request(request).await.map_err(io::Error::other)
}

/// Asks `host` for the stream at `path`.
pub async fn open(stream: impl https::Stream + 'static, host: &str, path: &str) -> io::Result<Connection> {
    let request = Request::get(path).header(CONNECTION, "Upgrade").header(UPGRADE, PROTOCOL);
    let response = send(stream, host, request).await?;
    let status = response.status();
    if status == StatusCode::SWITCHING_PROTOCOLS {
        return completed(hyper::upgrade::on(response)).await;
    }
    if let Some(errno) = response.headers().get(ERRNO).and_then(|value| value.to_str().ok()?.parse().ok()) {
        return Err(io::Error::from_raw_os_error(errno));
    }
    let body = Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await;
    let body = body.map_err(io::Error::other)?.to_bytes();
    Err(io::Error::other(format!("{host} returned {status}: {}", String::from_utf8_lossy(&body).trim_end())))
}

pub fn is_requested(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|protocol| protocol == PROTOCOL)
}

/// Returns the response that accepts the upgrade.
pub fn accepted<B>(empty: B) -> Response<B> {
    let mut response = Response::new(empty);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    response
}

/// Returns the response that passes on the error of a connection.
pub fn failed<B: From<String>>(error: &io::Error) -> Response<B> {
    let mut response = Response::new(error.to_string().into());
    *response.status_mut() = StatusCode::BAD_GATEWAY;
    response
        .headers_mut()
        .extend(error.raw_os_error().map(|errno| (http::HeaderName::from_static(ERRNO), errno.into())));
    response
}

/// Waits until the response that accepts an upgrade has passed.
pub async fn completed(upgrade: OnUpgrade) -> io::Result<Connection> {
    upgrade.await.map(TokioIo::new).map_err(io::Error::other)
}
