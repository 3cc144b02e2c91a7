//! The routes below [`tunnel::PATH`]. Only nodes with a client certificate may use them.

use std::net::SocketAddr;
use std::sync::Arc;

use api::Status;
use http::StatusCode;
use hyper::upgrade::OnUpgrade;
use tokio_util::sync::CancellationToken;
use tunnel::upgrade;

use crate::authz::AuthorizedRequest;
use crate::nodes::Agents;
use crate::reply::{self, ApiBody, Reply};
use crate::request::Request;

/// Turns the connection into the tunnel of the node that its certificate names.
pub(super) fn accept(
    agents: &Arc<Agents>,
    permitted: &AuthorizedRequest,
    stop: &CancellationToken,
) -> Result<Reply, Status> {
    let request = &permitted.request;
    let (node, source) = caller(request)?;
    let address = request.query.get("address");
    let address: SocketAddr = address
        .parse()
        .map_err(|_| Status::bad_request(format!("invalid address {address:?}: must be IP:PORT")))?;
    let upgrade = take_upgrade(request).ok_or_else(|| Status::bad_request(upgrade::REQUIRED))?;
    let (agents, node) = (agents.clone(), node.to_owned());
    Ok(serve(request, stop, async move {
        agents.keep_tunnel(&node, (address, source.ip()), upgrade::completed(upgrade).await?).await
    }))
}

/// Connects a node to the agent of another one, through the tunnel of that. Without an upgrade, only tries it.
pub(super) async fn lead_to(
    agents: &Agents,
    permitted: &AuthorizedRequest,
    stop: &CancellationToken,
) -> Result<Reply, Status> {
    let request = &permitted.request;
    caller(request)?;
    let node = request.info.path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let (agent, permit) = agents.tunnels.connect_for_node(node).await?;
    let Some(upgrade) = take_upgrade(request) else { return Ok(reply::text(StatusCode::OK, "ok")) };
    Ok(serve(request, stop, async move {
        let _permit = permit;
        tunnel::join(upgrade::completed(upgrade).await?, agent).await;
        Ok(())
    }))
}

/// Returns the node in the connection's certificate, and the address of the connection. Tokens and impersonation do not count.
fn caller(request: &Request) -> Result<(&str, SocketAddr), Status> {
    let node = request.peer.user.as_ref().and_then(|user| user.node());
    node.zip(request.peer.address).ok_or_else(|| {
        Status::failure(403, "Forbidden", "a tunnel requires the client certificate of a node")
    })
}

fn take_upgrade(request: &Request) -> Option<OnUpgrade> {
    upgrade::is_requested(&request.headers).then(|| request.upgrade())?
}

/// Accepts the upgrade. `work` ends with the server, and with the validity of the node's certificate.
fn serve(
    request: &Request,
    stop: &CancellationToken,
    work: impl Future<Output = std::io::Result<()>> + Send + 'static,
) -> Reply {
    let (peer, stop) = (request.peer.clone(), stop.clone());
    tokio::spawn(async move {
        tokio::select! {
            ended = work => tracing::debug!(?ended, "tunnel ended"),
            () = stop.cancelled() => {}
            () = peer.distrusted() => {}
        }
    });
    upgrade::accepted(ApiBody::empty())
}
