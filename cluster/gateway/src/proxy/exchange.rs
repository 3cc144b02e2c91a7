//! A request on its way through the proxy.

use super::{body::RequestBody, record::Client};
use crate::{path, variables::Variables};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Uri, Version,
    header::{self, CONNECTION},
    request::Parts,
    uri::Authority,
};

/// Headers that describe one connection (RFC 9110, section 7.6.1).
const HOP_BY_HOP: [HeaderName; 6] = [
    CONNECTION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::TE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Target of the client's request.
pub struct Target {
    pub uri: Uri,
    pub authority: HeaderValue,
    /// In lower case, without the port.
    pub host: String,
    /// Canonical.
    pub path: String,
}

/// Request to a backend.
pub struct Outgoing {
    pub method: Method,
    /// Path and query.
    pub target: Uri,
    /// With `Host`.
    pub headers: HeaderMap,
    pub body: RequestBody,
}

impl Target {
    /// Returns `None` if the request is malformed or ambiguous.
    pub fn new(parts: &Parts) -> Option<Self> {
        let mut hosts = parts.headers.get_all(header::HOST).into_iter();
        let authority = match (parts.uri.authority(), hosts.next(), hosts.next()) {
            (_, _, Some(_)) => return None,
            (Some(authority), ..) => authority.as_str().try_into().ok()?,
            (None, Some(host), _) => host.clone(),
            (None, None, _) if parts.version == Version::HTTP_10 => HeaderValue::from_static("localhost"),
            (None, None, _) => return None,
        };
        let parsed = Authority::try_from(authority.as_bytes()).ok().filter(|a| !a.as_str().contains('@'))?;
        let host = parsed.host().trim_end_matches('.').to_ascii_lowercase();
        let path = path::canonical(parts.uri.path())?.into_owned();
        Some(Self { uri: parts.uri.clone(), authority, host, path })
    }

    /// Returns `path` with the query of the request.
    pub fn with_query(&self, path: &str) -> String {
        match self.uri.query() {
            Some(query) => format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' }),
            None => path.to_owned(),
        }
    }

    /// Expands a template whose variables the controller has checked.
    pub fn expand(&self, template: &str, client: &Client) -> String {
        let (authority, target) = (self.authority.to_str().unwrap_or_default(), self.with_query(&self.path));
        let variables = Variables { scheme: client.scheme(), host: &self.host, authority, target: &target };
        variables.expand(template).unwrap_or_default()
    }
}

impl Outgoing {
    /// Returns `None` if the path is not valid.
    pub fn new(parts: Parts, body: RequestBody, target: &Target, client: &Client) -> Option<Self> {
        let mut headers = parts.headers;
        let accepts_trailers = tokens(&headers, &header::TE).any(|token| token == "trailers");
        remove_hop_by_hop(&mut headers);
        if accepts_trailers {
            headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
        if parts.version == Version::HTTP_2 {
            join_cookies(&mut headers);
        }
        // Clients cannot be trusted with these.
        headers.remove(header::FORWARDED);
        headers.reserve(5);
        headers.insert(header::HOST, target.authority.clone());
        headers.insert(FORWARDED_FOR, client.headers.0.clone());
        headers.insert(REAL_IP, client.headers.0.clone());
        headers.insert(FORWARDED_HOST, target.authority.clone());
        headers.insert(FORWARDED_PORT, client.headers.1.clone());
        headers.insert(FORWARDED_PROTO, HeaderValue::from_static(client.scheme()));
        let target = match parts.uri.path_and_query() {
            Some(given) if given.path() == target.path => given.clone().into(),
            _ => target.with_query(&target.path).try_into().ok()?,
        };
        Some(Self { method: parts.method, target, headers, body })
    }
}

/// Returns the items of a header that is a list.
fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Returns the protocol that an HTTP/1.1 request wants to switch to. Not HTTP/2: its requests would bypass the rules.
pub fn requested_upgrade(parts: &Parts) -> Option<HeaderValue> {
    let protocol = parts.headers.get(header::UPGRADE)?;
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    let is_requested = tokens(&parts.headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let is_allowed = !["h2", "http/", "tls/"].iter().any(|refused| name.contains(refused));
    (is_requested && is_allowed && parts.version == Version::HTTP_11).then(|| protocol.clone())
}

pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if !headers.keys().any(|name| HOP_BY_HOP.contains(name)) {
        return;
    }
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    let named = tokens(headers, &CONNECTION).filter(|token| !token.eq_ignore_ascii_case("keep-alive"));
    let named: Vec<HeaderName> = named.filter_map(|token| token.parse().ok()).collect();
    named.iter().chain(&HOP_BY_HOP).for_each(|name| drop(headers.remove(name)));
}

/// HTTP/2 splits the cookies into several headers; HTTP/1 allows only one.
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}
