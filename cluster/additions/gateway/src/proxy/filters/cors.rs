//! Cross-origin resource sharing.

use crate::config::Cors;
use crate::proxy::response::Response;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header::*};

/// Returns the response to a preflight request, without the headers that [`add_headers`] adds to all responses.
pub fn preflight(cors: &Cors, method: &Method, request: &HeaderMap) -> Option<Response> {
    if method != Method::OPTIONS || !request.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let origin = request.get(ORIGIN)?;
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    if !is_allowed(cors, origin) {
        return Some(response);
    }
    for (allowed, requested, name) in [
        (&cors.methods, ACCESS_CONTROL_REQUEST_METHOD, ACCESS_CONTROL_ALLOW_METHODS),
        (&cors.headers, ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_ALLOW_HEADERS),
    ] {
        // With credentials, browsers take a `*` literally.
        let value = if allowed.text() == "*" { request.get(requested) } else { Some(&**allowed) };
        response
            .headers_mut()
            .extend(value.filter(|value| !value.is_empty()).map(|value| (name, value.clone())));
    }
    response.headers_mut().insert(ACCESS_CONTROL_MAX_AGE, cors.max_age_seconds.into());
    Some(response)
}

pub fn add_headers(cors: &Cors, origin: Option<&HeaderValue>, response: &mut HeaderMap) {
    response.append(VARY, HeaderValue::from_static("Origin"));
    response.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
    response.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
    let Some(origin) = origin.filter(|origin| is_allowed(cors, origin)) else { return };
    response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    if cors.credentials {
        response.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
    let exposed = match cors.exposed.text() {
        "" => None,
        "*" if cors.credentials => {
            response.keys().map(HeaderName::as_str).collect::<Vec<_>>().join(", ").parse().ok()
        }
        _ => Some(HeaderValue::clone(&cors.exposed)),
    };
    response.extend(exposed.map(|names| (ACCESS_CONTROL_EXPOSE_HEADERS, names)));
}

fn is_allowed(cors: &Cors, origin: &HeaderValue) -> bool {
    let Ok(origin) = origin.to_str() else { return false };
    cors.origins.iter().any(|allowed| match allowed.split_once('*') {
        None => allowed == origin,
        Some(("", "")) => true,
        Some((start, end)) => {
            let labels = origin.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
            labels.is_some_and(|labels| !labels.is_empty() && !labels.contains([':', '/', '@']))
        }
    })
}
