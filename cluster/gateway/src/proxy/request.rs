//! The steps of one HTTP request.

use super::{
    body::RequestBody,
    compression,
    context::Context,
    delivery,
    exchange::{Outgoing, Target, requested_upgrade},
    filters, host_ports, matching,
    origin::Origin,
    record::{Client, Record},
    response::{self, Response, local},
};
use crate::{config::Config, path::ACME_CHALLENGES};
use http::{HeaderValue, Method, Request, StatusCode, Version, header};
use http_body::Body;
use hyper::body::Incoming;
use std::sync::{Arc, atomic::Ordering};

/// Most header fields of a request. Header maps panic at 32,768.
pub const HEADERS: usize = 1024;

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
    let routing = client.state.routing.load_full();
    let config = &routing.config;
    let target = Target::new(&parts, Origin::new(client, &config.settings, &parts.headers));
    let mut target = target.ok_or(StatusCode::BAD_REQUEST)?;
    let host_port = host_ports::used_by(&target, &client.state.host_ports.load());
    target.origin.port = host_port.unwrap_or(target.origin.port);
    (record.authority, record.address) = (Some(target.authority.clone()), target.origin.address);
    if let Some(answer) = acme_answer(config, &target) {
        return Ok(response::with_text(StatusCode::OK, answer));
    }
    let entry = matching::find(&routing, client, &target, &parts)?;
    let rule = &config.rules[entry.rule];
    record.route = Some(routing.routes[entry.rule].clone());
    if rule.max_body_bytes.is_some_and(|limit| body.size_hint().lower() > limit) {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let upgrade = requested_upgrade(&parts).and_then(|protocol| Some((protocol, parts.extensions.remove()?)));
    let gzip = config
        .settings
        .gzip
        .as_ref()
        .map(|gzip| (gzip, compression::accepts_gzip(&parts.method, &parts.headers)));
    let mut context = Context {
        routing: &routing,
        client,
        target: &target,
        entry,
        rule,
        origin: parts.headers.get(header::ORIGIN).cloned(),
        approval: None,
        response_headers: Vec::new(),
        permit: None,
        error: None,
        authorization: None,
        expansions: Default::default(),
    };
    let body = RequestBody::new(body, rule.max_body_bytes);
    let mut request = Outgoing::new(parts, body, &target, client, config).ok_or(StatusCode::BAD_REQUEST)?;
    let mut response = match filters::on_request(&mut context, &rule.filters, &mut request).await {
        Some(response) => response,
        None => delivery::deliver(&mut context, &mut request, upgrade, record).await,
    };
    if rule.error_codes.contains(&response.status().as_u16()) {
        Box::pin(delivery::replace_error(&context, &request, &mut response)).await;
    }
    filters::on_response(&context, &rule.filters, response.headers_mut());
    for (name, value) in context.response_headers {
        match value {
            Some(value) => _ = response.headers_mut().append(name, value),
            None => _ = response.headers_mut().remove(name),
        }
    }
    if host_port.is_some() {
        host_ports::correct_location(response.headers_mut(), &target, &client.state.host_ports.load());
    }
    if let Some((settings, is_accepted)) = gzip {
        compression::compress(settings, is_accepted, &mut response);
    }
    (record.error, record.permit) = (context.error, context.permit);
    Ok(response)
}

/// Returns the answer to an HTTP-01 challenge (RFC 8555, section 8.3).
fn acme_answer(config: &Config, target: &Target) -> Option<String> {
    let token = target.path.strip_prefix(ACME_CHALLENGES)?;
    let is_valid = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    config.acme.get(&target.host).filter(|_| is_valid).map(|thumbprint| format!("{token}.{thumbprint}"))
}
