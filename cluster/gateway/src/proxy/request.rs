//! The steps of one HTTP request.

use super::{
    body::RequestBody,
    exchange::{Outgoing, Target, remove_hop_by_hop, requested_upgrade, set_upgrade},
    filters::{ACME_CHALLENGES, Filters},
    forward::Forward,
    matching,
    pool::Endpoint,
    record::{Client, Record},
    response::{self, Response, local},
    routing::choose_backend,
    session,
};
use crate::config::{Backend, Config, Rule};
use http::{HeaderValue, Method, Request, StatusCode, Version, header};
use http_body::Body;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use std::sync::{Arc, atomic::Ordering};

/// Most header fields of a request. Header maps panic at 32,768.
const HEADERS: usize = 1024;

/// A request to switch protocols, and the client's connection afterwards.
type Upgrade = Option<(HeaderValue, OnUpgrade)>;

pub async fn handle(client: Arc<Client>, request: Request<Incoming>) -> Response {
    let mut record = Record::new(client.clone(), request.method().clone(), request.uri().clone());
    let is_http1 = request.version() != Version::HTTP_2;
    let mut response = route(&client, request, &mut record).await.unwrap_or_else(local);
    // The protocol of the backend must not change that of the client.
    *response.version_mut() = Version::HTTP_11;
    let status = response.status();
    let is_last =
        client.state.is_draining.load(Ordering::Relaxed) || status == StatusCode::MISDIRECTED_REQUEST;
    if is_last && is_http1 && status != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    record.status = Some(status);
    response.body_mut().record = Some(record);
    response
}

async fn route(
    client: &Client,
    request: Request<Incoming>,
    record: &mut Record,
) -> Result<Response, StatusCode> {
    let (mut parts, body) = request.into_parts();
    if parts.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    if parts.headers.len() > HEADERS {
        return Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    }
    let target = Target::new(&parts).ok_or(StatusCode::BAD_REQUEST)?;
    record.authority = Some(target.authority.clone());
    let routing = client.state.routing.load_full();
    if let Some(answer) = acme_answer(&routing.config, &target) {
        return Ok(response::with_text(StatusCode::OK, answer));
    }
    let entry = matching::find(&routing, client, &target, &parts)?;
    let rule = &routing.config.rules[entry.rule];
    record.route = Some(routing.routes[entry.rule].clone());
    if rule.max_body_bytes.is_some_and(|limit| body.size_hint().lower() > limit) {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let upgrade = requested_upgrade(&parts).and_then(|protocol| Some((protocol, parts.extensions.remove()?)));
    let origin = parts.headers.get(header::ORIGIN).cloned();
    let body = RequestBody::new(body, rule.max_body_bytes);
    let mut request = Outgoing::new(parts, body, &target, client).ok_or(StatusCode::BAD_REQUEST)?;
    let mut filters = Filters {
        routing: &routing,
        client,
        target: &target,
        entry,
        origin,
        cookies: Vec::new(),
        error: None,
    };
    let mut response = match filters.on_request(&rule.filters, &mut request).await {
        Some(response) => response,
        None => {
            let session = session::resume(&routing, rule, &request.headers);
            let backend = session.map(|(backend, _)| backend).or_else(|| choose_backend(rule));
            let choice = Choice { rule, backend, pinned: session.map(|(_, endpoint)| endpoint) };
            let mut response = choice.serve(&mut filters, &mut request, upgrade, record).await;
            filters.on_response(backend.map_or(&[], |backend| &backend.filters), response.headers_mut());
            response
        }
    };
    filters.on_response(&rule.filters, response.headers_mut());
    record.error = filters.error;
    Ok(response)
}

/// Returns the answer to an HTTP-01 challenge (RFC 8555, section 8.3).
fn acme_answer(config: &Config, target: &Target) -> Option<String> {
    let token = target.path.strip_prefix(ACME_CHALLENGES)?;
    let is_valid = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    config.acme.get(&target.host).filter(|_| is_valid).map(|thumbprint| format!("{token}.{thumbprint}"))
}

/// The backend of a request, and the endpoint of its session.
struct Choice<'a> {
    rule: &'a Rule,
    backend: Option<&'a Backend>,
    pinned: Option<&'a Arc<Endpoint>>,
}

impl<'a> Choice<'a> {
    async fn serve(
        &self,
        filters: &mut Filters<'a>,
        request: &mut Outgoing,
        upgrade: Upgrade,
        record: &mut Record,
    ) -> Response {
        let Self { rule, backend, pinned } = *self;
        if let Some(response) =
            filters.on_request(backend.map_or(&[], |backend| &backend.filters), request).await
        {
            return response;
        }
        let Some(upstream) = backend.and_then(|backend| backend.upstream) else {
            filters.error = Some("the rule has no valid backend".into());
            let is_unavailable = rule.invalid_is_unavailable;
            return local(if is_unavailable {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::INTERNAL_SERVER_ERROR
            });
        };
        if let Some((protocol, _)) = &upgrade {
            set_upgrade(&mut request.headers, protocol.clone());
        }
        let (client, pool) = (filters.client, &filters.routing.pools[upstream]);
        let (metrics, timeouts, retry) = (&client.state.metrics, rule.timeouts, rule.retry.as_ref());
        let mut forward = Forward { pool, metrics, timeouts, retry, endpoint: pinned };
        let result = forward.send(request).await;
        record.endpoint = forward.endpoint.cloned();
        let mut response = match result {
            Ok(response) => response,
            Err(failure) => {
                filters.error = Some(failure.to_string());
                return local(failure.status());
            }
        };
        remove_hop_by_hop(response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let Some((protocol, upgraded)) = upgrade else { return local(StatusCode::BAD_GATEWAY) };
            set_upgrade(response.headers_mut(), protocol);
            client.state.connections.spawn(join(upgraded, hyper::upgrade::on(&mut response)));
        }
        if let (Some(session), Some(endpoint)) = (&rule.session, forward.endpoint)
            && !pinned.is_some_and(|pinned| Arc::ptr_eq(pinned, endpoint))
        {
            session::begin(session, endpoint, client.tls.is_some(), response.headers_mut());
        }
        response
    }
}

/// Copies between two upgraded connections until they end.
async fn join(client: OnUpgrade, backend: OnUpgrade) {
    if let Ok((client, backend)) = tokio::try_join!(client, backend) {
        _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(backend)).await;
    }
}
