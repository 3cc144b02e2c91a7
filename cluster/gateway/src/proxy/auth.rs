//! Authorization of requests by an HTTP server.

use super::{
    body::RequestBody,
    exchange::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PROTO, Outgoing, Target, remove_hop_by_hop},
    forward::{Failure, Forward},
    pool::Pool,
    record::Client,
    response::{self, Response},
};
use crate::config::{Auth, AuthRequest};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Headers that every authorization server receives.
const ALWAYS_SENT: [HeaderName; 5] =
    [header::HOST, header::AUTHORIZATION, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PROTO];
/// Headers of an authorization response that describe only itself.
const NEVER_COPIED: [HeaderName; 6] = [
    header::HOST,
    header::CONTENT_LENGTH,
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    header::DATE,
    header::SERVER,
];

pub enum Decision {
    /// With the cookies that the server sets for the client.
    Allow(Vec<HeaderValue>),
    Deny(Box<Response>),
}

/// Asks the server, and copies headers of its approval into the request.
pub async fn check(
    auth: &Auth,
    pool: &Pool,
    (client, target): (&Client, &Target),
    request: &mut Outgoing,
) -> Result<Decision, Failure> {
    let invalid =
        || Failure::Request(StatusCode::BAD_REQUEST, "invalid URL for the authorization server".into());
    let mut question = question(&auth.request, client, target, request).ok_or_else(invalid)?;
    let mut answer = Forward::within(TIMEOUT, pool, &client.state.metrics).send(&mut question).await?;
    remove_hop_by_hop(answer.headers_mut());
    let (status, headers) = (answer.status(), answer.headers());
    let cookies = headers.get_all(header::SET_COOKIE).iter().cloned();
    let cookies = match &auth.request {
        AuthRequest::Prefixed { .. } if status == StatusCode::OK => Vec::new(),
        AuthRequest::Prefixed { .. } => return Ok(Decision::Deny(answer.into())),
        AuthRequest::Fixed { .. } if status.is_success() => cookies.collect(),
        // The server can be anywhere: its response is not for the client.
        AuthRequest::Fixed { sign_in, .. } => {
            let mut refusal = match (status.as_u16(), sign_in) {
                (401, Some(url)) => response::redirect(302, target.expand(url, client)),
                (401 | 403, _) => response::local(status),
                _ => {
                    return Err(Failure::Request(
                        status,
                        format!("the authorization server responded {status}"),
                    ));
                }
            };
            copy(headers, refusal.headers_mut(), [&header::WWW_AUTHENTICATE, &header::SET_COOKIE]);
            return Ok(Decision::Deny(refusal.into()));
        }
    };
    match &auth.copied {
        Some(names) => copy(headers, &mut request.headers, names.iter().map(|name| &**name)),
        None => {
            copy(headers, &mut request.headers, headers.keys().filter(|name| !NEVER_COPIED.contains(name)))
        }
    }
    Ok(Decision::Allow(cookies))
}

fn question(style: &AuthRequest, client: &Client, target: &Target, request: &Outgoing) -> Option<Outgoing> {
    let mut headers = HeaderMap::new();
    let (method, uri) = match style {
        AuthRequest::Prefixed { prefix, headers: names } => {
            copy(&request.headers, &mut headers, ALWAYS_SENT.iter().chain(names.iter().map(|name| &**name)));
            (request.method.clone(), format!("{prefix}{}", request.target))
        }
        AuthRequest::Fixed { host, target: uri, .. } => {
            headers.clone_from(&request.headers);
            [header::CONTENT_LENGTH, header::EXPECT].iter().for_each(|name| drop(headers.remove(name)));
            headers.insert(header::HOST, HeaderValue::clone(host));
            headers.insert("x-original-method", request.method.as_str().try_into().ok()?);
            for (name, template) in [
                ("x-original-url", "$scheme://$http_host$request_uri"),
                ("x-original-uri", "$request_uri"),
                ("x-forwarded-uri", "$request_uri"),
                ("x-auth-request-redirect", "$request_uri"),
            ] {
                headers.insert(name, target.expand(template, client).try_into().ok()?);
            }
            (Method::GET, uri.clone())
        }
    };
    Some(Outgoing { method, target: uri.try_into().ok()?, headers, body: RequestBody::EMPTY })
}

/// Replaces these headers. Those that `from` lacks are removed: a client must not supply them.
fn copy<'a>(from: &HeaderMap, to: &mut HeaderMap, names: impl IntoIterator<Item = &'a HeaderName>) {
    for name in names {
        to.remove(name);
        from.get_all(name).iter().for_each(|value| _ = to.append(name, value.clone()));
    }
}
