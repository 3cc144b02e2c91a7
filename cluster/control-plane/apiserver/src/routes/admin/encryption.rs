//! Administration of encryption at rest, storage migration, and requests for keys between servers.

use api::Status;
use api::json::json;
use api::user::MASTERS;
use http::StatusCode;
use registry::keys::KeyManager;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::authz::AuthorizedRequest;
use crate::reply::{self, Reply};
use crate::request::Negotiated;
use crate::verbs::epoch_precondition;

#[derive(Deserialize)]
struct KeyRequest {
    ids: Vec<String>,
}

/// GET: returns the keys, the number of objects that each encrypts, and the servers that cannot use them.
pub(crate) async fn status(manager: &KeyManager, permitted: &AuthorizedRequest) -> Result<Reply, Status> {
    let body = manager.status().await?;
    Ok(reply::value(StatusCode::OK, Negotiated::JSON, &body, permitted.request.pretty()))
}

/// POST: creates a new cluster key. It becomes active when every server has it.
pub(crate) async fn rotate(manager: &KeyManager, permitted: &AuthorizedRequest) -> Result<Reply, Status> {
    tracing::info!(user = permitted.user.name, "rotating the encryption key");
    manager.rotate().await?;
    status(manager, permitted).await
}

/// POST: drops keys that no object uses.
pub(crate) async fn prune(manager: &KeyManager, permitted: &AuthorizedRequest) -> Result<Reply, Status> {
    tracing::info!(user = permitted.user.name, "dropping unused encryption keys");
    manager.prune().await?;
    status(manager, permitted).await
}

/// POST: runs one pass of the storage migration for the controller, with its epoch.
pub(crate) async fn migrate(
    manager: &KeyManager,
    stop: &CancellationToken,
    permitted: &AuthorizedRequest,
) -> Result<Reply, Status> {
    let epoch = epoch_precondition(&permitted.request)?;
    let pending = tokio::select! {
        pending = manager.migrate(epoch.as_ref(), permitted.request.query.get("wait") != "false") => pending?,
        () = stop.cancelled() => return Err(Status::service_unavailable("this server is shutting down")),
    };
    let body = json!({"pending": pending});
    Ok(reply::value(StatusCode::OK, Negotiated::JSON, &body, permitted.request.pretty()))
}

/// POST: returns key-encryption keys to another server of the cluster.
pub(crate) async fn keys(manager: &KeyManager, permitted: &AuthorizedRequest) -> Result<Reply, Status> {
    if !permitted.user.is_in(MASTERS) {
        let why = format!("encryption keys are only for servers: the group {MASTERS:?} is required");
        return Err(Status::forbidden("", "", "", why));
    }
    let body = permitted.request.body.read().await?;
    let wanted: KeyRequest = serde_json::from_slice(&body)
        .map_err(|e| Status::bad_request(format!("invalid list of key IDs: {e}")))?;
    let keys = manager.shared_keys(&wanted.ids);
    tracing::info!(user = permitted.user.name, keys = keys.len(), "sending encryption keys to a server");
    let text = serde_json::to_string(&keys).map_err(|e| Status::internal(e.to_string()))?;
    Ok(reply::bytes(StatusCode::OK, "application/json", text))
}
