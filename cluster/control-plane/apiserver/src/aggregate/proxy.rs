//! Proxies a request to a backend. Proxy errors are plain text with Kubernetes' wording.

use std::sync::Arc;
use std::time::Duration;

use api::Status;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::header::{CONTENT_TYPE, HOST, HeaderValue, LOCATION};
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;

use super::backend::{Backend, endpoint, send};
use super::headers;
use super::table::Aggregator;
use crate::connect::join;
use crate::reply::{self, ApiBody, BoxError, Reply};
use crate::request::Request;
use api::User;

/// User name of the server's own requests to backends, as in Kubernetes.
const AGGREGATOR_USER: &str = "system:kube-aggregator";

/// Discovery has a short timeout, because kubectl requests it from all group-versions.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
const REDIRECT_NOT_PERMITTED: &str = "the backend attempted to redirect this request, which is not permitted";

type Outgoing = http::Request<UnsyncBoxBody<Bytes, BoxError>>;

/// Reason why a request could not be proxied.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error("service unavailable")]
    Unavailable,
    #[error("error trying to reach service: {0}")]
    Unreached(String),
    #[error("{0}")]
    BadConfiguration(String),
    #[error("{0}")]
    BadRequest(String),
    #[error("invalid upgrade response: status code {0}")]
    NotUpgraded(u16),
    #[error("the backend switched protocols without an upgrade request")]
    UnexpectedUpgrade,
    #[error("{REDIRECT_NOT_PERMITTED}")]
    Redirected,
}

impl ProxyError {
    fn code(&self) -> StatusCode {
        match self {
            Self::BadConfiguration(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::Redirected | Self::UnexpectedUpgrade => StatusCode::BAD_GATEWAY,
            Self::Unavailable | Self::Unreached(_) | Self::NotUpgraded(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    fn reply(&self) -> Reply {
        let mut reply = reply::text(self.code(), format!("{self}\n"));
        reply.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
        reply
    }
}

/// Proxies a request and returns the backend's response, or a proxy error.
pub(crate) async fn proxy(
    aggregator: &Arc<Aggregator>,
    backend: &Arc<Backend>,
    request: &Request,
    user: &User,
) -> Reply {
    match exchange(aggregator, backend, request, user).await {
        Ok(reply) => reply,
        Err(error) => {
            tracing::debug!(api_service = backend.name, path = request.info.path, "proxy: {error}");
            error.reply()
        }
    }
}

async fn exchange(
    aggregator: &Arc<Aggregator>,
    backend: &Arc<Backend>,
    request: &Request,
    user: &User,
) -> Result<Reply, ProxyError> {
    if !backend.is_available() {
        return Err(ProxyError::Unavailable);
    }
    let upgrade = request.wants_upgrade();
    let outgoing = outgoing(request, user, upgrade)?;
    let sending = send_to_backend(aggregator, backend, outgoing);
    let response = match request.info.is_resource {
        true => sending.await?,
        false => tokio::time::timeout(DISCOVERY_TIMEOUT, sending)
            .await
            .map_err(|_| ProxyError::Unreached(DEADLINE_EXCEEDED.to_owned()))??,
    };
    match (response.status(), upgrade) {
        (StatusCode::SWITCHING_PROTOCOLS, true) => return join_upgraded(aggregator, request, response),
        (StatusCode::SWITCHING_PROTOCOLS, false) => return Err(ProxyError::UnexpectedUpgrade),
        (status, true) if status.as_u16() < 400 => return Err(ProxyError::NotUpgraded(status.as_u16())),
        (status, _) if status.is_redirection() && response.headers().contains_key(LOCATION) => {
            return Err(ProxyError::Redirected);
        }
        _ => {}
    }
    let (parts, body) = response.into_parts();
    let mut reply = Reply::new(ApiBody::stream(stream_body(aggregator, request, body)));
    *reply.status_mut() = parts.status;
    *reply.headers_mut() = headers::incoming(&parts.headers, false);
    Ok(reply)
}

/// Streams the body until the server stops. Watches are counted in the metrics while they are open.
fn stream_body(
    aggregator: &Arc<Aggregator>,
    request: &Request,
    body: Incoming,
) -> impl Stream<Item = Result<Bytes, BoxError>> + Send + use<> {
    let open = request.info.is_long_running().then(|| aggregator.request_metrics.long_running(&request.info));
    let pieces = body.into_data_stream().take_until(aggregator.stop.clone().cancelled_owned());
    pieces.map(move |piece| {
        let _open = &open;
        piece.map_err(BoxError::from)
    })
}

/// Builds the request for the backend; the endpoint is added later.
fn outgoing(request: &Request, user: &User, upgrade: bool) -> Result<Outgoing, ProxyError> {
    reject_dot_segments(&request.info.path)?;
    let mut headers = headers::outgoing(&request.headers, user, upgrade)
        .map_err(|error| ProxyError::Unreached(error.to_string()))?;
    request.add_forwarded_headers(&mut headers);
    let body = match upgrade {
        true => Empty::new().map_err(|never| match never {}).boxed_unsync(),
        false => request.body.take(),
    };
    let mut path = request.info.path.clone();
    if !request.query.raw().is_empty() {
        path.push('?');
        path.push_str(request.query.raw());
    }
    let mut outgoing = http::Request::new(body);
    *outgoing.method_mut() = request.method.clone();
    *outgoing.uri_mut() = path.parse().map_err(|e| ProxyError::BadRequest(format!("the path: {e}")))?;
    *outgoing.headers_mut() = headers;
    Ok(outgoing)
}

/// Rejects paths that a backend could normalize to another path, for which the request was not authorized.
fn reject_dot_segments(path: &str) -> Result<(), ProxyError> {
    let is_dots = |segment: &str| {
        let decoded = percent_encoding::percent_decode_str(segment).decode_utf8_lossy();
        decoded == "." || decoded.split('/').any(|part| part == "..") || decoded.contains('\\')
    };
    match path.split('/').any(is_dots) {
        true => Err(ProxyError::BadRequest("the path must not contain dot segments".to_owned())),
        false => Ok(()),
    }
}

/// Sends a request to a ready endpoint of the backend's Service.
async fn send_to_backend(
    aggregator: &Arc<Aggregator>,
    backend: &Backend,
    request: Outgoing,
) -> Result<Response<Incoming>, ProxyError> {
    let unresolved = |status: Status| {
        tracing::debug!(api_service = backend.name, "no endpoint: {status}");
        ProxyError::Unavailable
    };
    let view = aggregator.writer.store.local_view().await.map_err(unresolved)?;
    let endpoint = endpoint(&view, &backend.address.service).map_err(unresolved)?;
    drop(view);
    send_to_endpoint(backend, &endpoint, request).await
}

/// Sends a request to an endpoint.
async fn send_to_endpoint(
    backend: &Backend,
    endpoint: &str,
    mut request: Outgoing,
) -> Result<Response<Incoming>, ProxyError> {
    let client = backend.client().map_err(|error| ProxyError::BadConfiguration(error.to_owned()))?;
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let uri = format!("https://{endpoint}{path}");
    let invalid = |e: String| ProxyError::Unreached(e);
    *request.uri_mut() = uri.parse().map_err(|e: http::uri::InvalidUri| invalid(e.to_string()))?;
    let host = HeaderValue::from_str(endpoint).map_err(|e| invalid(e.to_string()))?;
    request.headers_mut().insert(HOST, host);
    send(client, request).await.map_err(ProxyError::Unreached)
}

/// Returns 101 and joins the two connections.
fn join_upgraded(
    aggregator: &Arc<Aggregator>,
    request: &Request,
    response: Response<Incoming>,
) -> Result<Reply, ProxyError> {
    let client = request.upgrade().ok_or_else(|| {
        ProxyError::BadRequest("this connection cannot be upgraded: HTTP/1.1 is needed".to_owned())
    })?;
    let mut reply = Reply::new(ApiBody::empty());
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *reply.headers_mut() = headers::incoming(response.headers(), true);
    let open = (aggregator.request_metrics.long_running(&request.info), request.permit.lock().take());
    join::spawn(client, hyper::upgrade::on(response), open, request, aggregator.stop.clone());
    Ok(reply)
}

/// Response to a request of the server itself.
pub(super) struct BackendResponse {
    pub code: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl BackendResponse {
    pub(super) fn header(&self, name: impl http::header::AsHeaderName) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Returns the media type with its parameters.
    pub(super) fn content_type(&self) -> &str {
        self.header(CONTENT_TYPE)
    }
}

/// Sends a GET request of the server itself to an endpoint. Limits: `max_bytes` bytes of body, `limit` for the whole
/// exchange.
pub(super) async fn get_from_endpoint(
    backend: &Backend,
    endpoint: &str,
    path: &str,
    request_headers: &[(&'static str, &str)],
    (max_bytes, limit): (usize, Duration),
) -> Result<BackendResponse, String> {
    let user = User::new(AGGREGATOR_USER, &[api::user::MASTERS]);
    let mut headers = HeaderMap::new();
    for (name, value) in request_headers {
        headers.insert(*name, HeaderValue::from_str(value).map_err(|e| e.to_string())?);
    }
    let work = async {
        let headers = headers::outgoing(&headers, &user, false).map_err(|e| e.to_string())?;
        let mut request = http::Request::new(Empty::new().map_err(|never| match never {}).boxed_unsync());
        *request.method_mut() = Method::GET;
        *request.uri_mut() = path.parse().map_err(|e| format!("{path}: {e}"))?;
        *request.headers_mut() = headers;
        let response = match send_to_endpoint(backend, endpoint, request).await {
            Err(ProxyError::Unreached(why)) => return Err(why),
            other => other.map_err(|e| e.to_string())?,
        };
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, max_bytes).collect().await.map_err(|e| e.to_string())?;
        Ok(BackendResponse { code: parts.status.as_u16(), headers: parts.headers, body: body.to_bytes() })
    };
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(DEADLINE_EXCEEDED.to_owned()))
}

/// Like [`get_from_endpoint`], with a ready endpoint; fails if the backend is unavailable.
pub(super) async fn get_from_backend(
    aggregator: &Arc<Aggregator>,
    backend: &Backend,
    path: &str,
    request_headers: &[(&'static str, &str)],
    limits: (usize, Duration),
) -> Result<BackendResponse, String> {
    if !backend.is_available() {
        return Err(ProxyError::Unavailable.to_string());
    }
    let view = aggregator.writer.store.local_view().await.map_err(|status| status.message)?;
    let endpoint = endpoint(&view, &backend.address.service).map_err(|status| status.message)?;
    drop(view);
    get_from_endpoint(backend, &endpoint, path, request_headers, limits).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_with_dot_segments_are_rejected() {
        let table = [
            ("/apis/example.com/v1/namespaces/a/things/b", true),
            ("/apis/example.com/v1/things/b/proxy/..well", true),
            ("/apis/example.com/v1/things/a.b", true),
            ("/apis/example.com/v1/../../../api/v1/secrets", false),
            ("/apis/example.com/v1/%2e%2E/x", false),
            ("/apis/example.com/v1/.", false),
            ("/apis/example.com/v1/x%2f..%2fy", false),
            ("/apis/example.com/v1/..%5cx", false),
        ];
        for (path, expected) in table {
            assert_eq!(reject_dot_segments(path).is_ok(), expected, "{path}");
        }
    }

    #[test]
    fn proxy_errors_match_kubernetes() {
        let table = [
            (ProxyError::Unavailable, 503, "service unavailable"),
            (ProxyError::Unreached("refused".into()), 503, "error trying to reach service: refused"),
            (ProxyError::NotUpgraded(200), 503, "invalid upgrade response: status code 200"),
            (ProxyError::Redirected, 502, REDIRECT_NOT_PERMITTED),
            (ProxyError::BadConfiguration("caBundle: x".into()), 500, "caBundle: x"),
        ];
        for (error, code, text) in table {
            let reply = error.reply();
            assert_eq!((reply.status().as_u16(), error.to_string().as_str()), (code, text));
            assert_eq!(reply.body().ready().unwrap(), format!("{text}\n").as_bytes());
        }
    }
}
