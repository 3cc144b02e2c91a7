//! Front proxies (request header authentication): a client with a certificate of the front-proxy CA and an allowed
//! common name sends the user in the `X-Remote-*` headers. The headers are removed from all requests, so that
//! backends cannot mistake a client's own headers for verified ones.

use std::collections::BTreeMap;

use api::Status;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use crate::request::Request;
use api::User;
use pki::FRONT_PROXY;

/// The header names as published: user, UID, group, and the prefix of extra attributes.
pub(crate) const HEADER_NAMES: [&str; 4] =
    ["X-Remote-User", "X-Remote-Uid", "X-Remote-Group", "X-Remote-Extra-"];
pub(crate) const USER: &str = "x-remote-user";
pub(crate) const UID: &str = "x-remote-uid";
pub(crate) const GROUP: &str = "x-remote-group";
pub(crate) const EXTRA: &str = "x-remote-extra-";

/// Returns whether a backend may read this header as the user's identity. Many backends treat `_` like `-`.
pub(crate) fn is_identity_header(name: &HeaderName) -> bool {
    let name = name.as_str().replace('_', "-");
    [USER, UID, GROUP].contains(&name.as_str()) || name.starts_with(EXTRA)
}

/// Returns the user that a front proxy sent. 401 if the proxy sent neither a user nor a bearer token.
pub(super) fn take_user(request: &mut Request) -> Result<Option<User>, Status> {
    let user = match request.peer.front_proxy.as_deref() {
        Some(FRONT_PROXY) => user_from_headers(&request.headers)?,
        _ => None,
    };
    remove_identity_headers(&mut request.headers);
    match (&user, &request.peer.front_proxy) {
        (None, Some(_)) if bearer_token(request).is_none() => Err(Status::unauthorized()),
        _ => Ok(user),
    }
}

/// Returns the bearer token of a request.
pub(super) fn bearer_token(request: &Request) -> Option<&str> {
    let value = request.headers.get(http::header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    Some(token.trim()).filter(|t| scheme.eq_ignore_ascii_case("bearer") && !t.is_empty())
}

fn remove_identity_headers(headers: &mut HeaderMap) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| is_identity_header(name)).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

fn user_from_headers(headers: &HeaderMap) -> Result<Option<User>, Status> {
    let texts = |name: &str| -> Result<Vec<String>, Status> {
        let all = headers.get_all(name).iter().map(text).collect::<Result<Vec<_>, _>>()?;
        Ok(all.into_iter().filter(|value| !value.is_empty()).collect())
    };
    let Some(name) = texts(USER)?.into_iter().next() else { return Ok(None) };
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (header, value) in headers {
        let Some(key) = header.as_str().strip_prefix(EXTRA) else { continue };
        let key = percent_decode_str(key).decode_utf8().map_or_else(|_| key.to_owned(), Into::into);
        extra.entry(key).or_default().push(text(value)?);
    }
    let uid = texts(UID)?.into_iter().next().unwrap_or_default();
    Ok(Some(User { name, uid, groups: texts(GROUP)?, extra, controller: None }))
}

fn text(value: &HeaderValue) -> Result<String, Status> {
    String::from_utf8(value.as_bytes().to_vec()).map_err(|_| Status::unauthorized())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &[u8])]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
            headers.append(name, HeaderValue::from_bytes(value).unwrap());
        }
        headers
    }

    #[test]
    fn user_is_read_from_front_proxy_headers() {
        let all = headers(&[
            ("X-Remote-User", b""),
            ("X-Remote-User", b"ada"),
            ("X-Remote-User", b"root"),
            ("X-Remote-Uid", b"7"),
            ("X-Remote-Group", b"devs"),
            ("x-remote-group", b"ops"),
            ("X-Remote-Extra-Example.com%2FScope", b"a"),
            ("X-Remote-Extra-Example.com%2fscope", b"b"),
            ("X_Remote_Group", b"system:masters"),
        ]);
        let user = user_from_headers(&all).unwrap().unwrap();
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("ada", "7"));
        assert_eq!(user.groups, ["devs", "ops"]);
        assert_eq!(user.extra["example.com/scope"], ["a", "b"]);
        assert_eq!(user_from_headers(&headers(&[("X-Remote-Group", b"system:masters")])).unwrap(), None);
        assert_eq!(user_from_headers(&headers(&[("X-Remote-User", b"\xff")])).unwrap_err().code, 401);
    }

    #[test]
    fn identity_headers_are_removed_in_all_spellings() {
        let mut all = headers(&[
            ("X-Remote-User", b"a"),
            ("x_remote_user", b"a"),
            ("X-REMOTE-uid", b"a"),
            ("X-Remote_Group", b"a"),
            ("X-Remote-Extra-x", b"a"),
            ("x_remote_extra_x", b"a"),
            ("X-Remote-Address", b"kept"),
            ("X-Remote-Users", b"kept"),
        ]);
        remove_identity_headers(&mut all);
        assert_eq!(all.len(), 2, "{all:?}");
    }
}
