//! Applies the filters of a rule to a request and to its response.

use super::{
    auth::{self, Decision},
    cors,
    exchange::{Outgoing, Target},
    forward::Forward,
    record::Client,
    response::{self, Response},
    routing::Routing,
};
use crate::{
    config::{Entry, Filter, HeaderChanges, PathChange, PathMatch, Redirect},
    path,
};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyExt;
use std::time::Duration;

const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);
pub const ACME_CHALLENGES: &str = "/.well-known/acme-challenge/";

pub struct Filters<'a> {
    pub routing: &'a Routing,
    pub client: &'a Client,
    pub target: &'a Target,
    pub entry: &'a Entry,
    /// The client's header `Origin`.
    pub origin: Option<HeaderValue>,
    /// Cookies of the authorization server.
    pub cookies: Vec<HeaderValue>,
    pub error: Option<String>,
}

impl Filters<'_> {
    /// Returns the response if a filter ends the request.
    pub async fn on_request(&mut self, filters: &[Filter], request: &mut Outgoing) -> Option<Response> {
        for filter in filters {
            let response = match filter {
                Filter::Auth(auth) => {
                    let pool = &self.routing.pools[auth.upstream];
                    match Box::pin(auth::check(auth, pool, (self.client, self.target), request)).await {
                        Ok(Decision::Allow(cookies)) => {
                            self.cookies.extend(cookies);
                            None
                        }
                        Ok(Decision::Deny(response)) => Some(*response),
                        Err(failure) => {
                            self.error = Some(format!("authorization: {failure}"));
                            Some(response::local(StatusCode::INTERNAL_SERVER_ERROR))
                        }
                    }
                }
                _ => self.apply(filter, request),
            };
            if response.is_some() {
                return response;
            }
        }
        None
    }

    fn apply(&mut self, filter: &Filter, request: &mut Outgoing) -> Option<Response> {
        let Self { client, target, .. } = *self;
        match filter {
            Filter::Refuse(code) => {
                self.error = Some("the rule is invalid: see the status and the events of its route".into());
                return Some(response::with_code(*code));
            }
            Filter::Sources { allow, deny } if !is_admitted(allow, deny, client.address) => {
                return Some(response::local(StatusCode::FORBIDDEN));
            }
            Filter::RequireTls if client.tls.is_none() && !target.path.starts_with(ACME_CHALLENGES) => {
                return Some(response::redirect(308, target.expand("https://$host$request_uri", client)));
            }
            Filter::Redirect(redirect) => {
                return Some(response::redirect(redirect.status, self.location(redirect)));
            }
            Filter::RedirectTo { url, status } => {
                return Some(response::redirect(*status, target.expand(url, client)));
            }
            Filter::Cors(cors) => return cors::preflight(cors, &request.method, &request.headers),
            Filter::RequestHeaders(changes) => change(changes, &mut request.headers),
            Filter::Rewrite { host, path } => {
                if let Some(host) = host {
                    request.headers.insert(header::HOST, HeaderValue::clone(host));
                }
                if let Some(change) = path {
                    let uri =
                        self.changed_path(change).and_then(|path| target.with_query(&path).try_into().ok());
                    let Some(uri) = uri else { return Some(response::local(StatusCode::BAD_REQUEST)) };
                    request.target = uri;
                }
            }
            Filter::Mirror { upstream, numerator, denominator } => {
                if rand::random_range(0..*denominator.max(&1)) < *numerator {
                    self.mirror(*upstream, request);
                }
            }
            Filter::Sources { .. } | Filter::RequireTls | Filter::ResponseHeaders(_) | Filter::Auth(_) => {}
        }
        None
    }

    pub fn on_response(&mut self, filters: &[Filter], headers: &mut HeaderMap) {
        self.cookies.drain(..).for_each(|cookie| _ = headers.append(header::SET_COOKIE, cookie));
        for filter in filters {
            match filter {
                Filter::ResponseHeaders(changes) => change(changes, headers),
                Filter::Cors(cors) => cors::add_headers(cors, self.origin.as_ref(), headers),
                _ => {}
            }
        }
    }

    fn location(&self, redirect: &Redirect) -> String {
        let scheme = redirect.scheme.as_deref().unwrap_or(self.client.scheme());
        let usual = if scheme == "https" { 443 } else { 80 };
        let port = redirect.port.unwrap_or(if redirect.scheme.is_some() { usual } else { self.client.port });
        let port = if port == usual { String::new() } else { format!(":{port}") };
        let path = redirect.path.as_ref().and_then(|change| self.changed_path(change));
        let target = self.target.with_query(path.as_ref().unwrap_or(&self.target.path));
        format!("{scheme}://{}{port}{target}", redirect.host.as_ref().unwrap_or(&self.target.host))
    }

    /// Returns `None` if the client's part would form a dot segment in the new path.
    fn changed_path(&self, change: &PathChange) -> Option<String> {
        // The path as it was sent keeps its encoded slashes; the rule may have matched only the other form.
        let (sent, compared) = (self.target.path.as_str(), path::comparable(&self.target.path));
        let changed = match (change, &self.entry.path) {
            (PathChange::Prefix(new), PathMatch::Prefix(old)) => {
                let rest = path::strip_segments(sent, old).or_else(|| path::strip_segments(&compared, old));
                format!("{}{}", new.trim_end_matches('/'), rest.unwrap_or_default())
            }
            (PathChange::Full(new) | PathChange::Prefix(new), _) => return Some(new.clone()),
            (PathChange::Template(template), matched) => {
                let groups = match matched {
                    PathMatch::Regex(pattern) => {
                        pattern.captures(sent).or_else(|| pattern.captures(&compared))
                    }
                    _ => None,
                };
                let mut parts = template.split('$');
                let start = parts.next().unwrap_or_default().to_owned();
                parts.fold(start, |text, part| {
                    let (digit, rest) = part.split_at_checked(1).unwrap_or_default();
                    let group = groups.as_ref().and_then(|groups| groups.get(digit.parse().ok()?));
                    text + group.map_or("", |group| group.as_str()) + rest
                })
            }
        };
        let changed = if changed.starts_with('/') { changed } else { format!("/{changed}") };
        let path = changed.split('?').next().unwrap_or_default();
        let has_dots = path::comparable(path).split('/').any(|segment| matches!(segment, "." | ".."));
        (!has_dots && path::canonical(path).is_some()).then_some(changed)
    }

    fn mirror(&self, upstream: usize, request: &mut Outgoing) {
        let (state, pool) = (self.client.state.clone(), self.routing.pools[upstream].clone());
        let Ok(permit) = state.mirrors.clone().try_acquire_owned() else {
            return state.metrics.failures.with_label_values(&["too_many_mirrors"]).inc();
        };
        let (method, target, headers) =
            (request.method.clone(), request.target.clone(), request.headers.clone());
        let mut copy = Outgoing { method, target, headers, body: request.body.mirror() };
        tokio::spawn(async move {
            if let Ok(mut response) =
                Forward::within(MIRROR_TIMEOUT, &pool, &state.metrics).send(&mut copy).await
            {
                while let Some(Ok(_)) = response.body_mut().frame().await {}
            }
            drop(permit);
        });
    }
}

pub fn is_admitted(allow: &[ipnet::IpNet], deny: &[ipnet::IpNet], client: std::net::IpAddr) -> bool {
    let is_in = |ranges: &[ipnet::IpNet]| ranges.iter().any(|range| range.contains(&client));
    (allow.is_empty() || is_in(allow)) && !is_in(deny)
}

fn change(changes: &HeaderChanges, headers: &mut HeaderMap) {
    changes.remove.iter().for_each(|name| drop(headers.remove(&**name)));
    changes.set.iter().for_each(|(name, value)| drop(headers.insert(&**name, HeaderValue::clone(value))));
    changes.add.iter().for_each(|(name, value)| _ = headers.append(&**name, HeaderValue::clone(value)));
}
