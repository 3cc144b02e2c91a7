//! `/dial/IP/PORT`: connection to a pod of this node, for API servers outside of the pod network (proxied requests, and
//! webhooks and aggregated API servers in pods).

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::header::{CONNECTION, HeaderName, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::limits::{Limits, SessionGuard};
use super::response::{Body, empty, text};
use super::tls::ClientCertificate;

/// Upgrade protocol: raw bytes.
const PROTOCOL: &str = "tcp";
const CONNECT: Duration = Duration::from_secs(3);
/// Header with the `errno` of a failed connection, so that the other side can report the same error.
static ERRNO: HeaderName = HeaderName::from_static("trireme-errno");

/// `is_pod`: the address is that of a pod of this node. Nothing else on the node's networks can be reached this way.
pub async fn serve(
    limits: &Limits,
    certificate: ClientCertificate,
    request: Request<Body>,
    (ip, port): (IpAddr, u16),
    is_pod: bool,
) -> Response<Body> {
    let guard = match limits.pod_connection() {
        Ok(slot) => SessionGuard { slot, certificate },
        Err(limit) => return limit.response(),
    };
    if request.headers().get(UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
        return text(StatusCode::BAD_REQUEST, "Upgrade: tcp is required");
    }
    if !is_pod {
        return text(StatusCode::NOT_FOUND, &format!("no pod of this node has the address {ip}"));
    }
    let connecting = tokio::time::timeout(CONNECT, TcpStream::connect((ip, port)));
    let connected = connecting.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let mut pod = match connected.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp)) {
        Ok(tcp) => tcp,
        Err(error) => return connection_failed(&error),
    };
    tokio::spawn(guard.run(async move {
        let copied = async {
            let mut client = TokioIo::new(hyper::upgrade::on(request).await.map_err(io::Error::other)?);
            tokio::io::copy_bidirectional(&mut client, &mut pod).await
        };
        if let Err(error) = copied.await {
            tracing::debug!(%ip, port, %error, "connection to a pod failed");
        }
    }));
    let mut response = empty(StatusCode::SWITCHING_PROTOCOLS);
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    response
}

fn connection_failed(error: &io::Error) -> Response<Body> {
    let mut response = text(StatusCode::BAD_GATEWAY, &error.to_string());
    if let Some(number) = error.raw_os_error() {
        response.headers_mut().insert(&ERRNO, number.into());
    }
    response
}
