//! `/healthz`, `/metrics`, and `/endpoints-in-use` for the API servers. The port opens after those of the listeners.

use crate::proxy::{socket, state::State};
use axum::{
    Router,
    response::IntoResponse,
    routing::{any, post},
};
use bytes::Bytes;
use http::{StatusCode, header};
use hyper::server::conn::http1;
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use prometheus::TextEncoder;
use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    time::{Instant, timeout, timeout_at},
};

/// Time limit of a connection, which carries one request.
const CONNECTION: Duration = Duration::from_secs(30);
const HEADER_BYTES: usize = 64 << 10;
/// Longest delay of a response while all endpoints of its request are in use.
const RELEASE_WAIT: Duration = Duration::from_millis(100);

pub async fn serve(listener: TcpListener, state: Arc<State>) {
    let shared = state.clone();
    let router = Router::new()
        .route("/endpoints-in-use", post(move |body| endpoints_in_use(shared, body)))
        .route("/healthz", any("ok\n"))
        .route("/metrics", any(move || async move { metrics(&state) }))
        .fallback((StatusCode::NOT_FOUND, "not found: this port serves /healthz and /metrics\n"));
    loop {
        let (stream, _) = socket::accept(&listener).await;
        let service = TowerToHyperService::new(router.clone());
        let connection = http1::Builder::new()
            .keep_alive(false)
            .max_header_size(HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        tokio::spawn(timeout(CONNECTION, connection));
    }
}

fn metrics(state: &State) -> impl IntoResponse + use<> {
    let text = TextEncoder::new().encode_to_string(&state.metrics.registry.gather());
    let text = text.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()));
    ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text)
}

/// Responds to a list of `["NAMESPACE/SERVICE", "IP"]` with a boolean for each. Deleted pods wait until theirs is false.
async fn endpoints_in_use(state: Arc<State>, body: Bytes) -> Result<String, (StatusCode, String)> {
    let backends: Vec<(String, IpAddr)> = serde_json::from_slice(&body).map_err(|error| {
        (StatusCode::BAD_REQUEST, format!("invalid list of Services and addresses: {error}\n"))
    })?;
    let deadline = Instant::now() + RELEASE_WAIT;
    loop {
        let changed = state.routing_changed.notified();
        let routing = state.routing.load_full();
        let mut by_service = HashMap::new();
        let in_use = Vec::from_iter(backends.iter().map(|(service, address)| {
            by_service.entry(service).or_insert_with(|| routing.addresses_of(service)).contains(address)
        }));
        if in_use.contains(&false) || timeout_at(deadline, changed).await.is_err() {
            return Ok(serde_json::json!(in_use).to_string());
        }
    }
}
