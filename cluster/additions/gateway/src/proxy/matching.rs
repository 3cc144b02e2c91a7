//! Finds the rule of a request.

use super::{
    exchange::{Outgoing, Target},
    record::Client,
    state::routing::Routing,
};
use crate::{
    config::{Entry, Listener, PathMatch, ValueMatch},
    path,
    pattern::{Meter, TooCostly},
};
use http::{HeaderValue, StatusCode};
use std::borrow::Cow;

/// Returns the preamble of the request's host, or else the entry of the request.
pub fn first<'r>(
    routing: &'r Routing,
    client: &Client,
    target: &Target,
    request: &Outgoing,
) -> Result<&'r Entry, StatusCode> {
    let entries = routing.entries(listener(routing, client, target)?, &target.host);
    matching(entries, target, request, &mut Meter::default())
}

/// Returns the entry of a request whose scripts have run.
pub fn find<'r>(
    routing: &'r Routing,
    client: &Client,
    target: &Target,
    request: &Outgoing,
    meter: &mut Meter,
) -> Result<&'r Entry, StatusCode> {
    let entries = routing.entries(listener(routing, client, target)?, &target.host);
    matching(entries.filter(|entry| !routing.config.rules[entry.rule].is_preamble), target, request, meter)
}

fn listener(routing: &Routing, client: &Client, target: &Target) -> Result<Listener, StatusCode> {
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
    Ok(of_host)
}

fn matching<'r>(
    entries: impl Iterator<Item = &'r Entry>,
    target: &Target,
    request: &Outgoing,
    meter: &mut Meter,
) -> Result<&'r Entry, StatusCode> {
    let query = target.query.as_deref().unwrap_or_default();
    let mut request = Compared { path: PathForms::new(&target.path), query, request, meter };
    for entry in entries {
        if request.matches(entry).map_err(|TooCostly| StatusCode::URI_TOO_LONG)? {
            return Ok(entry);
        }
    }
    Err(StatusCode::NOT_FOUND)
}

/// Returns whether the request could belong to another entry than `found` if `%2F` did not separate segments.
/// A backend that reads the path in this way could then serve a resource that the other entry restricts.
pub fn is_ambiguous(routing: &Routing, client: &Client, target: &Target, found: &Entry) -> bool {
    if !target.path.contains("%2F") {
        return false;
    }
    let Some(listener) = routing.listener(client.port, client.protocol(), &target.host) else { return true };
    let literal = target.path.replace("%2F", "%252F");
    let mut readings = [PathForms::new(&target.path), PathForms::new(&literal)];
    let mut meter = Meter::default();
    for entry in routing.entries(listener, &target.host) {
        let [split, joined] = readings.each_mut().map(|path| path.matches(&entry.path, &mut meter).ok());
        if split.is_none() || split != joined {
            return true;
        }
        if std::ptr::eq(entry, found) {
            break;
        }
    }
    false
}

/// A path in the forms that entries are compared with.
struct PathForms<'a> {
    sent: &'a str,
    comparable: Cow<'a, str>,
    decoded: Option<Cow<'a, [u8]>>,
}

impl<'a> PathForms<'a> {
    fn new(sent: &'a str) -> Self {
        Self { sent, comparable: path::comparable(sent), decoded: None }
    }

    fn matches(&mut self, wanted: &PathMatch, meter: &mut Meter) -> Result<bool, TooCostly> {
        let path = &*self.comparable;
        let sent = self.sent;
        Ok(match wanted {
            PathMatch::Exact(exact) => path == exact,
            PathMatch::Prefix(prefix) => path::strip_segments(path, prefix).is_some(),
            PathMatch::StartsWith(start) => path.starts_with(start),
            PathMatch::Location(location) => {
                let decoded = self.decoded.get_or_insert_with(|| path::decoded(sent));
                // In PCRE, `$` also matches before a final newline.
                location.is_match(decoded, meter)?
                    || (decoded.ends_with(b"\n")
                        && location.is_match(&decoded[..decoded.len() - 1], meter)?)
            }
            // Its author may have written the bytes beyond ASCII with or without encoding.
            PathMatch::Regex(pattern) => {
                pattern.is_match(path.as_bytes(), meter)?
                    || (path.contains('%') && pattern.is_match(&path::decoded(sent), meter)?)
            }
        })
    }
}

/// A request in the forms that entries are compared with.
struct Compared<'a> {
    path: PathForms<'a>,
    query: &'a str,
    request: &'a Outgoing,
    meter: &'a mut Meter,
}

impl Compared<'_> {
    fn matches(&mut self, entry: &Entry) -> Result<bool, TooCostly> {
        if !self.path.matches(&entry.path, self.meter)?
            || entry.method.as_ref().is_some_and(|method| method != self.request.method.as_str())
        {
            return Ok(false);
        }
        let request = self.request;
        for (name, wanted) in &entry.headers {
            if !self.has_value(wanted, request.headers.get_all(&**name).iter().map(HeaderValue::as_bytes))? {
                return Ok(false);
            }
        }
        for (name, wanted) in &entry.query {
            let mut parameters = form_urlencoded::parse(self.query.as_bytes());
            let first = parameters.find(|(key, _)| key == name);
            if !self.has_value(wanted, first.iter().map(|(_, value)| value.as_bytes()))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_value<'v>(
        &mut self,
        wanted: &ValueMatch,
        mut values: impl Iterator<Item = &'v [u8]>,
    ) -> Result<bool, TooCostly> {
        values.try_fold(false, |found, value| match wanted {
            ValueMatch::Exact(exact) => Ok(found || value == exact.as_bytes()),
            ValueMatch::Regex(pattern) => Ok(found || pattern.is_match(value, self.meter)?),
        })
    }
}
