//! Headers forwarded between clients and backends: never hop-by-hop headers or credentials, and the user only as
//! authenticated by this server.

use http::HeaderMap;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, EXPECT, HOST, HeaderName, HeaderValue, PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::authn::request_header;
use api::User;
use api::meta::OWNERSHIP_ONLY_HEADER;

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");
const FENCE: HeaderName = HeaderName::from_static(api::well_known::EPOCH_HEADER);

/// Hop-by-hop headers (RFC 9110, section 7.6.1), besides those listed in `Connection`.
const HOP_BY_HOP: [HeaderName; 9] = [
    CONNECTION,
    PROXY_CONNECTION,
    KEEP_ALIVE,
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Percent-encoding of the keys of extra attributes in header names: all characters except those allowed in a header
/// name.
const EXTRA_KEY_ENCODE_SET: AsciiSet = NON_ALPHANUMERIC
    .remove(b'!')
    .remove(b'#')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'*')
    .remove(b'+')
    .remove(b'-')
    .remove(b'.')
    .remove(b'^')
    .remove(b'_')
    .remove(b'`')
    .remove(b'|')
    .remove(b'~');

/// A user attribute that cannot be represented in a header.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the {what} {value:?} contains characters that are not allowed in a header")]
pub(super) struct InvalidHeaderValue {
    what: &'static str,
    value: String,
}

/// Returns the request headers for the backend. `upgrade`: the connection is to be upgraded.
pub(super) fn outgoing(
    from: &HeaderMap,
    user: &User,
    upgrade: bool,
) -> Result<HeaderMap, InvalidHeaderValue> {
    let connection_headers = connection_headers(from);
    let mut headers = HeaderMap::with_capacity(from.len() + 8);
    for (name, value) in from {
        // `Content-Length` is set anew for the forwarded body.
        let dropped = HOP_BY_HOP.contains(name)
            || [HOST, AUTHORIZATION, CONTENT_LENGTH, EXPECT, FENCE].contains(name)
            || name == OWNERSHIP_ONLY_HEADER
            || name.as_str().starts_with("impersonate-")
            || request_header::is_identity_header(name)
            || connection_headers.contains(name);
        if !dropped {
            headers.append(name, value.clone());
        }
    }
    if upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        for value in from.get_all(UPGRADE) {
            headers.append(UPGRADE, value.clone());
        }
    }
    add_user_headers(&mut headers, user)?;
    Ok(headers)
}

/// Returns the response headers for the client. CORS headers are set only by this server.
pub(super) fn incoming(from: &HeaderMap, upgrade: bool) -> HeaderMap {
    let connection_headers = connection_headers(from);
    let mut headers = HeaderMap::with_capacity(from.len());
    for (name, value) in from {
        let kept = upgrade && [CONNECTION, UPGRADE].contains(name);
        let dropped = HOP_BY_HOP.contains(name)
            || connection_headers.contains(name)
            || name.as_str().starts_with("access-control-");
        if kept || !dropped {
            headers.append(name, value.clone());
        }
    }
    headers
}

/// Adds the authenticated user as `X-Remote-*` headers.
fn add_user_headers(headers: &mut HeaderMap, user: &User) -> Result<(), InvalidHeaderValue> {
    let mut add = |name: &str, what: &'static str, value: &str| {
        let invalid = || InvalidHeaderValue { what, value: value.to_owned() };
        // A parser that trims whitespace would read another user.
        if value.trim() != value {
            return Err(invalid());
        }
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        headers.append(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?);
        Ok(())
    };
    add(request_header::USER, "user", &user.name)?;
    if !user.uid.is_empty() {
        add(request_header::UID, "uid", &user.uid)?;
    }
    for group in &user.groups {
        add(request_header::GROUP, "group", group)?;
    }
    for (key, values) in &user.extra {
        let name = format!("{}{}", request_header::EXTRA, utf8_percent_encode(key, &EXTRA_KEY_ENCODE_SET));
        for value in values {
            add(&name, "extra", value)?;
        }
    }
    Ok(())
}

/// Returns the header names listed in `Connection`.
fn connection_headers(headers: &HeaderMap) -> Vec<HeaderName> {
    let values = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let names = values.flat_map(|value| value.split(','));
    names.filter_map(|name| HeaderName::from_bytes(name.trim().as_bytes()).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
            headers.append(name, HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    fn shown(headers: &HeaderMap) -> Vec<String> {
        let mut all: Vec<String> =
            headers.iter().map(|(n, v)| format!("{n}: {}", String::from_utf8_lossy(v.as_bytes()))).collect();
        all.sort();
        all
    }

    #[test]
    fn identity_headers_of_clients_are_replaced() {
        let untrusted = headers(&[
            ("X-Remote-User", "root"),
            ("X_Remote_User", "root"),
            ("X-Remote-Group", "system:masters"),
            ("x-remote_group", "system:masters"),
            ("X-Remote-Extra-Scopes", "all"),
            ("Impersonate-User", "root"),
            ("Authorization", "Bearer secret"),
            ("Proxy-Authorization", "Basic secret"),
            ("Connection", "close, X-Custom, x-remote-user, ,;"),
            ("X-Custom", "of this hop"),
            ("Keep-Alive", "timeout=5"),
            ("TE", "trailers"),
            ("Trailer", "x"),
            ("Transfer-Encoding", "chunked"),
            ("Content-Length", "7"),
            ("Expect", "100-continue"),
            ("Upgrade", "h2c"),
            ("Host", "example.com"),
            (OWNERSHIP_ONLY_HEADER, "true"),
            ("Accept", "application/json"),
        ]);
        let mut ada = User::new("ada", &["devs", "system:authenticated"]);
        ada.uid = "7".to_owned();
        ada.extra.insert("example.com/a b".to_owned(), vec!["x".to_owned(), "y".to_owned()]);
        let expected = [
            "accept: application/json",
            "x-remote-extra-example.com%2fa%20b: x",
            "x-remote-extra-example.com%2fa%20b: y",
            "x-remote-group: devs",
            "x-remote-group: system:authenticated",
            "x-remote-uid: 7",
            "x-remote-user: ada",
        ];
        assert_eq!(shown(&outgoing(&untrusted, &ada, false).unwrap()), expected);
    }

    #[test]
    fn upgrade_requests_keep_only_upgrade_headers() {
        let asked = headers(&[
            ("Connection", "Upgrade, X-Remote-User"),
            ("Upgrade", "websocket"),
            ("Sec-WebSocket-Protocol", "v5.channel.k8s.io"),
        ]);
        let expected = [
            "connection: Upgrade",
            "sec-websocket-protocol: v5.channel.k8s.io",
            "upgrade: websocket",
            "x-remote-user: ada",
        ];
        assert_eq!(shown(&outgoing(&asked, &User::new("ada", &[]), true).unwrap()), expected);
    }

    #[test]
    fn invalid_user_names_are_rejected() {
        for name in ["root\r\nx-remote-group: system:masters", " root", "root\t", "a\u{0}b"] {
            assert!(outgoing(&HeaderMap::new(), &User::new(name, &[]), false).is_err(), "{name:?}");
            assert!(outgoing(&HeaderMap::new(), &User::new("a", &[name]), false).is_err(), "{name:?}");
        }
        let umlaut = outgoing(&HeaderMap::new(), &User::new("jörg", &[]), false).unwrap();
        assert_eq!(umlaut["x-remote-user"].as_bytes(), "jörg".as_bytes());
    }

    #[test]
    fn hop_by_hop_response_headers_are_removed() {
        let answer = headers(&[
            ("Connection", "keep-alive, X-Hop"),
            ("X-Hop", "1"),
            ("Keep-Alive", "timeout=5"),
            ("Access-Control-Allow-Origin", "*"),
            ("Upgrade", "h2c"),
            ("Content-Type", "application/json"),
        ]);
        assert_eq!(shown(&incoming(&answer, false)), ["content-type: application/json"]);
        assert_eq!(incoming(&answer, true).len(), 3);
    }
}
