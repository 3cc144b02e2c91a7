//! A request on its way through the proxy.

pub(crate) mod origin;

use super::{
    body::{RequestBody, Source},
    http1::{
        head::{Spellings, is_valid_target, tokens},
        incoming::Head,
    },
    record::Client,
};
use crate::{config::Config, hosts::Flavor, path};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Version,
    header::{self, CONNECTION},
};
use origin::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, Origin, REAL_IP};
use percent_encoding::{CONTROLS, percent_encode};
use std::borrow::Cow;

/// Headers that describe one connection (RFC 9110, section 7.6.1).
const HOP_BY_HOP: [HeaderName; 6] = [
    CONNECTION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::TE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

/// Headers that the proxy replaces or removes. Variables still have the values of the client.
const REPLACED: [HeaderName; 7] =
    [FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP, header::UPGRADE, CONNECTION];

/// Target of the client's request.
pub struct Target {
    /// Path and query as the client has sent them, unless the path had dot segments: backends resolve those differently.
    pub sent: Bytes,
    pub authority: HeaderValue,
    /// In lower case, without the port.
    pub host: String,
    /// Canonical. A script can change it and the query.
    pub path: String,
    pub query: Option<String>,
    pub origin: Origin,
}

/// Request to a backend.
pub struct Outgoing {
    pub method: Method,
    /// Path and query.
    pub target: Bytes,
    /// With `Host`.
    pub headers: HeaderMap,
    pub body: RequestBody,
    pub spellings: Spellings,
    /// True if the name of a header has other characters than letters, digits and hyphens.
    has_unusual_names: bool,
}

impl Target {
    /// Returns `None` if the request is malformed or ambiguous.
    pub fn new(head: &Head, origin: Origin) -> Option<Self> {
        let (named, mut sent) = split_url(&head.target)?;
        let mut hosts = head.headers.get_all(header::HOST).into_iter();
        let authority = match (named.or_else(|| head.authority.clone()), hosts.next(), hosts.next()) {
            (_, _, Some(_)) => return None,
            (Some(authority), ..) => HeaderValue::from_maybe_shared(authority).ok()?,
            (None, Some(host), _) => host.clone(),
            (None, None, _) if head.version == Version::HTTP_10 => HeaderValue::from_static("localhost"),
            (None, None, _) => return None,
        };
        // Backends disagree on whether `#` ends a path.
        if let Some(end) = memchr::memchr2(b'#', b'?', &sent).filter(|end| sent[*end] == b'#') {
            sent.truncate(end);
        }
        let host = host_name(&authority)?;
        let mut target =
            Self { sent: sent.clone(), authority, host, path: String::new(), query: None, origin };
        let text = as_text(&sent);
        target.set_path(&text)?;
        let given = text.split('?').next().unwrap_or_default();
        if given != target.path && path::has_dot_segment(given) {
            let query = &sent[memchr::memchr(b'?', &sent).unwrap_or(sent.len())..];
            target.sent = [target.path.as_bytes(), query].concat().into();
        }
        Some(target)
    }

    /// Sets the path and the query. Returns `None` if the path is not valid.
    pub fn set_path(&mut self, text: &str) -> Option<()> {
        let (path, query) = text.split_once('?').map_or((text, None), |(path, query)| (path, Some(query)));
        (self.path, self.query) = (path::canonical(path)?.into_owned(), query.map(str::to_owned));
        Some(())
    }

    /// Returns `path` with the query of the request.
    pub fn with_query(&self, path: &str) -> String {
        match &self.query {
            Some(query) => format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' }),
            None => path.to_owned(),
        }
    }
}

/// Splits a target into its authority, if it is a URL, and its path with the query.
fn split_url(target: &Bytes) -> Option<(Option<Bytes>, Bytes)> {
    if target.starts_with(b"/") {
        return Some((None, target.clone()));
    }
    let start = memchr::memmem::find(target, b"://")
        .filter(|end| target[..*end].iter().all(u8::is_ascii_alphabetic))?;
    let mut rest = target.slice(start + "://".len()..);
    let authority = rest.split_to(memchr::memchr2(b'/', b'?', &rest).unwrap_or(rest.len()));
    Some((Some(authority), if rest.starts_with(b"/") { rest } else { [b"/", &rest[..]].concat().into() }))
}

fn host_name(authority: &HeaderValue) -> Option<String> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:[]%".contains(&byte);
    let text = authority.to_str().ok().filter(|text| text.bytes().all(is_valid))?;
    let end = if text.starts_with('[') { text.find(']')? + 1 } else { text.find(':').unwrap_or(text.len()) };
    let (host, port) = text.split_at(end);
    let has_valid_port = port.is_empty() || port.strip_prefix(':')?.bytes().all(|byte| byte.is_ascii_digit());
    (has_valid_port && !host.is_empty()).then(|| host.trim_end_matches('.').to_ascii_lowercase())
}

/// Returns a target as text. Unless it is UTF-8, its bytes beyond ASCII are percent-encoded.
pub fn as_text(target: &[u8]) -> Cow<'_, str> {
    str::from_utf8(target).map_or_else(|_| percent_encode(target, CONTROLS).into(), Cow::from)
}

/// Checks a path with its query that was made from parts of the request. `None` if they form a dot segment or a space.
pub fn checked_target(changed: String) -> Option<String> {
    let changed = if changed.starts_with('/') { changed } else { format!("/{changed}") };
    let path = changed.split('?').next().unwrap_or_default();
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    let is_safe = !path::comparable(path).split('/').any(is_dots) && path::canonical(path).is_some();
    (is_safe && !path.contains('#') && is_valid_target(changed.as_bytes())).then_some(changed)
}

impl Outgoing {
    /// Returns the request with the headers of the client. [`Self::prepare`] changes them.
    pub fn new(head: Head, body: Option<Source>, target: &Target) -> Self {
        let Head { method, version, mut headers, spellings, .. } = head;
        if version == Version::HTTP_2 {
            join_cookies(&mut headers);
        }
        Self {
            body: RequestBody::new(body),
            spellings,
            ..Self::without_body(method, target.sent.clone(), headers)
        }
    }

    /// Returns a request of the proxy itself.
    pub fn without_body(method: Method, target: Bytes, headers: HeaderMap) -> Self {
        let has_unusual_names = headers.keys().any(is_unusual);
        let spellings = Spellings::default();
        Self { method, target, headers, body: RequestBody::EMPTY, spellings, has_unusual_names }
    }

    /// Removes the headers of the client's connection, and describes the client. Returns the values that were replaced.
    pub fn prepare(
        &mut self,
        (target, client): (&Target, &Client),
        config: &Config,
        keeps_unusual_names: bool,
    ) -> Vec<(HeaderName, HeaderValue)> {
        let headers = &mut self.headers;
        let replaced = headers.iter().filter(|(name, _)| REPLACED.contains(name));
        let replaced = replaced.map(|(name, value)| (name.clone(), value.clone())).collect();
        let accepts_trailers = tokens(headers, &header::TE).any(|token| token == "trailers");
        remove_hop_by_hop(headers);
        // The proxy has answered it.
        headers.remove(header::EXPECT);
        if accepts_trailers {
            headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
        if self.has_unusual_names && config.flavor == Flavor::Ingress && !keeps_unusual_names {
            // As nginx does.
            let is_allowed =
                |byte: u8| is_usual(byte) || (byte == b'_' && config.settings.allows_underscores);
            remove_where(headers, |name| !name.as_str().bytes().all(is_allowed));
            self.has_unusual_names = config.settings.allows_underscores;
        }
        if self.has_unusual_names {
            remove_where(headers, |name| is_unusual(name) && REPLACED.iter().any(|own| is_alias(name, own)));
        }
        headers.insert(header::HOST, target.authority.clone());
        target.origin.describe(headers, &target.authority, client, (config.flavor, &config.settings));
        replaced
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
    let pairs =
        headers.get_all(header::COOKIE).into_iter().flat_map(|list| list.as_bytes().split(|b| *b == b';'));
    pairs.flat_map(str::from_utf8).find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Returns whether a variable for this header has the value from before [`Outgoing::prepare`].
pub fn is_replaced(name: &str) -> bool {
    REPLACED.iter().any(|replaced| replaced.as_str().eq_ignore_ascii_case(name))
}

/// Returns the protocol that an HTTP/1 request wants to switch to. ingress-nginx needs no `Connection: upgrade`.
pub fn requested_upgrade(head: &Head, flavor: Flavor) -> Option<HeaderValue> {
    let protocol = head.headers.get(header::UPGRADE).filter(|protocol| may_switch_to(protocol))?;
    let is_requested = tokens(&head.headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let is_allowed = match head.version {
        Version::HTTP_11 => is_requested || flavor == Flavor::Ingress,
        version => version == Version::HTTP_10 && flavor == Flavor::Ingress,
    };
    is_allowed.then(|| protocol.clone())
}

/// Returns false for the forms of HTTP: their requests would bypass the rules.
pub fn may_switch_to(protocol: &HeaderValue) -> bool {
    let name = protocol.to_str().unwrap_or_default().to_ascii_lowercase();
    !name.is_empty() && !["h2", "http/", "tls/"].iter().any(|refused| name.contains(refused))
}

pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let is_name =
        |token: &&str| !token.eq_ignore_ascii_case("keep-alive") && !token.eq_ignore_ascii_case("close");
    let named: Vec<HeaderName> = tokens(headers, &CONNECTION).filter(is_name).flat_map(str::parse).collect();
    named.iter().for_each(|name| drop(headers.remove(name)));
    remove_where(headers, |name| HOP_BY_HOP.contains(name));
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
