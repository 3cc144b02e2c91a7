//! Server side of joining a server. (Nodes join with certificate signing requests.)

use registry::pipeline::{Writer, server_write};
use registry::write::Stored;

use api::writes::delete::DeleteOptions;
use api::{Status, User};
use http::StatusCode;

use crate::authz::AuthorizedRequest;
use crate::reply::{self, Reply};
use pki::{JoinRole, JoinToken, Pki, SINGLE_USE};

fn require_server_token(user: &User) -> Result<(), Status> {
    if user.is_in(JoinRole::Server.group()) {
        return Ok(());
    }
    let why = format!(
        "{:?} cannot join as a server: create a token with `trireme admin token create --role server`",
        user.name
    );
    Err(Status::forbidden("", "", "", why))
}

/// Consumes a single-use token: if two servers present the same one, only one gets the keys.
async fn consume_token(writer: &Writer, user: &User) -> Result<(), Status> {
    let Some(id) = user.name.strip_prefix("system:bootstrap:") else { return Ok(()) };
    let name = JoinToken::secret_name(id);
    let serving = writer.served.get();
    let kind = serving.resource_set.get("", "v1", "secrets").ok_or_else(Status::no_such_path)?;
    let server_user = User::server();
    let write = server_write(kind, "kube-system", &server_user);
    let view = writer.store.fresh_view().await?;
    let Some(token) = Stored::read(&view, &write.key(&name))? else { return Err(token_already_used()) };
    if token.value["metadata"]["annotations"][SINGLE_USE] != "true" {
        return Ok(());
    }
    match writer.delete(&write, &name, &DeleteOptions::default()).await {
        Ok(_) => Ok(()),
        Err(status) if status.code == 404 => Err(token_already_used()),
        Err(status) => Err(status),
    }
}

fn token_already_used() -> Status {
    let mut status = Status::unauthorized();
    status.message = "the join token has already been used: create a new token for each server".to_owned();
    status
}

/// Returns the cluster's keys to a joining server.
pub(crate) async fn join_server(
    writer: &Writer,
    pki: &Pki,
    permitted: &AuthorizedRequest,
) -> Result<Reply, Status> {
    require_server_token(&permitted.user)?;
    consume_token(writer, &permitted.user).await?;
    let files = serde_json::to_string(&pki.files()).map_err(|e| Status::internal(e.to_string()))?;
    tracing::info!(user = permitted.user.name, "sending the cluster keys to a joining server");
    Ok(reply::bytes(StatusCode::OK, "application/json", files))
}
