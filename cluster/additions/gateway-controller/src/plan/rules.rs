//! Converts the rules of one route for one Gateway.

use super::{
    backend_tls::Policies,
    budget::Patterns,
    builder::{self, Builder},
    filters, matches,
    objects::Kind,
    references::{Referrer, is_core},
    spec,
    status::{Condition, Problem, problem},
};
use gateway::{
    config::{Auth, AuthRequest, Backend, Entry, Filter, Retry, Rule, Session, Timeouts},
    text::Name,
};
use kube::api::ObjectMeta;
use sha2::{Digest, Sha256};

/// Retries of a rule whose `retry` has no `attempts`, and the limit for those that have.
const DEFAULT_RETRIES: u32 = 2;
const MOST_RETRIES: u32 = 20;
const DEFAULT_BACKOFF_MS: u64 = 25;

/// The rules of a route in the routing table.
#[derive(Default)]
pub struct Converted {
    pub entries: Vec<Entry>,
    pub patterns: Patterns,
    valid_rules: usize,
    invalid_rules: Vec<String>,
    unresolved: Option<Problem>,
}

impl Converted {
    /// Returns why the route is not accepted.
    pub fn refusal(&self) -> Option<Problem> {
        let is_invalid = self.valid_rules == 0 && !self.invalid_rules.is_empty();
        is_invalid.then(|| problem("UnsupportedValue", self.invalid_rules.join("; ")))
    }

    /// Returns the conditions of the route; `detached` is the reason why no listener takes it.
    pub fn conditions(&self, detached: Option<Problem>) -> Vec<Condition> {
        let refusal = detached.or_else(|| self.refusal());
        let mut conditions = vec![
            Condition::unless("Accepted", refusal.as_ref()),
            Condition::unless("ResolvedRefs", self.unresolved.as_ref()),
        ];
        if refusal.is_none() && !self.invalid_rules.is_empty() {
            let message = format!("Dropped Rule: {}", self.invalid_rules.join("; "));
            conditions.push(Condition::because("PartiallyInvalid", &problem("UnsupportedValue", message)));
        }
        conditions
    }
}

pub struct Converter<'a, 'p> {
    /// The route.
    pub referrer: Referrer<'a>,
    pub name: &'a str,
    pub gateway: &'a ObjectMeta,
    pub builder: &'a mut Builder,
    pub policies: &'a mut Policies<'p>,
    pub converted: Converted,
}

impl<'a> Converter<'a, '_> {
    pub fn convert(mut self, route: &'a spec::Parsed<spec::Route>) -> Converted {
        self.converted.invalid_rules.extend(route.error.clone());
        let label = format!("{}/{}/{}", self.referrer.kind.name(), self.referrer.namespace, self.name);
        for (index, given) in route.spec.rules.iter().enumerate() {
            let entries = match matches::entries(given, &mut self.converted.patterns) {
                Ok(entries) => entries,
                Err(error) => {
                    self.converted.invalid_rules.push(format!("spec.rules[{index}]: {error}"));
                    continue;
                }
            };
            // An invalid filter may be a restriction: its requests must not reach another rule.
            let rule =
                self.rule(given, &format!("{label}/{index}")).inspect(|_| self.converted.valid_rules += 1);
            let rule = rule.unwrap_or_else(|error| {
                self.converted
                    .invalid_rules
                    .push(format!("spec.rules[{index}]: {error}; its requests get 500"));
                Rule { filters: vec![Filter::Refuse(500)], ..Rule::default() }
            });
            let rule = self.builder.rule(Rule { route: label.clone(), ..rule });
            self.converted.entries.extend(entries.into_iter().map(|entry| Entry { rule, ..entry }));
        }
        self.converted
    }

    fn rule(&mut self, given: &'a spec::Rule, id: &str) -> Result<Rule, String> {
        let mut backends = Vec::new();
        for backend in &given.backend_refs {
            let upstream = self.upstream(backend, self.referrer.kind);
            let filters = self.filters(&backend.filters)?;
            backends.push(Backend {
                weight: backend.weight.unwrap_or(1),
                upstream,
                filters,
                is_canary: false,
            });
        }
        Ok(Rule {
            filters: self.filters(&given.filters)?,
            backends,
            invalid_is_unavailable: self.referrer.kind == Kind::Grpc,
            timeouts: Timeouts {
                request_ms: milliseconds(&given.timeouts.request)?,
                backend_ms: milliseconds(&given.timeouts.backend_request)?,
                ..Timeouts::default()
            },
            retry: given.retry.as_ref().map(retry).transpose()?,
            session: given.session_persistence.as_ref().map(|given| session(given, id)).transpose()?,
            ..Rule::default()
        })
    }

    fn filters(&mut self, given: &'a [spec::Filter]) -> Result<Vec<Filter>, String> {
        let mut filters = Vec::new();
        for filter in given {
            match filter.r#type.as_str() {
                "RequestMirror" => filters.extend(self.mirror(&filter.request_mirror)),
                "ExternalAuth" => filters.push(self.auth(&filter.external_auth)?),
                "ExtensionRef" => {
                    let kind = filter.extension_ref.kind.as_deref().unwrap_or_default();
                    let message = format!("the extension {kind} is not supported");
                    self.converted.unresolved.get_or_insert(problem("InvalidKind", &message));
                    return Err(message);
                }
                _ => filters.push(filters::convert(filter)?),
            }
        }
        Ok(filters)
    }

    fn mirror(&mut self, given: &'a spec::Mirror) -> Option<Filter> {
        let (numerator, denominator) = match &given.fraction {
            Some(fraction) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
            None => (given.percent.unwrap_or(100), 100),
        };
        Some(Filter::Mirror {
            upstream: self.upstream(&given.backend_ref, self.referrer.kind)?,
            numerator,
            denominator,
        })
    }

    fn auth(&mut self, given: &'a spec::Auth) -> Result<Filter, String> {
        if given.protocol != "HTTP" {
            return Err(format!(
                "ExternalAuth with the protocol {} is not supported: use HTTP",
                given.protocol
            ));
        }
        if given.forward_body.max_size > 0 {
            return Err("ExternalAuth with forwardBody is not supported".into());
        }
        let names = |list: &[String]| {
            list.iter().map(|name| filters::changeable(name)).collect::<Result<Vec<_>, _>>()
        };
        let prefix = filters::absolute(&given.http.path)?.trim_end_matches('/').to_owned();
        let request = AuthRequest::Prefixed { prefix, headers: names(&given.http.allowed_headers)? };
        let copied = Some(names(&given.http.allowed_response_headers)?).filter(|names| !names.is_empty());
        let upstream = self.upstream(&given.backend_ref, Kind::Http);
        Ok(upstream.map_or(Filter::Refuse(500), |upstream| Filter::Auth(Auth { upstream, request, copied })))
    }

    /// Resolves a backend for traffic of this kind of route. Notes the first problem.
    fn upstream(&mut self, backend: &'a spec::Backend, traffic: Kind) -> Option<usize> {
        self.resolve(backend, traffic).unwrap_or_else(|problem| {
            self.converted.unresolved.get_or_insert(problem);
            None
        })
    }

    fn resolve(&mut self, backend: &'a spec::Backend, traffic: Kind) -> Result<Option<usize>, Problem> {
        let name = &backend.name;
        if !is_core(&backend.group) || backend.kind.as_deref().is_some_and(|kind| kind != "Service") {
            return Err(problem(
                "InvalidKind",
                format!("The backend {name} must be a Service of the core group"),
            ));
        }
        let namespace = self.referrer.permit("Service", backend.namespace.as_deref(), name)?;
        let invalid = |reason, why: &str| problem(reason, format!("Service {namespace}/{name} {why}"));
        let lookup = self.referrer.lookup;
        let service =
            lookup.service(namespace, name).ok_or_else(|| invalid("BackendNotFound", "does not exist"))?;
        if builder::external_name(&service).is_some() {
            return Err(invalid(
                "InvalidKind",
                "has the type ExternalName, which would bypass ReferenceGrants",
            ));
        }
        let number = backend.port.unwrap_or(0);
        let protocol = if traffic == Kind::Udp { "UDP" } else { "TCP" };
        let port = builder::ports(&service)
            .find(|p| p.port == i32::from(number) && builder::protocol(p) == protocol);
        let port =
            port.ok_or_else(|| invalid("BackendNotFound", &format!("has no {protocol} port {number}")))?;
        let tls = match traffic {
            Kind::Tcp | Kind::Udp => Ok(None),
            _ => self.policies.apply(self.gateway, &service.metadata, port.name.as_deref()),
        };
        // The status of an invalid policy has the reason.
        let Ok(tls) = tls else { return Ok(None) };
        if tls.is_none() && traffic == Kind::Http && port.app_protocol.as_deref() == Some("kubernetes.io/wss")
        {
            return Err(invalid("UnsupportedProtocol", "expects TLS: add a BackendTLSPolicy"));
        }
        Ok(Some(self.builder.service(lookup, &service, port, traffic == Kind::Grpc, tls)))
    }
}

/// Parses a duration. Zero means none.
fn milliseconds(text: &Option<String>) -> Result<Option<u64>, String> {
    let Some(text) = text else { return Ok(None) };
    let duration =
        api::formats::duration::parse(text).ok_or_else(|| format!("{text:?} is not a valid duration"))?;
    Ok(u64::try_from(duration.as_millis()).ok().filter(|ms| *ms > 0))
}

fn retry(given: &spec::Retry) -> Result<Retry, String> {
    let attempts = given.attempts.unwrap_or(DEFAULT_RETRIES);
    if attempts > MOST_RETRIES {
        return Err(format!("retry.attempts is {attempts}, the limit is {MOST_RETRIES}"));
    }
    let backoff_ms = milliseconds(&given.backoff)?.unwrap_or(DEFAULT_BACKOFF_MS);
    Ok(Retry { attempts, codes: given.codes.clone(), backoff_ms, only: None })
}

/// `id` identifies the rule: by default, each has its own sessions.
fn session(given: &spec::Session, id: &str) -> Result<Session, String> {
    let default = format!("session-{}", hex::encode(&Sha256::digest(id)[..4]));
    let name = Name::new(given.session_name.as_ref().unwrap_or(&default))?;
    let lifetime_seconds = milliseconds(&given.absolute_timeout)?.map(|ms| ms.div_ceil(1000));
    let max_age = lifetime_seconds.filter(|_| given.cookie_config.lifetime_type == "Permanent");
    let max_age = max_age.map(|seconds| format!("; Max-Age={seconds}")).unwrap_or_default();
    match given.r#type.as_deref().unwrap_or("Cookie") {
        "Cookie" => {
            Ok(Session { name, cookie: Some(format!("Path=/; HttpOnly{max_age}")), lifetime_seconds })
        }
        "Header" => Ok(Session { name: filters::changeable(name.text())?, cookie: None, lifetime_seconds }),
        other => Err(format!("the session type {other} is not supported")),
    }
}
