//! The annotations that restrict access.

use super::{
    annotations::{Annotations, Effect, boolean, list, number, one_of},
    class::{Class, ranges},
    snippets::{self, Scope, Snippet, Variables, headers},
};
use crate::plan::{
    filters::changeable,
    references::{CA_KEY, REVOCATIONS_KEY, USERS_KEY, text},
};
use gateway::{
    certificates::{BUNDLE_BYTES, bundle},
    config::{AuthRequest, BasicAuth, ClientCertificate, Filter, Limit},
    passwords,
    pattern::Pattern,
    text::{Name, Text, Value, quoted},
    variables::{substitute, template},
};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Secret;
use std::collections::BTreeMap;

const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
const USERS: usize = 10_000;
const REDIRECT_HEADER: &str = "x-auth-request-redirect";

pub struct Access<'a> {
    pub allowed: Vec<IpNet>,
    pub denied: Vec<IpNet>,
    pub certificate: Option<Filter>,
    pub limit: Option<Filter>,
    pub basic: Option<Filter>,
    pub external: Option<ExternalAuth<'a>>,
    /// `satisfy: any`: one of `allowed`, `basic` and `external` suffices.
    pub is_any: bool,
}

#[derive(Default)]
pub struct ExternalAuth<'a> {
    url: &'a str,
    /// The class has chosen the URL, and not the Ingress.
    is_of_class: bool,
    sign_in: Option<String>,
    method: Option<String>,
    pub headers: Vec<(Name, String)>,
    pub copied: Vec<Name>,
    /// The headers of its `auth-snippet` are in `headers`.
    pub snippet: Snippet,
}

/// The authorization server of one host.
pub struct Server {
    pub host: String,
    pub port: u16,
    pub has_tls: bool,
    /// The Ingress has chosen `host`, with a URL of its own or through `$host`.
    pub is_chosen_by_ingress: bool,
    pub request: AuthRequest,
}

impl<'a> Access<'a> {
    /// `snippet` is the `configuration-snippet`. As in nginx, its allowed addresses count only without the annotation.
    pub fn read(a: &mut Annotations<'a>, class: &Class, snippet: &Snippet, variables: &Variables) -> Self {
        let allowed =
            [a.require("allowlist-source-range", ranges), a.require("whitelist-source-range", ranges)];
        let has_global = a.flag("enable-global-auth").unwrap_or(true) && !a.has("auth-url");
        let own = external(a, "auth", variables);
        Self {
            allowed: allowed.into_iter().flatten().next().unwrap_or_else(|| snippet.allowed.clone()),
            denied: [a.require("denylist-source-range", ranges).unwrap_or_default(), snippet.denied.clone()]
                .concat(),
            certificate: certificate(a).map(Filter::ClientCertificate),
            limit: limit(a, class).map(Filter::Limit),
            basic: basic(a).map(Filter::BasicAuth),
            external: own.or_else(|| has_global.then(|| external(a, "global-auth", variables)).flatten()),
            is_any: a.read("satisfy", one_of(&[("any", true), ("all", false)])).unwrap_or(snippet.is_any),
        }
    }

    /// Returns the reason and the message of an event. The proxies refuse the clients by their own clocks.
    pub fn expired_list_warning(&self, now: jiff::Timestamp) -> Option<(&'static str, String)> {
        let Some(Filter::ClientCertificate(wanted)) = &self.certificate else { return None };
        let end = wanted.authorities.first_list_end().filter(|end| *end < now)?;
        let message = format!(
            "A revocation list expired at {end}, so all client certificates below its CA are invalid. Renew \
             {REVOCATIONS_KEY} in the Secret of auth-tls-secret"
        );
        Some(("RevocationListExpired", message))
    }
}

fn limit(a: &mut Annotations<'_>, class: &Class) -> Option<Limit> {
    let [connections, per_second, per_minute] =
        ["limit-connections", "limit-rps", "limit-rpm"].map(|name| a.read(name, number).unwrap_or(0));
    let exempt =
        ["limit-allowlist", "limit-whitelist"].map(|name| a.read(name, ranges).unwrap_or_default()).concat();
    let burst_factor = a.read("limit-burst-multiplier", number).unwrap_or(5);
    let limit =
        Limit { connections, per_second, per_minute, burst_factor, exempt, statuses: class.limit_statuses };
    (connections > 0 || per_second > 0 || per_minute > 0).then_some(limit)
}

fn basic(a: &mut Annotations<'_>) -> Option<BasicAuth> {
    a.require("auth-type", one_of(&[("basic", ())]))?;
    if !a.has("auth-secret") {
        a.record("auth-type", Effect::Closes, "needs auth-secret".into());
    }
    let challenge = |realm: &str| Value::new(&format!("Basic realm=\"{}\"", realm.replace(['"', '\\'], "")));
    let challenge = a.read("auth-realm", challenge).or_else(|| challenge("").ok())?;
    let is_map =
        a.require("auth-secret-type", one_of(&[("auth-file", false), ("auth-map", true)])).unwrap_or(false);
    let (users, problem) = a.secret("auth-secret", Effect::Closes, |secret| users(secret, is_map))?;
    if let Some(problem) = problem {
        a.record("auth-secret", Effect::Ignored, format!("has a user who cannot log in: {problem}"));
    }
    Some(BasicAuth { challenge, users })
}

/// Returns the users with usable hashes, and the problem of the first other one. Messages never contain a hash.
fn users(secret: &Secret, is_map: bool) -> Result<(BTreeMap<String, String>, Option<String>), String> {
    let mut users = BTreeMap::new();
    let mut problem = None;
    let mut add = |user: &str, hash: &str| match passwords::check(hash) {
        Ok(()) => _ = users.entry(user.to_owned()).or_insert_with(|| hash.to_owned()),
        Err(error) => {
            _ = problem.get_or_insert_with(|| format!("the password hash of {}: {error}", quoted(user)))
        }
    };
    if is_map {
        secret
            .data
            .iter()
            .flatten()
            .for_each(|(user, hash)| add(user, String::from_utf8_lossy(&hash.0).trim()));
    } else {
        let file = text(secret, USERS_KEY);
        if file.lines().count() > USERS {
            return Err(format!("it has more lines than the limit of {USERS}"));
        }
        let lines = file.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        for (user, rest) in lines.filter_map(|line| line.split_once(':')) {
            add(user, rest.split(':').next().unwrap_or_default());
        }
    }
    let none = if is_map {
        "it has no password hash".into()
    } else {
        format!("its key {USERS_KEY} has no line USER:HASH")
    };
    if users.is_empty() { Err(problem.unwrap_or(none)) } else { Ok((users, problem)) }
}

fn certificate(a: &mut Annotations<'_>) -> Option<ClientCertificate> {
    if !a.has("auth-tls-secret") {
        return None;
    }
    // Flags of each mode: disabled, admits a missing certificate, admits an invalid one.
    let modes = [
        ("on", (false, false, false)),
        ("off", (true, true, true)),
        ("optional", (false, true, false)),
        ("optional_no_ca", (false, true, true)),
    ];
    let (is_off, admits_missing, admits_invalid) =
        a.require("auth-tls-verify-client", one_of(&modes)).unwrap_or_default();
    let depth = a.read("auth-tls-verify-depth", number).unwrap_or(1) as usize;
    let subject = a.require("auth-tls-match-cn", Pattern::new);
    let error_page = a.read("auth-tls-error-page", template);
    let is_passed = a.read("auth-tls-pass-certificate-to-upstream", boolean).unwrap_or(false);
    let authorities = a.secret("auth-tls-secret", Effect::Closes, |secret| {
        let certificates = bundle(&text(secret, CA_KEY));
        let revocations = text(secret, REVOCATIONS_KEY);
        let certificates = certificates.map_err(|error| format!("{CA_KEY}: {error}"))?;
        if revocations.len() > BUNDLE_BYTES {
            return Err(format!(
                "{REVOCATIONS_KEY} has {} bytes, the limit is {BUNDLE_BYTES}",
                revocations.len()
            ));
        }
        if !revocations.is_empty()
            && (!revocations.contains("BEGIN X509 CRL") || revocations.contains("CERTIFICATE-"))
        {
            return Err(format!("{REVOCATIONS_KEY} must contain only revocation lists in PEM"));
        }
        Text::new(&(certificates + &revocations))
    })?;
    (!is_off || subject.is_some()).then_some(ClientCertificate {
        authorities,
        depth,
        admits_missing,
        admits_invalid,
        subject,
        error_page,
        is_passed,
    })
}

/// Reads the annotations `PREFIX-url` and so on.
fn external<'a>(a: &mut Annotations<'a>, prefix: &str, variables: &Variables) -> Option<ExternalAuth<'a>> {
    let name = |rest: &str| format!("{prefix}-{rest}");
    let is_of_class = !a.has(&name("url"));
    let plain = |url| ExternalAuth { url, is_of_class, ..ExternalAuth::default() };
    let mut auth =
        a.require(&name("url"), |url| plain(url).server("example.org", true).map(|_| plain(url)))?;
    let method = a.require(&name("method"), one_of(&METHODS.map(|method| (method, method))));
    auth.method = method.filter(|method| *method != "GET").map(str::to_owned);
    let copied =
        |text| headers::within_limit(list(text).count()).and_then(|()| list(text).map(changeable).collect());
    auth.copied = a.require(&name("response-headers"), copied).unwrap_or_default();
    let parameter = a.read(&name("signin-redirect-param"), template).unwrap_or("rd".into());
    auth.sign_in = a.require(&name("signin"), |url| Ok(variables.value(url)?)).map(|url| {
        let has_origin = ['?', '&'].iter().any(|separator| url.contains(&format!("{separator}{parameter}=")));
        let separator = if url.contains('?') { '&' } else { '?' };
        if has_origin {
            url
        } else {
            format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri")
        }
    });
    a.flag(&name("always-set-cookie"));
    auth.headers.extend(
        a.require(&name("request-redirect"), |url| Ok((Name::new(REDIRECT_HEADER)?, template(url)?))),
    );
    auth.headers.extend(a.config_map(&name("proxy-set-headers"), headers::from_values).unwrap_or_default());
    let snippet =
        a.require(&name("snippet"), |text| Ok(snippets::parse(text, Scope::Authorization, variables)?));
    auth.snippet = snippet.unwrap_or_default();
    auth.headers.append(&mut auth.snippet.headers.request);
    Some(auth)
}

impl ExternalAuth<'_> {
    /// Splits the URL before its path.
    fn parts(&self) -> (&str, &str) {
        let start = self.url.find("://").map_or(0, |index| index + 3);
        let rest = &self.url[start..];
        let ends = ["/", "?", "$request_uri", "$uri"].iter().filter_map(|end| rest.find(end));
        self.url.split_at(start + ends.min().unwrap_or(rest.len()))
    }

    pub fn depends_on_host(&self) -> bool {
        self.parts().0.contains('$')
    }

    /// `host` is the key of the rule's host, and `has_tls` whether that requires HTTPS.
    pub fn server(&self, host: &str, has_tls: bool) -> Result<Server, String> {
        let (origin, target) = self.parts();
        let origin = substitute(origin, |name, text| {
            // Clients choose the names that a wildcard covers, and must not choose the authorization server.
            let is_exact = !host.is_empty() && !host.starts_with('.');
            text.push_str(match name {
                "host" | "http_host" | "best_http_host" | "server_name" if is_exact => host,
                "scheme" => ["http", "https"][usize::from(has_tls)],
                _ => {
                    return Err(
                        "the name of its server can contain only $host, in rules with an exact host".into()
                    );
                }
            });
            Ok(())
        })?;
        let invalid = || format!("{} is not an HTTP or HTTPS URL", quoted(self.url));
        let url: http::Uri = origin.parse().map_err(|_| invalid())?;
        let authority =
            url.authority().filter(|authority| !authority.as_str().contains('@')).ok_or_else(invalid)?;
        let has_tls = one_of(&[("http", false), ("https", true)])(url.scheme_str().unwrap_or_default())
            .map_err(|_| invalid())?;
        let target = template(&format!("{}{target}", if target.starts_with(['/', '$']) { "" } else { "/" }))?;
        let Self { sign_in, method, headers, .. } = self;
        let host = Value::new(authority.as_str())?;
        let sign_in = sign_in.clone();
        let method = method.clone();
        let headers = headers.clone();
        Ok(Server {
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: url.port_u16().unwrap_or(if has_tls { 443 } else { 80 }),
            has_tls,
            is_chosen_by_ingress: !self.is_of_class || self.depends_on_host(),
            request: AuthRequest::Fixed { host, target, sign_in, method, headers, script: None },
        })
    }
}
