//! A request on its way through the proxy.

use super::{
    body::RequestBody,
    origin::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, Origin, REAL_IP},
    record::Client,
};
use crate::{config::Config, hosts::Flavor, path};
use http::{
    Extensions, HeaderMap, HeaderName, HeaderValue, Method, Uri, Version,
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

/// Target of the client's request.
pub struct Target {
    pub uri: Uri,
    pub authority: HeaderValue,
    /// In lower case, without the port.
    pub host: String,
    /// Canonical.
    pub path: String,
    pub origin: Origin,
}

/// Request to a backend.
pub struct Outgoing {
    pub method: Method,
    /// Path and query.
    pub target: Uri,
    /// With `Host`.
    pub headers: HeaderMap,
    pub body: RequestBody,
    /// Has the spelling of the names of headers.
    pub extensions: Extensions,
    /// True if the name of a header has other characters than letters, digits and hyphens.
    has_unusual_names: bool,
}

impl Target {
    /// Returns `None` if the request is malformed or ambiguous.
    pub fn new(parts: &Parts, origin: Origin) -> Option<Self> {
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
        Some(Self { uri: parts.uri.clone(), authority, host, path, origin })
    }

    /// Returns `path` with the query of the request.
    pub fn with_query(&self, path: &str) -> String {
        match self.uri.query() {
            Some(query) => format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' }),
            None => path.to_owned(),
        }
    }
}

impl Outgoing {
    /// Returns `None` if the path is not valid.
    pub fn new(
        parts: Parts,
        body: RequestBody,
        target: &Target,
        client: &Client,
        config: &Config,
    ) -> Option<Self> {
        let mut headers = parts.headers;
        let accepts_trailers = tokens(&headers, &header::TE).any(|token| token == "trailers");
        remove_hop_by_hop(&mut headers);
        if accepts_trailers {
            headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
        if parts.version == Version::HTTP_2 {
            join_cookies(&mut headers);
        }
        let mut has_unusual_names = headers.keys().any(is_unusual);
        if has_unusual_names && config.flavor == Flavor::Ingress {
            // As nginx does.
            let is_allowed =
                |byte: u8| is_usual(byte) || (byte == b'_' && config.settings.allows_underscores);
            remove_where(&mut headers, |name| !name.as_str().bytes().all(is_allowed));
            has_unusual_names = config.settings.allows_underscores;
        }
        if has_unusual_names {
            let own = [FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP];
            remove_where(&mut headers, |name| is_unusual(name) && own.iter().any(|own| is_alias(name, own)));
        }
        headers.insert(header::HOST, target.authority.clone());
        target.origin.describe(&mut headers, &target.authority, client, (config.flavor, &config.settings));
        let target = match parts.uri.path_and_query() {
            Some(given) if given.path() == target.path => given.clone().into(),
            _ => target.with_query(&target.path).try_into().ok()?,
        };
        Some(Self {
            method: parts.method,
            target,
            headers,
            body,
            extensions: parts.extensions,
            has_unusual_names,
        })
    }

    /// Returns a request of the proxy itself.
    pub fn without_body(method: Method, target: Uri, headers: HeaderMap) -> Self {
        let has_unusual_names = headers.keys().any(is_unusual);
        Self {
            method,
            target,
            headers,
            body: RequestBody::EMPTY,
            extensions: Extensions::new(),
            has_unusual_names,
        }
    }

    /// Removes a header, also in the spellings that CGI and its successors map to the same variable.
    pub fn remove(&mut self, name: &HeaderName) {
        self.headers.remove(name);
        if self.has_unusual_names || is_unusual(name) {
            remove_where(&mut self.headers, |other| is_alias(other, name));
        }
    }
}

fn is_usual(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-'
}

fn is_unusual(name: &HeaderName) -> bool {
    !name.as_str().bytes().all(is_usual)
}

fn is_alias(a: &HeaderName, b: &HeaderName) -> bool {
    let variable = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'_' };
    a.as_str().bytes().map(variable).eq(b.as_str().bytes().map(variable))
}

fn remove_where(headers: &mut HeaderMap, is_removed: impl Fn(&HeaderName) -> bool) {
    let names: Vec<_> = headers.keys().filter(|name| is_removed(name)).cloned().collect();
    names.iter().for_each(|name| drop(headers.remove(name)));
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lists = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(';')).find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Returns the items of a header that is a list.
pub fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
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
