//! `/healthz` and `/metrics`. The port opens after those of the listeners.

use super::{socket, state::State};
use axum::{Router, response::IntoResponse, routing::any};
use http::{StatusCode, header};
use hyper::server::conn::http1;
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use prometheus::TextEncoder;
use std::{sync::Arc, time::Duration};
use tokio::{net::TcpListener, time::timeout};

/// Time limit of a connection, which carries one request.
const CONNECTION: Duration = Duration::from_secs(30);

pub async fn serve(listener: TcpListener, state: Arc<State>) {
    let router = Router::new()
        .route("/healthz", any("ok\n"))
        .route("/metrics", any(move || async move { metrics(&state) }))
        .fallback((StatusCode::NOT_FOUND, "not found: this port serves /healthz and /metrics\n"));
    loop {
        let (stream, _) = socket::accept(&listener).await;
        let service = TowerToHyperService::new(router.clone());
        let connection =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        tokio::spawn(timeout(CONNECTION, connection));
    }
}

fn metrics(state: &State) -> impl IntoResponse + use<> {
    let text = TextEncoder::new().encode_to_string(&state.metrics.registry.gather());
    let text = text.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()));
    ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text)
}
