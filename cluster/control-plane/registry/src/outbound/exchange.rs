//! One request as client-go sends it: with its redirects, and again if the server asks for that.

use std::time::Duration;

use api::Status;
use api::reviews::{self, Head};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, LOCATION, RETRY_AFTER};
use http::{Method, Request, Response};
use https::{Client, HttpsError, Url};

/// Maximum number of requests in a chain of redirects.
const MAX_HOPS: usize = 10;
/// Maximum number of repetitions after `Retry-After`.
const MAX_RETRIES: usize = 10;

/// The redirects that a request follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Redirects {
    /// 301, 302 and 303 lead to a GET without a body.
    All,
    /// Only 307 and 308: the success of a GET does not show that the body has arrived.
    WithBody,
}

/// Returns the last response, of at most `limit` bytes. The caller limits the time.
pub(crate) async fn exchange(
    client: &Client,
    request: Request<Bytes>,
    redirects: Redirects,
    limit: usize,
) -> Result<Response<Bytes>, HttpsError> {
    for _ in 0..MAX_RETRIES {
        let response = follow(client, request.clone(), redirects, limit).await?;
        match (response.status().as_u16(), retry_after(&response)) {
            (429 | 500.., Some(seconds)) => tokio::time::sleep(Duration::from_secs(seconds.into())).await,
            _ => return Ok(response),
        }
    }
    follow(client, request, redirects, limit).await
}

/// Returns the body of the response to a review, or its error.
pub(crate) fn review_body(response: Response<Bytes>) -> Result<Bytes, Status> {
    let (code, retry_after) = (response.status().as_u16(), retry_after(&response));
    let content_type = &header(&response, CONTENT_TYPE);
    reviews::check(&Head { code, content_type, retry_after }, response.body()).map(|()| response.into_body())
}

async fn follow(
    client: &Client,
    mut request: Request<Bytes>,
    redirects: Redirects,
    limit: usize,
) -> Result<Response<Bytes>, HttpsError> {
    for _ in 0..MAX_HOPS {
        let response = client.send(request.clone(), limit).await?;
        let location = header(&response, LOCATION);
        match response.status().as_u16() {
            _ if location.is_empty() => return Ok(response),
            307 | 308 => {}
            301..=303 if redirects == Redirects::All => {
                (*request.method_mut(), *request.body_mut()) = (Method::GET, Bytes::new());
                request.headers_mut().remove(CONTENT_TYPE);
            }
            _ => return Ok(response),
        }
        redirect(&mut request, &location)?;
    }
    Err(HttpsError::Transport(format!("stopped after {MAX_HOPS} redirects")))
}

/// Points a request to a new location. As in Go's `net/http`, its token stays within the host and its subdomains.
fn redirect(request: &mut Request<Bytes>, location: &str) -> Result<(), HttpsError> {
    let invalid = |why: &dyn std::fmt::Display| {
        HttpsError::Invalid(format!(
            "cannot follow the redirect to {:?}: {why}",
            https::redact_password(location)
        ))
    };
    let old = Url::parse(&request.uri().to_string()).map_err(|error| invalid(&error))?;
    let new = old.join(location).map_err(|error| invalid(&error))?;
    *request.uri_mut() = new.as_str().parse().map_err(|error| invalid(&error))?;
    https::host_and_port(request.uri()).map_err(|why| invalid(&why))?;
    if new.origin() != old.origin() {
        request.headers_mut().remove(HOST);
    }
    let is_subdomain =
        new.domain().zip(old.domain()).is_some_and(|(new, old)| new.ends_with(&format!(".{old}")));
    if new.host() != old.host() && !is_subdomain {
        request.headers_mut().remove(AUTHORIZATION);
    }
    Ok(())
}

/// Returns `Retry-After` in seconds. client-go ignores a date.
fn retry_after(response: &Response<Bytes>) -> Option<u32> {
    let seconds: i64 = header(response, RETRY_AFTER).parse().ok()?;
    Some(seconds.max(0).try_into().unwrap_or(u32::MAX))
}

fn header(response: &Response<Bytes>, name: HeaderName) -> String {
    response
        .headers()
        .get(name)
        .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_keep_tokens_within_the_domain_and_bodies_within_tls() {
        for (location, expected) in [
            ("c/?d", Some(("https://a.example/b/c/?d", true, true))),
            ("https://A.example/", Some(("https://a.example/", true, true))),
            ("https://a.example:1/", Some(("https://a.example:1/", true, false))),
            ("//x.a.example/", Some(("https://x.a.example/", true, false))),
            ("https://xa.example/", Some(("https://xa.example/", false, false))),
            ("https://example/", Some(("https://example/", false, false))),
            ("http://a.example/", None),
            ("https://u:p@a.example/", None),
        ] {
            let request =
                Request::post("https://a.example:443/b/c").header(AUTHORIZATION, "t").header(HOST, "h");
            let mut request = request.body(Bytes::new()).unwrap();
            let is_followed = redirect(&mut request, location).is_ok();
            let (url, headers) = (request.uri().to_string(), request.headers());
            let found = (url.as_str(), headers.contains_key(AUTHORIZATION), headers.contains_key(HOST));
            assert_eq!(is_followed.then_some(found), expected, "{location}");
        }
    }
}
