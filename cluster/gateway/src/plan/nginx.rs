//! The supported annotations of ingress-nginx.

use super::{
    annotations::{Annotations, NGINX},
    builder::Builder,
    filters, spec,
};
use crate::{
    config::{
        Auth, AuthRequest, Cors, Filter, HeaderChanges, PathChange, Rule, Session, Timeouts, Trust,
        UpstreamTls, ValueMatch,
    },
    text::{Name, Pattern, Value},
    variables::Variables,
};
use ipnet::IpNet;
use kube::api::ObjectMeta;
use std::net::IpAddr;

const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_SECONDS: u32 = 1_728_000;

/// Settings of one Ingress.
pub struct Settings<'a> {
    pub annotations: Annotations<'a>,
    pub has_regex_paths: bool,
    pub app_root: Option<String>,
    pub is_passthrough: bool,
    pub is_backend_http2: bool,
    pub is_backend_tls: bool,
    pub canary: Option<Canary>,
    ssl_redirect: bool,
    force_ssl_redirect: bool,
    sources: Option<Filter>,
    cors: Option<Cors>,
    auth: Option<AuthSettings<'a>>,
    /// Has the filters that follow authorization.
    rule: Rule,
}

struct AuthSettings<'a> {
    url: &'a str,
    sign_in: Option<String>,
    copied: Vec<Name>,
}

pub struct Canary {
    pub weight: u32,
    pub total: u32,
    /// Header matches in the order of precedence, and whether each leads to the canary.
    pub overrides: Vec<(Name, ValueMatch, bool)>,
}

impl<'a> Settings<'a> {
    pub fn read(metadata: &'a ObjectMeta) -> Self {
        let mut annotations = Annotations::new(metadata);
        let a = &mut annotations;
        let target = a.read("rewrite-target", rewrite_target);
        let (is_backend_http2, is_backend_tls) =
            a.read("backend-protocol", backend_protocol).unwrap_or_default();
        let mut settings = Self {
            has_regex_paths: a.flag("use-regex").unwrap_or(false) | target.is_some(),
            app_root: a.read("app-root", filters::absolute),
            is_passthrough: a.flag("ssl-passthrough").unwrap_or(false),
            is_backend_http2,
            is_backend_tls,
            canary: a.flag("canary").unwrap_or(false).then(|| canary(a)),
            ssl_redirect: a.flag("ssl-redirect").unwrap_or(true),
            force_ssl_redirect: a.flag("force-ssl-redirect").unwrap_or(false),
            sources: sources(a),
            cors: a.flag("enable-cors").unwrap_or(false).then(|| cors(a)).flatten(),
            auth: auth(a),
            rule: rule(a, target),
            annotations,
        };
        if settings.is_passthrough && settings.auth.is_some() {
            settings
                .annotations
                .close(&format!("{NGINX}auth-url"), "cannot be combined with ssl-passthrough");
        }
        settings.annotations.report_unread();
        settings
    }

    /// Returns the rule for the paths of a host, without backends.
    pub fn rule_for(&mut self, host: &str, has_certificate: bool, builder: &mut Builder) -> Rule {
        let auth = self.auth.as_ref().map(|auth| auth_filter(auth, host, builder)).transpose();
        if let Err(error) = &auth {
            self.annotations.close(&format!("{NGINX}auth-url"), &format!("is invalid: {error}"));
        }
        let needs_tls =
            self.force_ssl_redirect || (self.ssl_redirect && (has_certificate || self.is_passthrough));
        let first = [
            self.annotations.is_closed.then_some(Filter::Refuse(503)),
            self.sources.clone(),
            needs_tls.then_some(Filter::RequireTls),
            self.cors.clone().map(Filter::Cors),
            auth.ok().flatten(),
        ];
        let filters = first.into_iter().flatten().chain(self.rule.filters.iter().cloned()).collect();
        Rule { filters, ..self.rule.clone() }
    }
}

/// Returns TLS without verification, which is what ingress-nginx uses for backends and authorization servers.
pub fn unverified_tls(server_name: &str) -> UpstreamTls {
    UpstreamTls {
        server_name: server_name.to_owned(),
        trust: Trust::Anyone,
        names: Vec::new(),
        uris: Vec::new(),
    }
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn backend_protocol(text: &str) -> Result<(bool, bool), String> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok((false, false)),
        "HTTPS" => Ok((false, true)),
        "GRPC" => Ok((true, false)),
        "GRPCS" => Ok((true, true)),
        _ => Err(format!("{text:?} is none of HTTP, HTTPS, GRPC and GRPCS")),
    }
}

fn rewrite_target(text: &str) -> Result<String, String> {
    if text.contains("://")
        || text.split('$').skip(1).any(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
    {
        return Err("it must be a path, with no variables other than $1 to $9".into());
    }
    filters::absolute(text).map(|_| text.to_owned())
}

fn url(text: &str) -> Result<String, String> {
    Value::new(&Variables::default().expand(text)?).map(|_| text.to_owned())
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
    bytes.ok_or_else(|| format!("{text:?} is not a size such as 8m"))
}

fn sources(a: &mut Annotations<'_>) -> Option<Filter> {
    let range = |text: &str| {
        let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        range.map_err(|_| format!("{text:?} is neither an address nor a CIDR"))
    };
    let mut read = |name| a.read(name, |text| list(text).map(range).collect::<Result<Vec<IpNet>, _>>());
    let (allow, old_name) = (read("allowlist-source-range"), read("whitelist-source-range"));
    let allow = allow.filter(|ranges| !ranges.is_empty()).or(old_name).unwrap_or_default();
    let deny = read("denylist-source-range").unwrap_or_default();
    (!allow.is_empty() || !deny.is_empty()).then_some(Filter::Sources { allow, deny })
}

fn cors(a: &mut Annotations<'_>) -> Option<Cors> {
    let mut read = |name, default| -> Vec<String> {
        let text = a.read(name, |text| Value::new(text).map(|_| text));
        list(text.unwrap_or(default)).map(str::to_owned).collect()
    };
    let mut given = spec::Cors {
        allow_origins: read("cors-allow-origin", "*"),
        allow_methods: read("cors-allow-methods", CORS_METHODS),
        allow_headers: read("cors-allow-headers", CORS_HEADERS),
        expose_headers: read("cors-expose-headers", ""),
        allow_credentials: a.flag("cors-allow-credentials").unwrap_or(true),
        max_age: Some(a.number("cors-max-age").unwrap_or(CORS_MAX_AGE_SECONDS)),
    };
    // ingress-nginx sends a literal `*`, with which browsers refuse credentials.
    given.allow_credentials &= !given.allow_origins.iter().any(|origin| origin == "*");
    filters::cors(&given).ok()
}

fn auth<'a>(a: &mut Annotations<'a>) -> Option<AuthSettings<'a>> {
    let address = a.text("auth-url")?;
    let with_origin = |url: String| match url.contains("?rd=") || url.contains("&rd=") {
        true => url,
        false => {
            let separator = if url.contains('?') { '&' } else { '?' };
            format!("{url}{separator}rd=$scheme://$http_host$escaped_request_uri")
        }
    };
    a.read("auth-method", |method| {
        (method == "GET").then_some(()).ok_or_else(|| "only GET is supported".into())
    });
    let copied = a.read("auth-response-headers", |text| list(text).map(filters::changeable).collect());
    let sign_in = a.read("auth-signin", url).map(with_origin);
    Some(AuthSettings { url: address, sign_in, copied: copied.unwrap_or_default() })
}

fn auth_filter(settings: &AuthSettings<'_>, host: &str, builder: &mut Builder) -> Result<Filter, String> {
    // Clients choose the names that a wildcard covers, and must not choose the authorization server.
    let is_exact = !host.is_empty() && !host.starts_with('.');
    let text = if is_exact { settings.url.replace("$host", host) } else { settings.url.to_owned() };
    if text.contains('$') {
        return Err("its only supported variable is $host, in rules with an exact host".into());
    }
    let invalid = || format!("{text:?} is not an HTTP or HTTPS URL");
    let url: http::Uri = text.parse().map_err(|_| invalid())?;
    let authority = url.authority().ok_or_else(invalid)?;
    let (port, tls) = match url.scheme_str() {
        Some("http") => (80, None),
        Some("https") => (443, Some(unverified_tls(authority.host().trim_matches(['[', ']'])))),
        _ => return Err(invalid()),
    };
    let upstream =
        builder.external(format!("{}:{}", authority.host(), url.port_u16().unwrap_or(port)), false, tls);
    let request = AuthRequest::Fixed {
        host: Value::new(authority.as_str())?,
        target: url.query().map_or(url.path().to_owned(), |query| format!("{}?{query}", url.path())),
        sign_in: settings.sign_in.clone(),
    };
    Ok(Filter::Auth(Auth { upstream, request, copied: Some(settings.copied.clone()) }))
}

fn rule(a: &mut Annotations<'_>, target: Option<String>) -> Rule {
    let mut filters = Vec::new();
    for (name, default) in [("temporal-redirect", 302), ("permanent-redirect", 301)] {
        let Some(url) = a.read(name, url) else { continue };
        let status =
            a.read(&format!("{name}-code"), |text| filters::redirect_status(text.parse().unwrap_or(0)));
        filters.push(Filter::RedirectTo { url, status: status.unwrap_or(default) });
    }
    let prefix =
        a.read("x-forwarded-prefix", |text| Ok((Name::new("x-forwarded-prefix")?, Value::new(text)?)));
    filters.extend(
        prefix.map(|set| Filter::RequestHeaders(HeaderChanges { set: vec![set], ..Default::default() })),
    );
    let host = a.read("upstream-vhost", |text| {
        let is_valid = !text.contains('$') && text.parse::<http::uri::Authority>().is_ok();
        if is_valid { Value::new(text) } else { Err(format!("{text:?} is not a host name")) }
    });
    if host.is_some() || target.is_some() {
        filters.push(Filter::Rewrite { host, path: target.map(PathChange::Template) });
    }
    let mut milliseconds =
        |name| a.number(name).map(|seconds| u64::from(seconds) * 1000).filter(|ms| *ms > 0);
    let (connect_ms, read_ms) = (milliseconds("proxy-connect-timeout"), milliseconds("proxy-read-timeout"));
    Rule {
        filters,
        invalid_is_unavailable: true,
        timeouts: Timeouts { connect_ms, read_ms, ..Timeouts::default() },
        session: session(a),
        max_body_bytes: a.read("proxy-body-size", size).filter(|bytes| *bytes > 0),
        ..Rule::default()
    }
}

fn session(a: &mut Annotations<'_>) -> Option<Session> {
    a.read("affinity", |kind| (kind == "cookie").then_some(()).ok_or_else(|| "it must be cookie".into()))?;
    let name = a.read("session-cookie-name", Name::new).or_else(|| Name::new("INGRESSCOOKIE").ok())?;
    let (max_age, expires) = (a.number("session-cookie-max-age"), a.number("session-cookie-expires"));
    let mut text = |name| a.read(name, |text| Value::new(text).map(|_| text));
    let attributes = [
        Some(format!("Path={}; HttpOnly", text("session-cookie-path").unwrap_or("/"))),
        text("session-cookie-domain").map(|domain| format!("Domain={domain}")),
        text("session-cookie-samesite").map(|mode| format!("SameSite={mode}")),
        max_age.or(expires).map(|seconds| format!("Max-Age={seconds}")),
        a.flag("session-cookie-secure").filter(|is| *is).map(|_| "Secure".to_owned()),
    ];
    let cookie = attributes.into_iter().flatten().collect::<Vec<_>>().join("; ");
    Some(Session { name, cookie: Some(cookie), lifetime_seconds: None })
}

fn canary(a: &mut Annotations<'_>) -> Canary {
    let mut overrides = Vec::new();
    let choices = [("always", true), ("never", false)];
    if let Some(header) = a.read("canary-by-header", Name::new) {
        let exact = a.text("canary-by-header-value").map(|value| ValueMatch::Exact(value.to_owned()));
        match exact.or_else(|| a.read("canary-by-header-pattern", Pattern::new).map(ValueMatch::Regex)) {
            Some(value) => overrides.push((header, value, true)),
            None => overrides
                .extend(choices.map(|(word, to)| (header.clone(), ValueMatch::Exact(word.into()), to))),
        }
    }
    let by_cookie = a.read("canary-by-cookie", |cookie| {
        let choice = |(word, to_canary): (&str, bool)| {
            let pattern = Pattern::new(&format!("(?:^|; *){}={word}(?:;|$)", regex::escape(cookie)))?;
            Ok((Name::new("cookie")?, ValueMatch::Regex(pattern), to_canary))
        };
        choices.into_iter().map(choice).collect::<Result<Vec<_>, String>>()
    });
    overrides.extend(by_cookie.into_iter().flatten());
    let total = a.number("canary-weight-total").unwrap_or(100).max(1);
    Canary { weight: a.number("canary-weight").unwrap_or(0).min(total), total, overrides }
}
