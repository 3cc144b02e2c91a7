//! The steps of one HTTP request.

use super::{
    body::Source,
    context::Context,
    delivery,
    exchange::{Outgoing, Target, origin::Origin, requested_upgrade},
    filters::{
        self, compression, host_ports,
        script::{self, Outcome},
    },
    http1::{head::HEADERS, incoming::Head},
    matching,
    record::{Client, Record},
    response::{self, Response, local},
    state::routing::Routing,
};
use crate::{config::Config, hosts::Flavor, path::ACME_CHALLENGES};
use http::{Method, StatusCode, header};
use http_body::Body;
use std::sync::{Arc, atomic::Ordering};

/// Most changes of a request's rule by scripts.
const MOVES: usize = 10;
/// With this status, nginx closes the connection.
const NO_RESPONSE: u16 = 444;

pub async fn handle(client: Arc<Client>, head: Head, body: Option<Source>) -> Response {
    let mut record = Record::new(client.clone(), head.method.clone(), head.target.clone());
    let is_head = head.method == Method::HEAD;
    let routing = client.state.routing.load_full();
    let mut response = route(&client, &routing, (head, body), &mut record).await.unwrap_or_else(local);
    let status = response.status();
    if is_head
        && !status.is_informational()
        && let Some(length) = response.body_mut().omit_content()
    {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    record.status = Some(status);
    let body = response.body_mut();
    body.closes_connection = client.state.is_draining.load(Ordering::Relaxed)
        || status == StatusCode::MISDIRECTED_REQUEST
        || status == NO_RESPONSE;
    body.record = Some(record);
    response
}

async fn route(
    client: &Client,
    routing: &Routing,
    (head, body): (Head, Option<Source>),
    record: &mut Record,
) -> Result<Response, StatusCode> {
    let config = &routing.config;
    let mut target = target(client, config, &head)?;
    let host_port = host_ports::used_by(&target, &client.state.host_ports.load());
    target.origin.port = host_port.unwrap_or(target.origin.port);
    (record.authority, record.address) = (Some(target.authority.clone()), target.origin.address);
    if let Some(answer) = acme_answer(config, &target) {
        return Ok(response::with_text(StatusCode::OK, answer));
    }
    let upgrade = requested_upgrade(&head, config.flavor);
    let accepts_gzip =
        config.settings.gzip.is_some() && compression::accepts_gzip(&head.method, &head.headers);
    let mut request = Outgoing::new(head, body, &target);
    let entry = matching::first(routing, client, &target, &request)?;
    let mut context = Context::new(routing, client, target, entry, &mut request);
    let answer = run_scripts(&mut context, &mut request);
    let rule = context.rule;
    record.route = Some(routing.routes[context.entry.rule].clone());
    let mut response = match answer? {
        Some(answer) => filters::on_answer(&mut context, &mut request).unwrap_or(*answer),
        None if rule.max_body_bytes.is_some_and(|limit| request.body.size_hint().lower() > limit) => {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        None => match filters::on_request(&mut context, &rule.filters, &mut request).await {
            Some(response) => response,
            None => delivery::deliver(&mut context, &mut request, upgrade, record).await,
        },
    };
    if rule.error_codes.contains(&response.status().as_u16()) {
        Box::pin(delivery::replace_error(&context, &request, &mut response)).await;
    }
    filters::on_response(&context, &rule.filters, response.headers_mut());
    filters::add_headers(&mut context, &request, &mut response);
    if host_port.is_some() {
        host_ports::correct_location(
            response.headers_mut(),
            &context.target,
            &client.state.host_ports.load(),
        );
    }
    if let Some(settings) = &config.settings.gzip {
        compression::compress(settings, accepts_gzip, &mut response);
    }
    (record.error, record.permit) = (context.error, context.permit);
    Ok(response)
}

fn target(client: &Client, config: &Config, head: &Head) -> Result<Target, StatusCode> {
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    if head.headers.len() > HEADERS {
        return Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    }
    let target = Target::new(head, Origin::new(client, &config.settings, &head.headers))
        .ok_or(StatusCode::BAD_REQUEST)?;
    let is_refused = head.method == Method::TRACE && config.flavor == Flavor::Ingress;
    if is_refused { Err(StatusCode::METHOD_NOT_ALLOWED) } else { Ok(target) }
}

/// Follows the scripts to the rule of the request. Returns the response if one of them answers.
fn run_scripts(
    context: &mut Context<'_>,
    request: &mut Outgoing,
) -> Result<Option<Box<Response>>, StatusCode> {
    for _ in 0..=MOVES {
        let Some(script) = context.rule.script else { return Ok(None) };
        if !filters::before_script(context, request) {
            return Ok(None);
        }
        match script::run(context, script, request)? {
            Outcome::Answered(response) => return Ok(Some(response)),
            Outcome::Stays if !context.rule.is_preamble => return Ok(None),
            Outcome::Stays | Outcome::Moved => {}
        }
        let entry =
            matching::find(context.routing, context.client, &context.target, request, &mut context.meter)?;
        context.move_to(entry);
    }
    context.error = Some(format!("the snippets rewrite the path more than {MOVES} times"));
    Ok(Some(local(StatusCode::INTERNAL_SERVER_ERROR).into()))
}

/// Returns the answer to an HTTP-01 challenge (RFC 8555, section 8.3).
fn acme_answer(config: &Config, target: &Target) -> Option<String> {
    let token = target.path.strip_prefix(ACME_CHALLENGES)?;
    let is_valid = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    config.acme.get(&target.host).filter(|_| is_valid).map(|thumbprint| format!("{token}.{thumbprint}"))
}
