//! A request with its rule and the state of its filters.

use super::{
    exchange::{Outgoing, Target, as_text, cookie, is_replaced},
    matching,
    record::Client,
    state::{limits::Permit, logins, routing::Routing},
};
use crate::{
    certificates,
    config::{Entry, HeaderTemplates, PathMatch, Rule},
    path,
    pattern::Meter,
    text::Name,
    variables::{self, Variable},
};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use std::{
    borrow::Cow,
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// Bytes that a part of a path cannot keep when it becomes part of a query.
const ENCODED_IN_QUERY: &AsciiSet = &path::ENCODED.add(b'&').add(b'+').add(b';');
const ENCODED_IN_PEM: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
/// Limit of all expanded templates of a request. Each variable counts as some bytes, because it may be searched for.
const EXPANDED_BYTES: usize = 512 << 10;
const VARIABLE_BYTES: usize = 256;

pub struct Context<'a> {
    pub routing: &'a Routing,
    pub client: &'a Client,
    pub target: Target,
    pub entry: &'a Entry,
    pub rule: &'a Rule,
    /// The client's header `Origin`.
    pub origin: Option<HeaderValue>,
    /// Headers with which the authorization server has admitted the request.
    pub approval: Option<HeaderMap>,
    /// Cookies of the authorization server for the client.
    pub cookies: Vec<HeaderValue>,
    /// Changes of the response, in order.
    pub response_headers: Vec<HeaderChange<'a>>,
    /// True if a restriction has answered the request.
    pub is_refused: bool,
    pub permit: Option<Permit>,
    pub error: Option<String>,
    /// The client's credentials, after basic authentication has removed their header.
    pub authorization: Option<HeaderValue>,
    pub expansions: Expansions,
    /// The client's values of the headers that the proxy has replaced.
    replaced: Vec<(HeaderName, HeaderValue)>,
    /// The result of verifying the client's certificate, its subject and its issuer.
    pub certificate: Option<Box<[String; 3]>>,
    /// The assignments of scripts, in order.
    pub variables: Vec<(&'a str, String)>,
    /// Those of the last conditional block that the rule's script has entered.
    pub block_headers: Option<&'a HeaderTemplates>,
    /// True if the script has ended all rewrites.
    pub keeps_path: bool,
    /// Limits the expressions of all scripts together.
    pub meter: Meter,
}

pub struct HeaderChange<'a> {
    pub name: &'a Name,
    pub value: Option<HeaderValue>,
    pub is_replacing: bool,
    pub needs_success: bool,
}

/// The last match of a script.
pub struct Captures {
    pub subject: Vec<u8>,
    pub groups: [Option<Range<usize>>; 10],
    /// True if the subject is the decoded path. Its groups are encoded again.
    pub is_path: bool,
}

#[derive(Default)]
pub struct Expansions {
    bytes: AtomicUsize,
    groups: OnceLock<Box<Groups>>,
    pub captures: Option<Box<Captures>>,
}

impl Expansions {
    pub fn forget_groups(&mut self) {
        self.groups = OnceLock::new();
    }

    /// Returns whether the request's limit has room for these bytes.
    pub fn charge(&self, bytes: usize) -> bool {
        self.bytes.fetch_add(bytes, Relaxed) + bytes <= EXPANDED_BYTES
    }
}

/// A decoded path, the positions of its groups, and the groups that keep the client's encoding.
type Groups = (Vec<u8>, [Option<Range<usize>>; 10], [Option<String>; 10]);

impl<'a> Context<'a> {
    /// Also prepares the headers of the request for a backend.
    pub fn new(
        routing: &'a Routing,
        client: &'a Client,
        target: Target,
        entry: &'a Entry,
        request: &mut Outgoing,
    ) -> Self {
        let rule = &routing.config.rules[entry.rule];
        Self {
            origin: request.headers.get(header::ORIGIN).cloned(),
            replaced: request.prepare((&target, client), &routing.config, rule.keeps_unusual_names),
            routing,
            client,
            target,
            entry,
            rule,
            approval: None,
            cookies: Vec::new(),
            response_headers: Vec::new(),
            is_refused: false,
            permit: None,
            error: None,
            authorization: None,
            expansions: Expansions::default(),
            certificate: None,
            variables: Vec::new(),
            block_headers: None,
            keeps_path: false,
            meter: Meter::default(),
        }
    }

    /// Continues with another rule after a script.
    pub fn move_to(&mut self, entry: &'a Entry) {
        (self.entry, self.rule) = (entry, &self.routing.config.rules[entry.rule]);
        (self.block_headers, self.keeps_path) = (None, false);
        self.expansions.forget_groups();
    }

    /// Expands a template whose variables the controller has checked. `None` if the result is too long.
    pub fn expand(&self, template: &str, request: &Outgoing) -> Option<String> {
        let target = &self.target;
        let service = || {
            let index = self.rule.backends.first()?.upstream?;
            Some(&self.routing.config.upstreams[index])
        };
        let charge = |bytes| self.expansions.charge(bytes);
        let expanded = variables::expand(template, |variable, text| match variable {
            _ if !charge(VARIABLE_BYTES) => {}
            Variable::Namespace => text.extend(self.rule.route.split('/').nth(1)),
            Variable::Ingress => text.extend(self.rule.route.split('/').nth(2)),
            Variable::Service => text.extend(service().and_then(|upstream| Some(upstream.service()?.1))),
            Variable::ServicePort => {
                text.extend(service().and_then(|upstream| upstream.name.rsplit(':').next()))
            }
            Variable::Scheme => text.push_str(target.origin.scheme()),
            Variable::Https => text.extend(self.client.tls.as_ref().map(|_| "on")),
            Variable::Host => text.push_str(&target.host),
            Variable::ServerName => text.push_str(self.routing.server_name(&target.host)),
            Variable::Authority => text.extend(target.authority.to_str()),
            Variable::Port => text.push_str(&target.origin.port.to_string()),
            Variable::Method => text.push_str(request.method.as_str()),
            Variable::Target => text.push_str(&as_text(&target.sent)),
            Variable::EscapedTarget => text.extend(form_urlencoded::byte_serialize(&target.sent)),
            Variable::Path => text.push_str(&path::comparable(&target.path)),
            Variable::Query => text.extend(target.query.as_deref()),
            Variable::QueryMark => {
                text.extend(target.query.as_ref().filter(|query| !query.is_empty()).map(|_| '?'))
            }
            Variable::Client => text.push_str(&target.origin.address.to_string()),
            Variable::Time => {
                text.push_str(&format!("{:.3}", jiff::Timestamp::now().as_duration().as_secs_f64()))
            }
            Variable::Dollar => text.push('$'),
            Variable::Group(index) => self.append_group(index, text),
            _ => text.extend(self.looked_up(variable, request)),
        });
        expanded.ok().filter(|text| charge(text.len()))
    }

    /// Returns the value of a variable that a request may lack.
    fn looked_up<'r>(&'r self, variable: Variable<'_>, request: &'r Outgoing) -> Option<Cow<'r, str>> {
        let text = |value: &'r HeaderValue| String::from_utf8_lossy(value.as_bytes());
        let authorization = || self.authorization.as_ref().or(request.headers.get(header::AUTHORIZATION));
        match variable {
            Variable::ForwardedFor => request.headers.get("x-forwarded-for").map(text),
            Variable::Header("authorization") => authorization().map(text),
            Variable::Header(name) => {
                Some(self.header(&name.replace('_', "-").to_ascii_lowercase(), request).into())
            }
            Variable::AuthHeader(name) => self.approval.as_ref()?.get(name.replace('_', "-")).map(text),
            Variable::Cookie(name) => cookie(&request.headers, name).map(Cow::from),
            Variable::Parameter(name) => {
                let mut pairs =
                    self.target.query.as_ref()?.split('&').filter_map(|pair| pair.split_once('='));
                pairs.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.into())
            }
            Variable::Own(name) => {
                self.variables.iter().rfind(|(own, _)| *own == name).map(|(_, value)| value.into())
            }
            Variable::User => logins::credentials(authorization()?).map(|(user, _)| user.into()),
            Variable::Certificate(index) => match self.certificate.as_ref()?.get(index) {
                Some(property) => Some(property.into()),
                None => self.certificate_pem().map(Cow::from),
            },
            _ => None,
        }
    }

    /// Joins the lines of a header, so that a condition sees all of them.
    fn header(&self, name: &str, request: &Outgoing) -> String {
        let values: Vec<&[u8]> = match is_replaced(name) {
            true => self
                .replaced
                .iter()
                .filter(|(own, _)| own == name)
                .map(|(_, value)| value.as_bytes())
                .collect(),
            false => request.headers.get_all(name).iter().map(HeaderValue::as_bytes).collect(),
        };
        String::from_utf8_lossy(&values.join(if name == "cookie" { &b"; "[..] } else { b", " })).into_owned()
    }

    /// Returns the client's certificate in percent-encoded PEM.
    pub fn certificate_pem(&self) -> Option<String> {
        let leaf = self.client.tls.as_ref()?.certificates.get(..1)?;
        Some(percent_encode(certificates::chain_pem(leaf).as_bytes(), ENCODED_IN_PEM).to_string())
    }

    fn append_group(&self, index: usize, text: &mut String) {
        let (decoded, sent) = match &self.expansions.captures {
            Some(captures) => {
                let group = &captures.subject[captures.groups[index].clone().unwrap_or_default()];
                if !captures.is_path {
                    return text.push_str(&String::from_utf8_lossy(group));
                }
                (group, &None)
            }
            None => {
                let (path, groups, sent) = &**self.expansions.groups.get_or_init(|| self.groups().into());
                (&path[groups[index].clone().unwrap_or_default()], &sent[index])
            }
        };
        match sent {
            _ if text.contains('?') => text.extend(percent_encode(decoded, ENCODED_IN_QUERY)),
            Some(sent) => text.push_str(sent),
            None => text.extend(percent_encode(decoded, path::ENCODED)),
        }
    }

    fn groups(&self) -> Groups {
        let mut path = path::decoded(&self.target.path).into_owned();
        let groups = |path: &[u8]| match &self.entry.path {
            PathMatch::Location(location) => location.groups(path),
            _ => Default::default(),
        };
        let mut found = groups(&path);
        if found[0].is_none() && path.pop_if(|last| *last == b'\n').is_some() {
            found = groups(&path);
        }
        let keeps_encoding = self.target.path.contains('%')
            && !matching::is_ambiguous(self.routing, self.client, &self.target, self.entry);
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
