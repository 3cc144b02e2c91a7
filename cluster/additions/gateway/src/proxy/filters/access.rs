//! Enforces restrictions. Each function returns the response for a request that it refuses.

use super::auth;
use crate::proxy::{
    context::Context,
    exchange::Outgoing,
    record::Handshake,
    response::{self, Response, local},
};
use crate::{
    certificates,
    client_certificates::distinguished_name,
    config::{ClientCertificate, Filter},
    pattern::Meter,
};
use http::{HeaderName, HeaderValue, StatusCode, header};
use ipnet::IpNet;
use std::{net::IpAddr, sync::Arc};

/// Headers that describe the client's certificate: the result, its subject, its issuer, and itself.
const CERTIFICATE_HEADERS: [&str; 4] =
    ["ssl-client-verify", "ssl-client-subject-dn", "ssl-client-issuer-dn", "ssl-client-cert"];

pub fn is_admitted(allow: &[IpNet], deny: &[IpNet], client: IpAddr) -> bool {
    let is_in = |ranges: &[IpNet]| ranges.iter().any(|range| range.contains(&client));
    (allow.is_empty() || is_in(allow)) && !is_in(deny)
}

/// Enforces a restriction that may have to wait.
pub async fn authorize(
    context: &mut Context<'_>,
    filter: &Filter,
    request: &mut Outgoing,
) -> Option<Response> {
    let alternatives = if let Filter::Any(filters) = filter { filters } else { std::slice::from_ref(filter) };
    let mut refusal: Option<Response> = None;
    for filter in alternatives {
        let Some(response) = check(context, context.routing.config.filter(filter), request).await else {
            refusal = None;
            break;
        };
        // A request for credentials is more useful than a 403.
        refusal = refusal.filter(|earlier| earlier.status() != StatusCode::FORBIDDEN).or(Some(response));
    }
    // Headers that belong to an alternative must not come from the client when another one admits it.
    for filter in alternatives {
        match context.routing.config.filter(filter) {
            Filter::BasicAuth(_) => context.authorization = request.headers.remove(header::AUTHORIZATION),
            Filter::Auth(auth) if context.approval.is_none() => {
                auth.copied.iter().flatten().for_each(|name| request.remove(name));
            }
            _ => {}
        }
    }
    refusal
}

async fn check(context: &mut Context<'_>, filter: &Filter, request: &mut Outgoing) -> Option<Response> {
    match filter {
        Filter::Auth(auth) => auth::check(auth, context, request).await.unwrap_or_else(|failure| {
            context.error = Some(format!("authorization: {failure}"));
            Some(local(StatusCode::INTERNAL_SERVER_ERROR))
        }),
        Filter::BasicAuth(auth) => {
            let namespace = context.rule.route.split('/').nth(1).unwrap_or_default();
            let authorization = request.headers.get(header::AUTHORIZATION);
            if context.client.state.logins.is_valid(auth, namespace, authorization).await {
                return None;
            }
            let mut response = local(StatusCode::UNAUTHORIZED);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::clone(&auth.challenge));
            Some(response)
        }
        Filter::Sources { allow, deny } if is_admitted(allow, deny, context.target.origin.address) => None,
        _ => Some(local(StatusCode::FORBIDDEN)),
    }
}

/// Sets the variables that describe the client's certificate. Returns whether the client is admitted with it.
pub fn describe_certificate(context: &mut Context<'_>, wanted: &ClientCertificate) -> bool {
    let presented = context.client.tls.as_ref().filter(|handshake| !handshake.certificates.is_empty());
    let (status, is_admitted) = match presented.map(|handshake| verify(handshake, wanted)) {
        None => ("NONE".to_owned(), wanted.admits_missing),
        Some(Ok(())) => ("SUCCESS".to_owned(), true),
        Some(Err(why)) => (format!("FAILED:{why}"), wanted.admits_invalid),
    };
    let parsed = presented.and_then(|handshake| certificates::parse(&handshake.certificates[0]).ok());
    let [subject, issuer] =
        parsed.map(|parsed| [parsed.subject(), parsed.issuer()].map(distinguished_name)).unwrap_or_default();
    context.certificate = Some([status, subject, issuer].into());
    is_admitted
}

pub fn check_certificate(
    context: &mut Context<'_>,
    wanted: &ClientCertificate,
    request: &mut Outgoing,
) -> Option<Response> {
    let names = CERTIFICATE_HEADERS.map(HeaderName::from_static);
    names.iter().for_each(|name| request.remove(name));
    let is_admitted = describe_certificate(context, wanted);
    let properties @ [status, subject, _] =
        context.certificate.as_deref().expect("it has just been described");
    if !is_admitted {
        context.error = Some(format!("client certificate: {status}"));
        return Some(match &wanted.error_page {
            Some(url) => response::redirect(302, context.expand(url, request)),
            None => response::with_text(
                StatusCode::BAD_REQUEST,
                "400 A valid client certificate is required\n".into(),
            ),
        });
    }
    if wanted
        .subject
        .as_ref()
        .is_some_and(|pattern| pattern.is_match(subject.as_bytes(), &mut Meter::default()) != Ok(true))
    {
        return Some(local(StatusCode::FORBIDDEN));
    }
    let pem = wanted.is_passed.then(|| context.certificate_pem()).flatten();
    for (name, value) in names.into_iter().zip(properties.iter().chain(&pem)) {
        let value = HeaderValue::try_from(value).ok().filter(|value| !value.is_empty());
        request.headers.extend(value.map(|value| (name, value)));
    }
    None
}

/// Verifies once for each connection and table.
fn verify(handshake: &Handshake, wanted: &ClientCertificate) -> Result<(), String> {
    let mut last = handshake.verified.lock();
    last.take_if(|(authorities, depth, _)| {
        !Arc::ptr_eq(authorities, &wanted.authorities) || *depth != wanted.depth
    });
    let verify = || wanted.authorities.verify(&handshake.certificates, wanted.depth);
    last.get_or_insert_with(|| (Arc::clone(&wanted.authorities), wanted.depth, verify())).2.clone()
}
