//! The supported annotations of ingress-nginx.

use super::{
    access::Access,
    annotations::{Annotations, Effect, Scope, Values, Verdict, boolean, list, number, one_of, peek},
    backend_protocol::Protocol,
    balancing::{self, Canary},
    class::{self, Class},
    snippets::{self, Snippet, Variables},
    unsupported::NGINX,
};
use crate::plan::{filters, objects::Lookup, spec};
use gateway::{
    config::{Filter, HeaderTemplates, PathChange, Place, Rule, Timeouts},
    hosts,
    text::{Name, Value, quoted},
    variables::{expand, template},
};

const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_SECONDS: u32 = 1_728_000;
const SNIPPETS: [&str; 3] = ["server-snippet", "configuration-snippet", "auth-snippet"];
/// Annotations with which an Ingress restricts access by itself.
const RESTRICTIONS: [&str; 6] = [
    "allowlist-source-range",
    "whitelist-source-range",
    "denylist-source-range",
    "auth-url",
    "auth-type",
    "auth-tls-secret",
];

/// Settings of one Ingress.
pub struct Settings<'a> {
    pub verdicts: Vec<Verdict>,
    /// Refuses its own requests, and those of the other Ingresses of its hosts.
    pub is_closed: bool,
    pub closes_hosts: bool,
    /// True if it is closed, or restricts access beyond what its class does.
    pub is_restricted: bool,
    /// See [`Annotations::secret_bytes`].
    pub secret_bytes: usize,
    pub uses_regex: bool,
    /// `rewrite-target` as it is written, and its filter.
    pub rewrite: Option<(&'a str, Filter)>,
    pub app_root: Option<String>,
    /// Keys of further hosts.
    pub aliases: Vec<String>,
    pub redirects_www: bool,
    pub is_passthrough: bool,
    pub protocol: Protocol,
    pub server_snippet: Option<Snippet>,
    /// Of the `configuration-snippet`, only the steps are not part of other fields.
    pub snippet: Snippet,
    pub default_backend: Option<&'a str>,
    pub canary: Option<Canary>,
    pub cookie_path: Option<&'a str>,
    pub ssl_redirect: bool,
    pub force_ssl_redirect: bool,
    pub access: Access<'a>,
    pub cors: Option<Filter>,
    /// Has the filters that follow authorization.
    pub rule: Rule,
}

/// Reads the ConfigMap of a class.
pub fn read_class(data: &Values, namespace: &str, lookup: &dyn Lookup) -> (Class, Vec<Verdict>) {
    let mut keys = Annotations::of_class(data, Scope { lookup, namespace, allows_other_namespaces: true });
    let mut class = Class::read(&mut keys, data);
    keys.reject_unread(class::is_default);
    let Settings { verdicts, is_closed, .. } = Settings::read(keys, &class);
    class.is_closed = is_closed;
    (class, verdicts)
}

impl<'a> Settings<'a> {
    pub fn read(mut annotations: Annotations<'a>, class: &Class) -> Self {
        let a = &mut annotations;
        let is_restricted = RESTRICTIONS.iter().any(|name| a.has(name));
        let variables = Variables::defined_in(SNIPPETS.into_iter().filter_map(|name| a.peek(name)));
        let mut snippet = |name, scope| a.require(name, |text| Ok(snippets::parse(text, scope, &variables)?));
        let server_snippet = snippet("server-snippet", snippets::Scope::Server);
        let snippet = snippet("configuration-snippet", snippets::Scope::Path).unwrap_or_default();
        let backend_name =
            [&snippet].into_iter().chain(&server_snippet).find_map(|own| own.backend_name.as_deref());
        let (session, cookie_path) = balancing::session(a).unzip();
        let default_backend = a.read("default-backend", Ok);
        let mut settings = Self {
            verdicts: Vec::new(),
            is_closed: false,
            closes_hosts: false,
            is_restricted: is_restricted || snippet.restricts(),
            secret_bytes: 0,
            uses_regex: a.require("use-regex", boolean).unwrap_or(false),
            rewrite: a.require("rewrite-target", |text| Ok((text, rewrite(text)?))),
            app_root: a.read("app-root", |path| template(&filters::absolute(path)?)),
            aliases: a.read("server-alias", aliases).unwrap_or_default(),
            redirects_www: a.flag("from-to-www-redirect").unwrap_or(false),
            is_passthrough: a.require("ssl-passthrough", boolean).unwrap_or(false),
            protocol: Protocol::read(a, backend_name),
            default_backend,
            canary: a.require("canary", boolean).unwrap_or(false).then(|| balancing::canary(a)),
            cookie_path: cookie_path.flatten(),
            ssl_redirect: a.flag("ssl-redirect").unwrap_or(true),
            force_ssl_redirect: a.require("force-ssl-redirect", boolean).unwrap_or(false) | a.read_foreign(),
            access: Access::read(a, class, &snippet, &variables),
            cors: a.flag("enable-cors").unwrap_or(false).then(|| cors(a)).flatten(),
            rule: Rule { session, ..rule(a, class, (&snippet, &variables), default_backend.is_some()) },
            server_snippet,
            snippet,
        };
        settings.judge_passthrough(a);
        a.reject_unread(|_| false);
        let closing = || annotations.verdicts.iter().filter(|verdict| verdict.effect == Effect::Closes);
        let is_for_host = |name: &str| name == "server-snippet" || name.starts_with("auth-tls-");
        settings.closes_hosts =
            closing().any(|verdict| verdict.key.strip_prefix(NGINX).is_some_and(is_for_host));
        settings.is_closed = closing().next().is_some();
        settings.is_restricted |= settings.is_closed;
        Self { verdicts: annotations.verdicts, secret_bytes: annotations.secret_bytes, ..settings }
    }

    fn judge_passthrough(&self, a: &mut Annotations<'_>) {
        let Access { basic, external, certificate, limit, .. } = &self.access;
        let authenticates = basic.is_some() || external.is_some() || certificate.is_some();
        if self.is_passthrough && (authenticates || self.refuses_by_snippet()) {
            a.record(
                "ssl-passthrough",
                Effect::Closes,
                "would bypass the authentication or the snippets of this Ingress".into(),
            );
        } else if self.is_passthrough && limit.is_some() {
            a.record("limit-*", Effect::Ignored, "cannot be combined with ssl-passthrough".into());
        }
    }

    pub fn refuses_by_snippet(&self) -> bool {
        self.snippet.refuses_by_request()
            || self.server_snippet.as_ref().is_some_and(Snippet::refuses_by_request)
    }

    pub fn snippets(&self) -> impl Iterator<Item = &Snippet> {
        let of_auth = self.access.external.as_ref().map(|auth| &auth.snippet);
        [&self.snippet].into_iter().chain(&self.server_snippet).chain(of_auth)
    }
}

/// Returns whether an Ingress makes all paths of a host regular expressions, given its own paths there.
pub fn enforces_regex<'p>(annotations: Option<&Values>) -> impl Fn(&'p str) -> bool {
    let is_set = |name| peek(annotations, name).is_some_and(|value| boolean(value) == Ok(true));
    let is_canary = is_set("canary");
    let uses_regex = is_set("use-regex");
    let target = peek(annotations, "rewrite-target");
    move |path| !is_canary && (uses_regex || target.is_some_and(|target| target != path))
}

/// Returns the keys of the hosts in `server-alias`.
pub fn aliases(text: &str) -> Result<Vec<String>, String> {
    let alias = |name: &str| {
        let lower = name.to_ascii_lowercase();
        let is_valid = api::formats::names::subdomain(lower.strip_prefix("*.").unwrap_or(&lower)).is_empty();
        is_valid
            .then(|| hosts::key(&lower).to_owned())
            .ok_or_else(|| format!("{} is not a host name", quoted(name)))
    };
    list(text).flat_map(str::split_whitespace).map(alias).collect()
}

fn rewrite(text: &str) -> Result<Filter, String> {
    if snippets::is_url(text) {
        let query = if text.contains('?') { "" } else { "$is_args$args" };
        return Ok(Filter::RedirectTo { url: template(text.trim_end_matches('?'))? + query, status: 302 });
    }
    let encoded = snippets::encode_target(text);
    filters::absolute(&expand(&encoded, |_, _| {})?)?;
    Ok(Filter::Rewrite { host: None, path: Some(PathChange::Template(encoded)) })
}

/// Parses a size of nginx, such as `8m`.
fn size(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let shift = ["", "k", "m", "g"].iter().position(|unit| text[digits.len()..].eq_ignore_ascii_case(unit));
    let bytes = digits
        .parse::<u64>()
        .ok()
        .zip(shift)
        .and_then(|(number, shift)| number.checked_mul(1 << (10 * shift)));
    bytes.ok_or_else(|| format!("{} is not a size such as 8m", quoted(text)))
}

fn cors(a: &mut Annotations<'_>) -> Option<Filter> {
    let mut read = |name, default, is_restriction| -> Vec<String> {
        let parse = |text| Value::new(text).map(|_| text);
        let text = if is_restriction { a.require(name, parse) } else { a.read(name, parse) };
        list(text.unwrap_or(default)).map(str::to_owned).collect()
    };
    let mut given = spec::Cors {
        allow_origins: read("cors-allow-origin", "*", true),
        allow_methods: read("cors-allow-methods", CORS_METHODS, false),
        allow_headers: read("cors-allow-headers", CORS_HEADERS, false),
        expose_headers: read("cors-expose-headers", "", false),
        allow_credentials: a.flag("cors-allow-credentials").unwrap_or(true),
        max_age: Some(a.read("cors-max-age", number).unwrap_or(CORS_MAX_AGE_SECONDS)),
    };
    // ingress-nginx sends a literal `*`, with which browsers refuse credentials.
    given.allow_credentials &= !given.allow_origins.iter().any(|origin| origin == "*");
    filters::cors(&given).ok().map(Filter::Cors)
}

fn headers(a: &mut Annotations<'_>, class: &Class, snippet: &Snippet) -> Option<Filter> {
    let mut all = snippet.headers.clone();
    all.request.splice(..0, class.headers.request.iter().cloned());
    all.response.splice(..0, class.headers.response.iter().cloned());
    all.response.extend(a.config_map("custom-headers", snippets::headers::from_values).unwrap_or_default());
    (all.count() > 0).then_some(Filter::Headers(all))
}

/// Returns the filter that changes the redirects and cookies of backends.
fn replacements(a: &mut Annotations<'_>, snippet: &Snippet, variables: &Variables) -> Option<Filter> {
    let new = a.read("proxy-redirect-to", Ok).unwrap_or("off");
    let mut all = Vec::new();
    for (name, place, rest) in [
        ("proxy-redirect-from", Place::Redirect, new),
        ("proxy-cookie-path", Place::CookiePath, ""),
        ("proxy-cookie-domain", Place::CookieDomain, ""),
    ] {
        let read = |text| Ok(snippets::replacement(place, &format!("{text} {rest}"), variables)?);
        all.extend(a.read(name, read).flatten());
    }
    all.extend(snippet.replacements.iter().cloned());
    (!all.is_empty()).then_some(Filter::Replace(all))
}

/// Returns the filter that sets a header of requests.
fn request_header(name: &str, text: &str) -> Result<Filter, String> {
    let name = Name::new(name)?;
    Ok(match text.contains('$') {
        true => {
            Filter::Headers(HeaderTemplates { request: vec![(name, template(text)?)], ..Default::default() })
        }
        false => Filter::RequestHeaders(gateway::config::HeaderChanges {
            set: vec![(name, Value::new(text)?)],
            ..Default::default()
        }),
    })
}

fn rule(
    a: &mut Annotations<'_>,
    class: &Class,
    (snippet, variables): (&Snippet, &Variables),
    has_default_backend: bool,
) -> Rule {
    let mut filters =
        Vec::from_iter(headers(a, class, snippet).into_iter().chain(replacements(a, snippet, variables)));
    for (name, default) in [("temporal-redirect", 302), ("permanent-redirect", 301)] {
        let status =
            a.read(&format!("{name}-code"), |text| filters::redirect_status(text.parse().unwrap_or(0)));
        filters.extend(
            a.require(name, template)
                .map(|url| Filter::RedirectTo { url, status: status.unwrap_or(default) }),
        );
    }
    filters.extend(a.read("x-forwarded-prefix", |text| request_header("x-forwarded-prefix", text)));
    filters.extend(a.require("upstream-vhost", |text| {
        let example = expand(text, |_, text| text.push('1'))?;
        example
            .parse::<http::uri::Authority>()
            .map_err(|_| format!("{} is not a host name", quoted(text)))?;
        request_header("host", text)
    }));
    let mut milliseconds =
        |name| a.read(name, number).map(|seconds| u64::from(seconds) * 1000).filter(|ms| *ms > 0);
    let connect_ms = milliseconds("proxy-connect-timeout");
    let read_ms = milliseconds("proxy-read-timeout");
    let codes = |text| list(text).map(class::error_status).collect();
    Rule {
        filters,
        invalid_is_unavailable: true,
        timeouts: Timeouts { connect_ms, read_ms, ..Timeouts::default() },
        retry: balancing::retry(a, read_ms.is_some()),
        max_body_bytes: a.read("proxy-body-size", size).filter(|bytes| *bytes > 0),
        hash_by: a.read("upstream-hash-by", |text| Ok(variables.value(text)?)),
        streams_requests: a
            .read("proxy-request-buffering", one_of(&[("on", false), ("off", true)]))
            .unwrap_or(false),
        error_codes: has_default_backend
            .then(|| a.read("custom-http-errors", codes))
            .flatten()
            .unwrap_or_default(),
        ..Rule::default()
    }
}
