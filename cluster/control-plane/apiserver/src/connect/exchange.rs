//! One HTTP/1.1 exchange with an agent or a pod. The response is streamed; after `101 Switching Protocols` both
//! connections are joined, regardless of the protocol.

use std::sync::Arc;
use std::time::Duration;

use api::Status;
use futures::StreamExt;
use http::header::{
    AUTHORIZATION, CONNECTION, HOST, HeaderName, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER,
    TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper_util::rt::TokioIo;
use tokio_util::sync::CancellationToken;

use super::join;
use crate::metrics::Metrics;
use crate::nodes::{Agents, Endpoint};
use crate::reply::{ApiBody, BoxError, Reply};
use crate::verbs::Call;

/// Time limit of an agent for the headers of a log or session. Their data, and proxied requests, have no time limit.
const RESPONSE_HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens, counts and ends the exchanges of a server.
pub(crate) struct Exchanges {
    pub agents: Arc<Agents>,
    pub metrics: Arc<Metrics>,
    /// Ends all exchanges.
    pub stop: CancellationToken,
}

/// Parts of the client's request that are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forwarded {
    /// A GET without the client's headers.
    Nothing,
    /// Method and headers, so that the connection can be upgraded.
    Upgrade,
    /// Method, headers and body, and the client's address in `X-Forwarded-For`.
    Everything,
}

impl Forwarded {
    /// Waits for the headers of a response; `None` after their time limit.
    async fn wait_for_headers<F: Future>(self, response: F) -> Option<F::Output> {
        match self {
            Self::Everything => Some(response.await),
            _ => tokio::time::timeout(RESPONSE_HEADER_TIMEOUT, response).await.ok(),
        }
    }

    /// Returns the status of a failed exchange. For a proxy this is Kubernetes' status.
    fn error(self, status: Status) -> Status {
        match self {
            Self::Everything if status.code >= 500 => {
                Status::service_unavailable(format!("error trying to reach service: {}", status.message))
            }
            _ => status,
        }
    }
}

/// Forwards the request to `target` under another path and returns the response.
pub(super) async fn forward(
    call: &Call,
    exchanges: &Exchanges,
    target: &Endpoint,
    path: &str,
    forwarded: Forwarded,
) -> Result<Reply, Status> {
    exchange(call, exchanges, target, path, forwarded).await.map_err(|status| forwarded.error(status))
}

async fn exchange(
    call: &Call,
    exchanges: &Exchanges,
    target: &Endpoint,
    path: &str,
    forwarded: Forwarded,
) -> Result<Reply, Status> {
    let agents = &exchanges.agents;
    let stream = match target.agent_node {
        Some(_) => agents.connect_agent(target).await?,
        None => agents.connect_pod(target).await?,
    };
    let failed = |e: hyper::Error| Status::failure(502, "", format!("{} failed: {e}", target.what));
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let stop = exchanges.stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            ended = connection.with_upgrades() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "connection to an agent or a pod");
                }
            }
            // Upgraded sessions end with their clients' connections.
            () = stop.cancelled() => {}
        }
    });
    let request = outgoing(call, target, path, forwarded)?;
    let response = forwarded
        .wait_for_headers(sender.send_request(request))
        .await
        .ok_or_else(|| Status::failure(504, "Timeout", format!("{} did not respond in time", target.what)))?;
    let response = response.map_err(failed)?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return join_upgraded(call, exchanges, response);
    }
    let (parts, body) = response.into_parts();
    let pieces = body.into_data_stream().map(|piece| piece.map_err(BoxError::from));
    let mut reply = Reply::new(ApiBody::stream(pieces));
    *reply.status_mut() = parts.status;
    copy_headers(&parts.headers, reply.headers_mut(), &[]);
    Ok(reply)
}

type Outgoing = http::Request<UnsyncBoxBody<bytes::Bytes, BoxError>>;

fn outgoing(call: &Call, target: &Endpoint, path: &str, forwarded: Forwarded) -> Result<Outgoing, Status> {
    let method =
        if forwarded == Forwarded::Nothing { http::Method::GET } else { call.request.method.clone() };
    let mut request = http::Request::new(call.request.body.take());
    *request.method_mut() = method;
    *request.uri_mut() =
        path.parse().map_err(|e| Status::bad_request(format!("cannot forward the path: {e}")))?;
    let headers = request.headers_mut();
    if forwarded != Forwarded::Nothing {
        let upgrade = call.request.wants_upgrade();
        let kept: &[HeaderName] = if upgrade { &[CONNECTION, UPGRADE] } else { &[] };
        copy_headers(&call.request.headers, headers, kept);
    }
    headers.remove(AUTHORIZATION);
    let host = https::authority(&target.host, target.port);
    headers
        .insert(HOST, host.parse().map_err(|_| Status::internal("the node's address is not a valid host"))?);
    if forwarded == Forwarded::Everything {
        call.request.add_forwarded_headers(headers);
    }
    Ok(request)
}

/// Copies all headers except hop-by-hop headers and those with the client's credentials or identity.
fn copy_headers(from: &HeaderMap, to: &mut HeaderMap, kept: &[HeaderName]) {
    const HOP_BY_HOP: [HeaderName; 9] = [
        CONNECTION,
        UPGRADE,
        HOST,
        PROXY_AUTHENTICATE,
        PROXY_AUTHORIZATION,
        TE,
        TRAILER,
        TRANSFER_ENCODING,
        AUTHORIZATION,
    ];
    for (name, value) in from {
        let dropped = name.as_str().starts_with("impersonate-")
            || name == api::well_known::EPOCH_HEADER
            || name == "keep-alive";
        if !dropped && (kept.contains(name) || !HOP_BY_HOP.contains(name)) {
            to.append(name, value.clone());
        }
    }
}

/// Returns 101 and joins the two connections.
fn join_upgraded(
    call: &Call,
    exchanges: &Exchanges,
    response: http::Response<hyper::body::Incoming>,
) -> Result<Reply, Status> {
    let client_upgrade = call
        .request
        .upgrade()
        .ok_or_else(|| Status::bad_request("this connection cannot be upgraded: HTTP/1.1 is needed"))?;
    let mut reply = Reply::new(ApiBody::empty());
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    copy_headers(response.headers(), reply.headers_mut(), &[CONNECTION, UPGRADE]);
    let open = (exchanges.metrics.long_running(&call.request.info), call.request.permit.lock().take());
    join::spawn(client_upgrade, hyper::upgrade::on(response), open, &call.request, exchanges.stop.clone());
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_proxied_requests_wait_for_late_headers() {
        for (forwarded, waits) in
            [(Forwarded::Everything, true), (Forwarded::Upgrade, false), (Forwarded::Nothing, false)]
        {
            let late = tokio::time::sleep(RESPONSE_HEADER_TIMEOUT * 10);
            assert_eq!(forwarded.wait_for_headers(late).await.is_some(), waits, "{forwarded:?}");
        }
    }
}
