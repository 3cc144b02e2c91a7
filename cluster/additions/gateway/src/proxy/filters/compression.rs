//! Decides which responses are compressed, as nginx does.

use crate::config::Gzip;
use crate::proxy::{http1::head::tokens, response::Response};
use http::{HeaderMap, HeaderValue, Method, header};
use http_body::Body;

pub fn accepts_gzip(method: &Method, request: &HeaderMap) -> bool {
    let is_refused =
        |parameter: &str| parameter.trim().strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0));
    method != Method::HEAD
        && tokens(request, &header::ACCEPT_ENCODING).any(|token| {
            let (name, parameter) = token.split_once(';').unwrap_or((token, ""));
            name.trim().eq_ignore_ascii_case("gzip") && !is_refused(parameter)
        })
}

pub fn compress(settings: &Gzip, is_accepted: bool, response: &mut Response) {
    let kind =
        response.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    let has_type = settings.types.iter().any(|listed| listed == "*" || listed.eq_ignore_ascii_case(kind));
    if !has_type
        || kind.starts_with("application/grpc")
        || !matches!(response.status().as_u16(), 200 | 403 | 404)
        || response.headers().contains_key(header::CONTENT_ENCODING)
        || response.body().size_hint().exact().is_some_and(|bytes| bytes < settings.least_bytes.max(1))
    {
        return;
    }
    let headers = response.headers_mut();
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    if !is_accepted {
        return;
    }
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::ACCEPT_RANGES);
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    // The bytes differ from those that a strong validator identifies.
    let strong = headers.get(header::ETAG).filter(|tag| tag.as_bytes().starts_with(b"\""));
    if let Some(weak) = strong.and_then(|tag| HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).ok())
    {
        headers.insert(header::ETAG, weak);
    }
    response.body_mut().compress(settings.level);
}
