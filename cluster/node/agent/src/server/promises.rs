//! Routes of this node as a witness: `/promise` for the agents of other nodes, and `/silences/NODE` for the servers.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Path, State};
use axum::response::Response;
use axum::routing::{post, put};
use http::StatusCode;

use super::auth;
use super::response::{empty, json, text};
use super::tls::ClientCertificate;
use crate::fencer::WitnessService;

type Witness = State<Arc<WitnessService>>;

pub fn router<S>(witness: Arc<WitnessService>) -> Router<S> {
    Router::new()
        .route("/promise", post(promise))
        // Controllers may not GET from nodes.
        .route(
            "/silences/{node}",
            put(async |witness: Witness, node: Path<String>| json(&witness.statement(&node))),
        )
        .with_state(witness)
}

/// The certificate names the node, so that no client can hold up the failover of another one.
async fn promise(witness: Witness, Extension(certificate): Extension<ClientCertificate>) -> Response {
    let caller = certificate.der().map(|der| auth::of_certificate(der));
    let Some(node) = caller.as_ref().and_then(auth::Caller::node_name) else {
        return text(StatusCode::FORBIDDEN, "a promise requires the certificate of a node");
    };
    witness.promise(node);
    empty(StatusCode::NO_CONTENT)
}
