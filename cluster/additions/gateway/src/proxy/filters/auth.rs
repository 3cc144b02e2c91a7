//! Authorization of requests by an HTTP server.

use super::script::{self, Outcome};
use crate::config::{Auth, AuthRequest};
use crate::proxy::{
    context::Context,
    exchange::{
        Outgoing,
        origin::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PROTO},
        remove_hop_by_hop,
    },
    forward::{Failure, Forward},
    http1::head::is_valid_target,
    response::{self, Response},
};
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

/// Headers in which ingress-nginx and Traefik describe the request, with their templates.
const DESCRIPTIONS: [(&str, &str); 6] = [
    ("x-original-method", "$request_method"),
    ("x-forwarded-method", "$request_method"),
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-original-uri", "$request_uri"),
    ("x-forwarded-uri", "$request_uri"),
    ("x-auth-request-redirect", "$request_uri"),
];

/// Asks the server. Returns the response if it refuses, and otherwise copies headers of its approval into the request.
pub async fn check(
    auth: &Auth,
    context: &mut Context<'_>,
    request: &mut Outgoing,
) -> Result<Option<Response>, Failure> {
    let mut answer = ask(auth, context, request).await?;
    remove_hop_by_hop(answer.headers_mut());
    let status = answer.status();
    let headers = answer.headers();
    match &auth.request {
        AuthRequest::Prefixed { .. } if status == StatusCode::OK => {}
        AuthRequest::Prefixed { .. } if status.is_informational() => {
            return Ok(Some(response::with_code(502)));
        }
        AuthRequest::Prefixed { .. } => return Ok(Some(answer)),
        AuthRequest::Fixed { .. } if status.is_success() => {
            context.cookies.extend(headers.get_all(header::SET_COOKIE).iter().cloned());
        }
        // The server can be anywhere: its response is not for the client.
        AuthRequest::Fixed { sign_in, .. } => {
            let mut refusal = match (status.as_u16(), sign_in) {
                (401, Some(url)) => response::redirect(302, context.expand(url, request)),
                (401 | 403, _) => response::local(status),
                _ => {
                    return Err(Failure::Request(
                        status,
                        format!("the authorization server responded {status}"),
                    ));
                }
            };
            copy(headers, refusal.headers_mut(), [&header::WWW_AUTHENTICATE, &header::SET_COOKIE]);
            return Ok(Some(refusal));
        }
    }
    let names: Vec<_> = match &auth.copied {
        Some(names) => names.iter().map(|name| &**name).collect(),
        None => headers.keys().filter(|name| !NEVER_COPIED.contains(name)).collect(),
    };
    // Also those that the approval lacks: a client must not supply them.
    names.iter().for_each(|name| request.remove(name));
    copy(headers, &mut request.headers, names);
    context.approval = Some(answer.into_parts().0.headers);
    Ok(None)
}

/// Returns the response of the server, or that of the script which stands in for it.
async fn ask(auth: &Auth, context: &mut Context<'_>, request: &mut Outgoing) -> Result<Response, Failure> {
    if let AuthRequest::Fixed { script: Some(script), .. } = auth.request {
        let block_headers = context.block_headers;
        let outcome = script::run(context, script, request);
        context.block_headers = block_headers;
        let outcome = outcome.map_err(|status| Failure::Request(status, "the snippet has failed".into()))?;
        if let Outcome::Answered(response) = outcome {
            return Ok(*response);
        }
    }
    let invalid =
        || Failure::Request(StatusCode::BAD_REQUEST, "invalid URL for the authorization server".into());
    let question =
        question(&auth.request, context, request).filter(|question| is_valid_target(&question.target));
    let pool = context.routing.pool(auth.upstream);
    Forward::within(TIMEOUT, &pool, &context.client.state.metrics)
        .send(&mut question.ok_or_else(invalid)?)
        .await
}

fn question(style: &AuthRequest, context: &Context<'_>, request: &Outgoing) -> Option<Outgoing> {
    match style {
        AuthRequest::Prefixed { prefix, headers: names } => {
            let mut headers = HeaderMap::new();
            copy(&request.headers, &mut headers, ALWAYS_SENT.iter().chain(names.iter().map(|name| &**name)));
            let target = [prefix.as_bytes(), &request.target].concat().into();
            Some(Outgoing::without_body(request.method.clone(), target, headers))
        }
        AuthRequest::Fixed { host, target, method, headers, .. } => {
            let method = method.as_ref().map_or(Some(Method::GET), |method| method.parse().ok())?;
            let target = context.expand(target, request)?.into();
            let mut question = Outgoing::without_body(method, target, request.headers.clone());
            question.remove(&header::CONTENT_LENGTH);
            question.headers.insert(header::HOST, HeaderValue::clone(host));
            let descriptions =
                DESCRIPTIONS.into_iter().map(|(name, text)| (HeaderName::from_static(name), text));
            for (name, template) in
                descriptions.chain(headers.iter().map(|(name, text)| ((**name).clone(), &**text)))
            {
                question.remove(&name);
                question.headers.extend(context.header_value(template, request)?.map(|value| (name, value)));
            }
            Some(question)
        }
    }
}

/// Replaces these headers.
fn copy<'a>(from: &HeaderMap, to: &mut HeaderMap, names: impl IntoIterator<Item = &'a HeaderName>) {
    for name in names {
        to.remove(name);
        from.get_all(name).iter().for_each(|value| _ = to.append(name, value.clone()));
    }
}
