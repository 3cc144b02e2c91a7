//! `/dial/IP/PORT`: connection to a pod of this node, for API servers outside of the pod network (proxied requests, and
//! webhooks and aggregated API servers in pods). Servers that have only the node's tunnel also reach its own ports this way.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use tokio::net::TcpStream;
use tunnel::upgrade::{self, Connection};

use super::limits::{Limits, SessionGuard};
use super::response::{Body, text};
use super::tls::ClientCertificate;

const CONNECT: Duration = Duration::from_secs(3);

/// `is_own`: the address is that of this node or of one of its pods. Nothing else on the node's networks can be reached this way.
pub async fn serve(
    limits: &Limits,
    certificate: ClientCertificate,
    request: Request<Body>,
    (ip, port): (IpAddr, u16),
    is_own: bool,
) -> Response<Body> {
    let guard = match limits.pod_connection() {
        Ok(slot) => SessionGuard { slot, certificate },
        Err(limit) => return limit.response(),
    };
    if !is_own {
        return text(StatusCode::NOT_FOUND, &format!("no pod of this node has the address {ip}"));
    }
    let connect = async {
        let tcp = tokio::time::timeout(CONNECT, TcpStream::connect((ip, port))).await??;
        tcp.set_nodelay(true).map(|()| tcp)
    };
    pass_on(request, guard, connect, tunnel::join).await
}

/// Upgrades the request once `connect` has succeeded, and leaves both connections to `copy`.
pub(super) async fn pass_on<F: Future<Output = ()> + Send + 'static>(
    request: Request<Body>,
    guard: SessionGuard,
    connect: impl Future<Output = io::Result<TcpStream>>,
    copy: fn(Connection, TcpStream) -> F,
) -> Response<Body> {
    if !upgrade::is_requested(request.headers()) {
        return text(StatusCode::BAD_REQUEST, upgrade::REQUIRED);
    }
    let upstream = match connect.await {
        Ok(upstream) => upstream,
        Err(error) => return upgrade::failed(&error),
    };
    tokio::spawn(guard.run(async move {
        match upgrade::completed(hyper::upgrade::on(request)).await {
            Ok(client) => copy(client, upstream).await,
            Err(error) => tracing::debug!(%error, "upgrade failed"),
        }
    }));
    upgrade::accepted(Body::empty())
}
