//! A request with its rule and the state of its filters.

use super::{
    exchange::{Outgoing, Target, cookie},
    limits::Permit,
    matching,
    record::Client,
    routing::Routing,
};
use crate::{
    config::{Entry, PathMatch, Rule},
    path,
    variables::{self, Variable},
};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, percent_encode};
use std::{
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// Bytes that a part of a path cannot keep when it becomes part of a query.
const ENCODED_IN_QUERY: &AsciiSet = &path::ENCODED.add(b'&').add(b'+').add(b';');
/// Limit of all expanded templates of a request. Each variable counts as some bytes, because it may be searched for.
const EXPANDED_BYTES: usize = 512 << 10;
const VARIABLE_BYTES: usize = 256;

pub struct Context<'a> {
    pub routing: &'a Routing,
    pub client: &'a Client,
    pub target: &'a Target,
    pub entry: &'a Entry,
    pub rule: &'a Rule,
    /// The client's header `Origin`.
    pub origin: Option<HeaderValue>,
    /// Headers with which the authorization server has admitted the request.
    pub approval: Option<HeaderMap>,
    /// Changes of the response, in order: a header is added or, without a value, removed.
    pub response_headers: Vec<(HeaderName, Option<HeaderValue>)>,
    pub permit: Option<Permit>,
    pub error: Option<String>,
    /// The client's credentials, after basic authentication has removed their header.
    pub authorization: Option<HeaderValue>,
    pub expansions: Expansions,
}

#[derive(Default)]
pub struct Expansions {
    bytes: AtomicUsize,
    groups: OnceLock<Box<Groups>>,
}

/// A decoded path, the positions of its groups, and the groups that keep the client's encoding.
type Groups = (Vec<u8>, [Option<Range<usize>>; 10], [Option<String>; 10]);

impl Context<'_> {
    /// Expands a template whose variables the controller has checked. `None` if the result is too long.
    pub fn expand(&self, template: &str, request: &Outgoing) -> Option<String> {
        let target = self.target;
        let header = |headers: &HeaderMap, name: &str, text: &mut String| {
            text.extend(headers.get(name.replace('_', "-")).and_then(|value| value.to_str().ok()));
        };
        let service = self
            .rule
            .backends
            .first()
            .and_then(|backend| backend.upstream)
            .map(|index| &self.routing.config.upstreams[index]);
        let charge = |bytes| self.expansions.bytes.fetch_add(bytes, Relaxed) + bytes <= EXPANDED_BYTES;
        let expanded = variables::expand(template, |variable, text| match variable {
            _ if !charge(VARIABLE_BYTES) => {}
            Variable::Namespace => text.extend(self.rule.route.split('/').nth(1)),
            Variable::Ingress => text.extend(self.rule.route.split('/').nth(2)),
            Variable::Service => text.extend(service.and_then(|upstream| Some(upstream.service()?.1))),
            Variable::ServicePort => {
                text.extend(service.and_then(|upstream| upstream.name.rsplit(':').next()))
            }
            Variable::Scheme => text.push_str(target.origin.scheme()),
            Variable::Host => text.push_str(&target.host),
            Variable::Authority => text.extend(target.authority.to_str()),
            Variable::Port => text.push_str(&target.origin.port.to_string()),
            Variable::Method => text.push_str(request.method.as_str()),
            Variable::Target => text.push_str(&target.with_query(&target.path)),
            Variable::EscapedTarget => {
                text.extend(form_urlencoded::byte_serialize(target.with_query(&target.path).as_bytes()));
            }
            Variable::Path => text.push_str(&path::comparable(&target.path)),
            Variable::Query => text.extend(target.uri.query()),
            Variable::QueryMark => text.extend(target.uri.query().map(|_| '?')),
            Variable::Client => text.push_str(&target.origin.address.to_string()),
            Variable::Group(index) => {
                let (path, groups, sent) = &**self.expansions.groups.get_or_init(|| self.groups().into());
                let decoded = &path[groups[index].clone().unwrap_or_default()];
                match &sent[index] {
                    _ if text.contains('?') => text.extend(percent_encode(decoded, ENCODED_IN_QUERY)),
                    Some(sent) => text.push_str(sent),
                    None => text.extend(percent_encode(decoded, path::ENCODED)),
                }
            }
            Variable::Header("authorization") if self.authorization.is_some() => {
                text.extend(self.authorization.iter().flat_map(HeaderValue::to_str));
            }
            Variable::Header(name) => header(&request.headers, name, text),
            Variable::AuthHeader(name) => {
                self.approval.iter().for_each(|headers| header(headers, name, text))
            }
            Variable::Cookie(name) => text.extend(cookie(&request.headers, name)),
            Variable::Parameter(name) => {
                let mut pairs = target.uri.query().unwrap_or_default().split('&');
                text.extend(pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')));
            }
        });
        expanded.ok().filter(|text| charge(text.len()))
    }

    fn groups(&self) -> Groups {
        let mut path = path::decoded(&self.target.path).into_owned();
        let groups = |path: &[u8]| match &self.entry.path {
            PathMatch::Location(location) => location.groups(path),
            // In a table for release 0.2.
            PathMatch::Regex(pattern) => pattern.groups(path),
            _ => Default::default(),
        };
        let mut found = groups(&path);
        if found[0].is_none() && path.pop_if(|last| *last == b'\n').is_some() {
            found = groups(&path);
        }
        let keeps_encoding = self.target.path.contains('%')
            && !matching::is_ambiguous(self.routing, self.client, self.target, self.entry);
        let sent = found
            .each_ref()
            .map(|range| path::as_sent(&self.target.path, range.as_ref().filter(|_| keeps_encoding)?));
        (path, found, sent)
    }

    /// Like [`Self::expand`], for a header. It has no value if the result is empty.
    pub fn header_value(&self, template: &str, request: &Outgoing) -> Option<Option<HeaderValue>> {
        let text = self.expand(template, request)?;
        if text.is_empty() { Some(None) } else { text.try_into().ok().map(Some) }
    }
}
