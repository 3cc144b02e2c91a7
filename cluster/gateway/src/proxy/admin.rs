//! `/healthz` and `/metrics`. The port opens after those of the listeners.

use super::{socket, state::State};
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use prometheus::TextEncoder;
use std::{sync::Arc, time::Duration};
use tokio::{net::TcpListener, time::timeout};

/// Time limit of a connection, which carries one request.
const CONNECTION: Duration = Duration::from_secs(30);

pub async fn serve(listener: TcpListener, state: Arc<State>) {
    loop {
        let (stream, _) = socket::accept(&listener).await;
        let state = state.clone();
        let service = service_fn(move |request| std::future::ready(respond(&state, &request)));
        let connection =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        tokio::spawn(timeout(CONNECTION, connection));
    }
}

fn respond(state: &State, request: &Request<Incoming>) -> http::Result<Response<Full<Bytes>>> {
    let (status, text) = match request.uri().path() {
        "/healthz" => (StatusCode::OK, "ok\n".to_owned()),
        "/metrics" => match TextEncoder::new().encode_to_string(&state.metrics.registry.gather()) {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        },
        _ => (StatusCode::NOT_FOUND, "not found: this port serves /healthz and /metrics\n".to_owned()),
    };
    Response::builder().status(status).header(header::CONTENT_TYPE, prometheus::TEXT_FORMAT).body(text.into())
}
