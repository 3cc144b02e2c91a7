//! Applies the filters of a rule to a request and to its response.
//!
//! `access` enforces restrictions, with `auth`. `script`, `cors`, `replacements`, `compression` and `host_ports` change requests and responses.

pub(crate) mod access;
mod auth;
pub(crate) mod compression;
mod cors;
pub(crate) mod host_ports;
pub(crate) mod replacements;
pub(crate) mod script;

use super::{
    context::{Context, HeaderChange},
    exchange::{Outgoing, checked_target},
    forward::Forward,
    response::{self, Response},
};
use crate::{
    config::{Filter, HeaderChanges, HeaderTemplates, Limit, PathChange, PathMatch, Redirect},
    path::{self, ACME_CHALLENGES},
};
use host_ports::is_localhost;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyExt;
use std::time::{Duration, Instant};

const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the response if a filter ends the request.
pub async fn on_request<'a>(
    context: &mut Context<'a>,
    filters: &'a [Filter],
    request: &mut Outgoing,
) -> Option<Response> {
    let config = &context.routing.config;
    let mut filters = filters.iter().map(|filter| config.filter(filter));
    while let Some(filter) = filters.next() {
        let response = match filter {
            Filter::Auth(_) | Filter::BasicAuth(_) | Filter::Any(_) => {
                Box::pin(access::authorize(context, filter, request)).await
            }
            _ => apply(context, filter, request),
        };
        if response.is_some() {
            context.is_refused = filter.is_restriction() || matches!(filter, Filter::RequireTls);
            // A refusal has the headers that are set for all statuses, such as those for CORS.
            for filter in filters {
                if let Filter::Headers(templates) = filter {
                    note_headers(context, templates, request);
                }
            }
            return response;
        }
    }
    None
}

/// Prepares the variables for the rule's script. Returns false for a preflight request, which the filter for CORS answers.
pub fn before_script(context: &mut Context<'_>, request: &Outgoing) -> bool {
    let config = &context.routing.config;
    for filter in &context.rule.filters {
        match config.filter(filter) {
            Filter::ClientCertificate(wanted) => _ = access::describe_certificate(context, wanted),
            Filter::Cors(cors) if cors::preflight(cors, &request.method, &request.headers).is_some() => {
                return false;
            }
            _ => {}
        }
    }
    true
}

/// Applies the filters that also concern the response of a script. Returns another response if one of them refuses.
pub fn on_answer(context: &mut Context<'_>, request: &mut Outgoing) -> Option<Response> {
    let config = &context.routing.config;
    let filters = context.rule.filters.iter().map(|filter| config.filter(filter));
    let needs_certificate = filters.clone().any(|filter| matches!(filter, Filter::ClientCertificate(_)));
    let mut relevant = filters.filter(|filter| match filter {
        Filter::Headers(_) | Filter::ClientCertificate(_) => true,
        Filter::RequireTls => needs_certificate,
        _ => false,
    });
    relevant.find_map(|filter| apply(context, filter, request))
}

fn apply<'a>(context: &mut Context<'a>, filter: &'a Filter, request: &mut Outgoing) -> Option<Response> {
    let target = &context.target;
    match filter {
        Filter::Refuse(code) => {
            let is_error = *code >= 500;
            context.error =
                is_error.then(|| "the rule is invalid: see the status and the events of its route".into());
            return Some(response::with_code(*code));
        }
        Filter::Sources { allow, deny } if !access::is_admitted(allow, deny, target.origin.address) => {
            return Some(response::local(StatusCode::FORBIDDEN));
        }
        Filter::RequireTls if !target.origin.is_https && !target.path.starts_with(ACME_CHALLENGES) => {
            return Some(response::redirect(308, context.expand("https://$host$request_uri", request)));
        }
        Filter::ClientCertificate(wanted) => return access::check_certificate(context, wanted, request),
        Filter::Limit(limit) => return check_limit(context, limit),
        Filter::Redirect(redirect) => {
            return Some(response::redirect(redirect.status, location(context, redirect, request)));
        }
        Filter::RedirectTo { url, status } => {
            return Some(response::redirect(*status, context.expand(url, request)));
        }
        Filter::Cors(cors) => return cors::preflight(cors, &request.method, &request.headers),
        Filter::RequestHeaders(changes) => {
            changes
                .remove
                .iter()
                .chain(changes.set.iter().map(|(name, _)| name))
                .for_each(|name| request.remove(name));
            change(changes, &mut request.headers);
        }
        Filter::Headers(templates) => {
            return set_headers(context, templates, request)
                .is_none()
                .then(|| response::local(StatusCode::BAD_REQUEST));
        }
        Filter::Rewrite { host, path } => {
            if let Some(change) = path.as_ref().filter(|_| !context.keeps_path) {
                let changed = changed_target(context, change, request);
                let Some(changed) = changed else { return Some(response::local(StatusCode::BAD_REQUEST)) };
                request.target = changed.into();
            }
            if let Some(host) = host {
                request.headers.insert(header::HOST, HeaderValue::clone(host));
            }
        }
        Filter::Mirror { upstream, numerator, denominator } => {
            if rand::random_range(0..*denominator.max(&1)) < *numerator {
                mirror(context, *upstream, request);
            }
        }
        Filter::Sources { .. } | Filter::RequireTls | Filter::ResponseHeaders(_) | Filter::Replace(_) => {}
        Filter::Auth(_) | Filter::BasicAuth(_) | Filter::Any(_) | Filter::Shared(_) => {
            unreachable!("on_request handles these")
        }
    }
    None
}

pub fn on_response(context: &Context<'_>, filters: &[Filter], headers: &mut HeaderMap) {
    let config = &context.routing.config;
    for filter in filters {
        match (config.filter(filter), &config.settings.hsts) {
            (Filter::ResponseHeaders(changes), _) => change(changes, headers),
            (Filter::Cors(cors), _) => cors::add_headers(cors, context.origin.as_ref(), headers),
            // HSTS covers all ports of a name, and so the other programs on the user's machine.
            (Filter::RequireTls, Some(policy))
                if context.client.tls.is_some() && !is_localhost(&context.target.host) =>
            {
                headers.insert(header::STRICT_TRANSPORT_SECURITY, HeaderValue::clone(policy));
            }
            _ => {}
        }
    }
}

fn check_limit(context: &mut Context<'_>, limit: &Limit) -> Option<Response> {
    let limiter = &context.client.state.limiter;
    let client = context.target.origin.address;
    let code = limiter
        .admit(limit, &context.rule.route, client, Instant::now())
        .map(|permit| context.permit = permit)
        .err()?;
    context.error = Some("the client exceeds a limit of the route".into());
    Some(response::with_code(code))
}

/// Notes the changes of the response. As in nginx, added headers replace those that an outer scope adds.
fn note_headers<'a>(
    context: &mut Context<'a>,
    templates: &'a HeaderTemplates,
    request: &Outgoing,
) -> Option<()> {
    if !templates.added_to_response.is_empty() || !templates.added_on_success.is_empty() {
        context.response_headers.retain(|change| change.is_replacing);
    }
    for (list, is_replacing, needs_success) in [
        (&templates.set_on_success, true, true),
        (&templates.response, true, false),
        (&templates.added_to_response, false, false),
        (&templates.added_on_success, false, true),
    ] {
        for (name, template) in list {
            let value = context.header_value(template, request)?;
            context.response_headers.push(HeaderChange { name, value, is_replacing, needs_success });
        }
    }
    Some(())
}

/// Applies the noted changes to the response.
pub fn add_headers(context: &mut Context<'_>, request: &Outgoing, response: &mut Response) {
    if context.block_headers.is_some_and(|headers| note_headers(context, headers, request).is_none()) {
        *response = response::local(StatusCode::BAD_REQUEST);
    }
    for cookie in context.cookies.drain(..) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    let is_success = !context.is_refused
        && matches!(response.status().as_u16(), 200 | 201 | 204 | 206 | 301..=304 | 307 | 308);
    context.response_headers.sort_by_key(|change| !change.is_replacing);
    for change in context.response_headers.drain(..).filter(|change| is_success || !change.needs_success) {
        if change.is_replacing {
            response.headers_mut().remove(&**change.name);
        }
        if let Some(value) = change.value {
            response.headers_mut().append(&**change.name, value);
            response.body_mut().spellings.add(change.name.text().to_owned().into());
        }
    }
}

/// Returns `None` if the values are too long.
fn set_headers<'a>(
    context: &mut Context<'a>,
    templates: &'a HeaderTemplates,
    request: &mut Outgoing,
) -> Option<()> {
    note_headers(context, templates, request)?;
    let values: Vec<_> = templates
        .request
        .iter()
        .map(|(_, text)| context.header_value(text, request))
        .collect::<Option<_>>()?;
    for ((name, _), value) in templates.request.iter().zip(values) {
        request.remove(name);
        request.headers.extend(value.map(|value| ((**name).clone(), value)));
        request.spellings.add(name.text().to_owned().into());
    }
    Some(())
}

fn location(context: &Context<'_>, redirect: &Redirect, request: &Outgoing) -> Option<String> {
    let target = &context.target;
    let scheme = redirect.scheme.as_deref().unwrap_or(target.origin.scheme());
    let usual = if scheme == "https" { 443 } else { 80 };
    let port = redirect.port.unwrap_or(if redirect.scheme.is_some() { usual } else { target.origin.port });
    let port = if port == usual { String::new() } else { format!(":{port}") };
    let changed = redirect.path.as_ref().and_then(|change| changed_target(context, change, request));
    let rest = changed.unwrap_or_else(|| target.with_query(&target.path));
    Some(format!("{scheme}://{}{port}{rest}", redirect.host.as_ref().unwrap_or(&target.host)))
}

/// Returns the new path and query; `None` if the client's part would form a dot segment.
fn changed_target(context: &Context<'_>, change: &PathChange, request: &Outgoing) -> Option<String> {
    let target = &context.target;
    let changed = match (change, &context.entry.path) {
        (PathChange::Prefix(new), PathMatch::Prefix(old)) => {
            // The path as it was sent keeps its encoded slashes; the rule may have matched only the other form.
            let compared = path::comparable(&target.path);
            let rest =
                path::strip_segments(&target.path, old).or_else(|| path::strip_segments(&compared, old));
            format!("{}{}", new.trim_end_matches('/'), rest.unwrap_or_default())
        }
        (PathChange::Full(new) | PathChange::Prefix(new), _) => return Some(target.with_query(new)),
        (PathChange::Template(template), _) => context.expand(template.trim_end_matches('?'), request)?,
    };
    let changed = checked_target(changed)?;
    let drops_query = matches!(change, PathChange::Template(template) if template.ends_with('?'));
    Some(if drops_query { changed } else { target.with_query(&changed) })
}

fn mirror(context: &Context<'_>, upstream: usize, request: &mut Outgoing) {
    let state = context.client.state.clone();
    let pool = context.routing.pool(upstream);
    let Ok(permit) = state.mirrors.clone().try_acquire_owned() else {
        return state.metrics.failures.with_label_values(&["too_many_mirrors"]).inc();
    };
    let mut copy =
        Outgoing::without_body(request.method.clone(), request.target.clone(), request.headers.clone());
    copy.body = request.body.mirror();
    tokio::spawn(async move {
        if let Ok(mut response) = Forward::within(MIRROR_TIMEOUT, &pool, &state.metrics).send(&mut copy).await
        {
            while let Some(Ok(_)) = response.body_mut().frame().await {}
        }
        drop(permit);
    });
}

fn change(changes: &HeaderChanges, headers: &mut HeaderMap) {
    changes.remove.iter().for_each(|name| drop(headers.remove(&**name)));
    changes.set.iter().for_each(|(name, value)| drop(headers.insert(&**name, HeaderValue::clone(value))));
    changes.add.iter().for_each(|(name, value)| _ = headers.append(&**name, HeaderValue::clone(value)));
}
