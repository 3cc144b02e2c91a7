//! Serves health checks over HTTP. Each port has its own listener.

use std::collections::HashMap;
use std::future::ready;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse;
use axum::routing::any;
use client::ObjectKey;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::checks::{Response, ServiceCheck, is_eligible, proxy_response};
use crate::addresses::family::Family;
use crate::proxy::Proxy;

/// Port of kube-proxy's `/proxyMode`.
const STATUS_PORT: u16 = 10249;
/// Delay before another attempt to listen on a port that is in use.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_HEADER_BYTES: usize = 64 << 10;
/// Time limit for one connection. Load balancers send one request on each.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of simultaneous connections to one port.
const MAX_CONNECTIONS: usize = 100;
const WEIGHT: HeaderName = HeaderName::from_static("x-load-balancing-endpoint-weight");

/// Health checks of this node.
pub struct HealthServer {
    proxy: Arc<Proxy>,
    /// That of IPv6 accepts connections of both families.
    any_address: IpAddr,
    services: Mutex<HashMap<ObjectKey, ServedCheck>>,
    shutdown: CancellationToken,
}

/// Listener of a Service's health check node port. Dropping it closes the port.
struct ServedCheck {
    check: watch::Sender<ServiceCheck>,
    _listener: DropGuard,
}

impl HealthServer {
    /// Serves the health of the proxy on `address`, and its status on the loopback interface, if an address is given.
    pub fn start(
        proxy: Arc<Proxy>,
        address: Option<SocketAddr>,
        has_ipv6: bool,
        node: impl Fn() -> Option<Arc<Node>> + Send + Sync + 'static,
        shutdown: &CancellationToken,
    ) -> HealthServer {
        if let Some(address) = address {
            let proxy = proxy.clone();
            let node = Arc::new(node);
            let respond =
                move |is_eligible| ready(proxy_response(&proxy.status(), is_eligible, Timestamp::now()));
            let live = respond.clone();
            let router = Router::new().fallback(Response::text(404, "404 page not found\n"));
            let health = router.clone().route("/livez", any(move || live(None)));
            let health = health.route("/healthz", any(move || respond(Some(is_eligible(node().as_deref())))));
            tokio::spawn(shutdown.clone().run_until_cancelled_owned(serve(address, health)));
            let status = router.route("/healthz", any(Response::text(200, "ok")));
            let status = status.route("/proxyMode", any(Response::text(200, "nftables")));
            let status = serve((Ipv4Addr::LOCALHOST, STATUS_PORT).into(), status);
            tokio::spawn(shutdown.clone().run_until_cancelled_owned(status));
        }
        let any_address = if has_ipv6 { Family::V6 } else { Family::V4 }.unspecified();
        HealthServer { proxy, any_address, services: Mutex::default(), shutdown: shutdown.clone() }
    }

    /// Opens, updates or closes the health check node port of a Service.
    pub fn set(&self, service: &ObjectKey, check: Option<ServiceCheck>) {
        let mut services = self.services.lock();
        let Some(check) = check else {
            services.remove(service);
            return;
        };
        match services.get(service) {
            Some(served) if served.check.borrow().port == check.port => {
                served.check.send_replace(check);
            }
            _ => {
                services.insert(service.clone(), self.listen(service.clone(), check));
            }
        }
    }

    fn listen(&self, service: ObjectKey, check: ServiceCheck) -> ServedCheck {
        let (sender, current) = watch::channel(check);
        let proxy = self.proxy.clone();
        let router = Router::new().fallback(move || {
            let check = *current.borrow();
            ready(check.respond(&service.namespace, &service.name, &proxy.status()))
        });
        let stop = self.shutdown.child_token();
        let listener = serve((self.any_address, check.port).into(), router);
        tokio::spawn(stop.clone().run_until_cancelled_owned(listener));
        ServedCheck { check: sender, _listener: stop.drop_guard() }
    }
}

/// Serves a port until the future is dropped.
async fn serve(address: SocketAddr, router: Router) {
    let mut has_warned = false;
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) if !has_warned => {
                tracing::warn!(%address, %error, "health checks of load balancers fail: cannot listen, retrying");
                has_warned = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        // The semaphore is never closed.
        let Ok(permit) = connections.clone().acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            // No file descriptor is free.
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        let service = TowerToHyperService::new(router.clone());
        let connection = http1::Builder::new()
            .keep_alive(false)
            .max_header_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        tokio::spawn(async move {
            // Fails if the client disconnects or is too slow.
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
            drop(permit);
        });
    }
}

impl IntoResponse for Response {
    fn into_response(self) -> axum::response::Response {
        let headers = [(CONTENT_TYPE, self.content_type), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
        let weight = self.weight.map(|weight| [(WEIGHT, HeaderValue::from(weight))]);
        (http::StatusCode::from_u16(self.status).unwrap_or_default(), headers, weight, self.body)
            .into_response()
    }
}
