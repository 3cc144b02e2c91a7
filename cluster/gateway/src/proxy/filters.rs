//! Applies the filters of a rule to a request and to its response.

use super::{
    access,
    context::Context,
    cors,
    exchange::Outgoing,
    forward::Forward,
    host_ports::is_localhost,
    response::{self, Response},
};
use crate::{
    config::{Filter, HeaderChanges, HeaderTemplates, Limit, PathChange, PathMatch, Redirect},
    path::{self, ACME_CHALLENGES},
};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyExt;
use std::time::{Duration, Instant};

const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the response if a filter ends the request.
pub async fn on_request(
    context: &mut Context<'_>,
    filters: &[Filter],
    request: &mut Outgoing,
) -> Option<Response> {
    let config = &context.routing.config;
    for filter in filters.iter().map(|filter| config.filter(filter)) {
        let response = match filter {
            Filter::Auth(_) | Filter::BasicAuth(_) | Filter::Any(_) => {
                Box::pin(access::authorize(context, filter, request)).await
            }
            _ => apply(context, filter, request),
        };
        if response.is_some() {
            return response;
        }
    }
    None
}

fn apply(context: &mut Context<'_>, filter: &Filter, request: &mut Outgoing) -> Option<Response> {
    let target = context.target;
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
            if let Some(change) = path {
                let uri = changed_target(context, change, request).and_then(|target| target.try_into().ok());
                let Some(uri) = uri else { return Some(response::local(StatusCode::BAD_REQUEST)) };
                request.target = uri;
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
        Filter::Sources { .. } | Filter::RequireTls | Filter::ResponseHeaders(_) => {}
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

/// Returns `None` if the values are too long.
fn set_headers(context: &mut Context<'_>, templates: &HeaderTemplates, request: &mut Outgoing) -> Option<()> {
    for (list, is_replacing) in [(&templates.response, true), (&templates.added_to_response, false)] {
        for (name, template) in list {
            let value = context.header_value(template, request)?.map(|value| ((**name).clone(), Some(value)));
            context
                .response_headers
                .extend(is_replacing.then(|| ((**name).clone(), None)).into_iter().chain(value));
        }
    }
    let values: Vec<_> = templates
        .request
        .iter()
        .map(|(_, text)| context.header_value(text, request))
        .collect::<Option<_>>()?;
    for ((name, _), value) in templates.request.iter().zip(values) {
        request.remove(name);
        request.headers.extend(value.map(|value| ((**name).clone(), value)));
    }
    Some(())
}

fn location(context: &Context<'_>, redirect: &Redirect, request: &Outgoing) -> Option<String> {
    let target = context.target;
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
    let target = context.target;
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
    let changed = if changed.starts_with('/') { changed } else { format!("/{changed}") };
    let path = changed.split('?').next().unwrap_or_default();
    if path::comparable(path).split('/').any(|segment| matches!(segment.split(';').next(), Some("." | "..")))
        || path::canonical(path).is_none()
    {
        return None;
    }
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
