//! Files of the web console. They contain nothing about the cluster, and are served without authentication.

use bytes::Bytes;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_SECURITY_POLICY, HeaderValue, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{Method, StatusCode};

use crate::reply::{self, Reply};

/// Only the console's own scripts run. Connections to other hosts are those to an OIDC provider.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self' https:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Returns the response for a path below `/console`; `None` for other requests, and if there are no `files`.
pub fn serve(files: &[(&str, Bytes)], method: &Method, path: &str) -> Option<Reply> {
    let rest = path.strip_prefix("/console").filter(|_| matches!(*method, Method::GET | Method::HEAD))?;
    let name = rest.strip_prefix('/').filter(|name| !name.is_empty());
    let name = name.or(matches!(rest, "" | "/").then_some("index.html"))?;
    let (_, content) = files.iter().find(|(own, _)| *own == name)?;
    let content_type = match name.rsplit('.').next()? {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "application/json",
    };
    let mut reply = reply::bytes(StatusCode::OK, content_type, content.clone());
    if rest.is_empty() {
        reply = reply::text(StatusCode::FOUND, "");
        reply.headers_mut().insert(LOCATION, HeaderValue::from_static("/console/"));
    }
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    Some(reply)
}

/// Like [`serve`], and redirects a browser from `/` to the console.
pub(crate) fn serve_request(files: &[(&str, Bytes)], request: &Parts) -> Option<Reply> {
    serve(files, &request.method, if is_browser_at_root(request) { "/console" } else { request.uri.path() })
}

/// API clients do not prefer HTML, so they get the list of paths at `/`, as on Kubernetes.
fn is_browser_at_root(request: &Parts) -> bool {
    request.uri.path() == "/"
        && !request.headers.contains_key(AUTHORIZATION)
        && request.headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_browser_is_led_from_the_root_to_the_console() {
        let files = [("index.html", Bytes::new())];
        for (files, path, accept, expected) in [
            (&files[..], "/", "text/html,*/*;q=0.8", Some(StatusCode::FOUND)),
            (&files[..], "/", "*/*", None),
            (&files[..], "/api", "text/html", None),
            (&files[..0], "/", "text/html", None),
        ] {
            let (request, ()) =
                http::Request::get(path).header(ACCEPT, accept).body(()).unwrap().into_parts();
            assert_eq!(
                serve_request(files, &request).map(|reply| reply.status()),
                expected,
                "{path} {accept}"
            );
        }
    }
}
