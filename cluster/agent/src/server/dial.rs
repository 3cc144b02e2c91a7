//! `/dial/IP/PORT`: connection to a pod of this node, for API servers outside of the pod network (proxied requests, and
//! webhooks and aggregated API servers in pods).

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::header::{CONNECTION, HeaderName, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::Server;
use super::limits::SessionGuard;
use super::response::{Body, empty, text};
use crate::pod::spec;
use crate::pod::workers::PodView;

/// Upgrade protocol: raw bytes.
const PROTOCOL: &str = "tcp";
const CONNECT: Duration = Duration::from_secs(3);
/// Header with the `errno` of a failed connection, so that the other side can report the same error.
static ERRNO: HeaderName = HeaderName::from_static("trireme-errno");

pub async fn serve(
    server: &Server,
    request: Request<Body>,
    (ip, port): (IpAddr, u16),
    guard: SessionGuard,
) -> Response<Body> {
    if request.headers().get(UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
        return text(StatusCode::BAD_REQUEST, "Upgrade: tcp is required");
    }
    if !is_pod(server, ip) {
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

/// Only pods can be reached this way, nothing else on the node's networks.
fn is_pod(server: &Server, ip: IpAddr) -> bool {
    let has_address = |view: &PodView| {
        spec::spec(&view.state.pod).host_network != Some(true) && view.state.ips.contains(&ip)
    };
    server.workers.views().iter().any(has_address)
}

fn connection_failed(error: &io::Error) -> Response<Body> {
    let mut response = text(StatusCode::BAD_GATEWAY, &error.to_string());
    if let Some(number) = error.raw_os_error() {
        response.headers_mut().insert(&ERRNO, number.into());
    }
    response
}
