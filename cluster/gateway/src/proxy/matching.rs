//! Finds the rule of a request.

use super::{exchange::Target, record::Client, routing::Routing};
use crate::{
    config::{Entry, Listener, PathMatch, ValueMatch},
    path,
};
use http::{StatusCode, request::Parts};

pub fn find<'r>(
    routing: &'r Routing,
    client: &Client,
    target: &Target,
    parts: &Parts,
) -> Result<&'r Entry, StatusCode> {
    let listener = |host: &str| routing.listener(client.port, client.protocol(), host);
    let of_host = listener(&target.host).ok_or(StatusCode::NOT_FOUND)?;
    if let Some(handshake) = &client.tls {
        // Browsers use a connection for all names of its certificate, and a connection outlives its listener.
        let termination = |listener: Listener| listener.tls.map(|index| &routing.config.terminations[index]);
        let is_same = listener(&handshake.server_name).is_some_and(|of_name| of_name.table == of_host.table);
        if !is_same
            || !termination(of_host).is_some_and(|tls| tls.is_http && tls.clients == handshake.validation)
        {
            return Err(StatusCode::MISDIRECTED_REQUEST);
        }
    }
    let path = path::comparable(&target.path);
    routing
        .entries(of_host, &target.host)
        .find(|entry| matches(entry, &path, parts))
        .ok_or(StatusCode::NOT_FOUND)
}

fn matches(entry: &Entry, path: &str, parts: &Parts) -> bool {
    let has_path = match &entry.path {
        PathMatch::Exact(exact) => path == exact,
        PathMatch::Prefix(prefix) => path::strip_segments(path, prefix).is_some(),
        PathMatch::StartsWith(start) => path.starts_with(start),
        PathMatch::Regex(pattern) => pattern.is_match(path),
    };
    has_path
        && entry.method.as_ref().is_none_or(|method| method == parts.method.as_str())
        && entry.headers.iter().all(|(name, wanted)| {
            parts
                .headers
                .get_all(&**name)
                .iter()
                .any(|value| value.to_str().is_ok_and(|value| is(wanted, value)))
        })
        && entry.query.iter().all(|(name, wanted)| {
            let mut parameters = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
            parameters.find(|(key, _)| key == name).is_some_and(|(_, value)| is(wanted, &value))
        })
}

fn is(wanted: &ValueMatch, value: &str) -> bool {
    match wanted {
        ValueMatch::Exact(exact) => value == exact,
        ValueMatch::Regex(pattern) => pattern.is_match(value),
    }
}
