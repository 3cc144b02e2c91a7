//! Chooses the backend and endpoint of an admitted request, and gets its response.

mod session;

use super::{
    body::BodyError,
    context::Context,
    exchange::{Outgoing, may_switch_to, remove_hop_by_hop, set_upgrade},
    filters::{self, replacements},
    forward::{Failure, Forward},
    record::Record,
    response::{Response, local},
    upstream::pool::Endpoint,
};
use crate::{
    config::{Backend, Filter},
    hosts::Flavor,
};
use http::{HeaderValue, Method, StatusCode, header};
use http_body::Body;
use std::{sync::Arc, time::Duration};

const ERROR_PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The protocol to which the client wants to switch.
pub type Upgrade = Option<HeaderValue>;

pub async fn deliver(
    context: &mut Context<'_>,
    request: &mut Outgoing,
    upgrade: Upgrade,
    record: &mut Record,
) -> Response {
    let (resumed, pinned) = session::resume(context.routing, context.rule, &request.headers).unzip();
    let backend = resumed.or_else(|| context.routing.choose_backend(context.rule));
    let own_filters = backend.map_or(&[][..], |backend| &backend.filters);
    let mut response = match filters::on_request(context, own_filters, request).await {
        Some(response) => response,
        None => send(context, (backend, pinned), request, upgrade, record).await,
    };
    filters::on_response(context, own_filters, response.headers_mut());
    response
}

/// `pinned` is the endpoint of the request's session.
async fn send(
    context: &mut Context<'_>,
    (backend, pinned): (Option<&Backend>, Option<Arc<Endpoint>>),
    request: &mut Outgoing,
    upgrade: Upgrade,
    record: &mut Record,
) -> Response {
    let Context { routing, client, rule, .. } = *context;
    let mut upstream = backend.and_then(|backend| backend.upstream);
    if rule.default_backend.is_some() && !routing.has_endpoints(upstream) {
        describe_error(context, StatusCode::SERVICE_UNAVAILABLE, request);
        upstream = rule.default_backend;
    }
    let Some(pool) = upstream.map(|upstream| routing.pool(upstream)) else {
        context.error = Some("the rule has no valid backend".into());
        let is_unavailable = rule.invalid_is_unavailable;
        return local(if is_unavailable {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        });
    };
    if let Some(protocol) = &upgrade {
        set_upgrade(&mut request.headers, protocol.clone());
    }
    let hashed = || pool.choose_by_key(&context.expand(rule.hash_by.as_ref()?, request)?);
    let metrics = &client.state.metrics;
    let timeouts = rule.timeouts;
    let retry = rule.retry.as_ref();
    let mut forward =
        Forward { pool: &pool, metrics, timeouts, retry, endpoint: pinned.as_ref().or_else(hashed) };
    let result = send_body(context, &mut forward, request).await;
    record.endpoint = forward.endpoint.cloned();
    let mut response = match result {
        Ok(response) => response,
        Err(failure) => {
            context.error = Some(failure.to_string());
            return local(failure.status());
        }
    };
    if adapt(context, request, upgrade, &mut response).is_none() {
        context.error =
            Some("the backend has switched to a protocol that the client has not asked for".into());
        return local(StatusCode::BAD_GATEWAY);
    }
    if let (Some(session), Some(endpoint)) = (&rule.session, forward.endpoint)
        && !pinned.as_ref().is_some_and(|pinned| Arc::ptr_eq(pinned, endpoint))
    {
        session::begin(session, endpoint, context.target.origin.is_https, response.headers_mut());
    }
    response
}

/// For an Ingress, a body of unknown length is collected first.
async fn send_body(
    context: &mut Context<'_>,
    forward: &mut Forward<'_>,
    request: &mut Outgoing,
) -> Result<Response, Failure> {
    let excess = request.body.set_limit(context.rule.max_body_bytes);
    let is_streamed = context.routing.config.flavor != Flavor::Ingress
        || context.rule.streams_requests
        || forward.pool.is_http2;
    let mut _memory = Vec::new();
    if !is_streamed && request.body.size_hint().exact().is_none() {
        let collecting = Box::pin(request.body.collect_for_length(&context.client.state.body_memory));
        _memory = collecting.await.map_err(|error| Failure::from(&error))?;
        match request.body.size_hint().exact() {
            Some(bytes) => _ = request.headers.insert(header::CONTENT_LENGTH, bytes.into()),
            None => {
                context.error = Some(
                    "the request body was too large or too slow to collect, and was sent in chunks".into(),
                )
            }
        }
    }
    let result = forward.send(request).await;
    let is_too_large = excess.is_some_and(|mut excess| excess.try_recv().is_ok());
    result.map_err(|failure| if is_too_large { Failure::from(&BodyError::TooLarge) } else { failure })
}

/// Changes the headers of a backend's response for the client. Returns `None` for a change of protocol that is not allowed.
fn adapt(context: &Context<'_>, request: &Outgoing, upgrade: Upgrade, response: &mut Response) -> Option<()> {
    let protocol = match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => {
            let requested = upgrade?;
            Some(
                Some(response.headers_mut().remove(header::UPGRADE).unwrap_or(requested))
                    .filter(may_switch_to)?,
            )
        }
        _ => None,
    };
    remove_hop_by_hop(response.headers_mut());
    protocol.into_iter().for_each(|protocol| set_upgrade(response.headers_mut(), protocol));
    for filter in &context.rule.filters {
        if let Filter::Replace(all) = context.routing.config.filter(filter) {
            replacements::apply(context, request, all, response.headers_mut());
        }
    }
    Some(())
}

/// Replaces an error response by the page of the default backend, if that answers.
pub async fn replace_error(context: &Context<'_>, request: &Outgoing, response: &mut Response) {
    let Some(pool) = context.rule.default_backend.map(|upstream| context.routing.pool(upstream)) else {
        return;
    };
    let mut headers = request.headers.clone();
    for name in [header::CONTENT_LENGTH, header::UPGRADE, header::CONNECTION] {
        headers.remove(name);
    }
    let mut question = Outgoing::without_body(Method::GET, "/".into(), headers);
    describe_error(context, response.status(), &mut question);
    let mut forward = Forward::within(ERROR_PAGE_TIMEOUT, &pool, &context.client.state.metrics);
    if let Ok(mut page) = forward.send(&mut question).await
        && !page.status().is_informational()
    {
        remove_hop_by_hop(page.headers_mut());
        let challenge = response.headers_mut().remove(header::WWW_AUTHENTICATE);
        page.headers_mut().extend(challenge.map(|challenge| (header::WWW_AUTHENTICATE, challenge)));
        *response = page;
    }
}

/// Sets the headers with which ingress-nginx describes an error to a default backend.
fn describe_error(context: &Context<'_>, status: StatusCode, request: &mut Outgoing) {
    for (name, template) in [
        ("x-code", status.as_str()),
        ("x-format", "$http_accept"),
        ("x-original-uri", "$request_uri"),
        ("x-namespace", "$namespace"),
        ("x-ingress-name", "$ingress_name"),
        ("x-service-name", "$service_name"),
        ("x-service-port", "$service_port"),
    ] {
        let value = context.header_value(template, request).flatten();
        request.headers.insert(name, value.unwrap_or(HeaderValue::from_static("")));
    }
}
