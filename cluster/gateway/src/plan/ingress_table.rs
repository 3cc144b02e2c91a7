//! The routing table of the Ingresses of one class.

use super::{
    builder::{self, Builder},
    nginx::{Settings, unverified_tls},
    objects::{Lookup, name, namespace},
    output::Warning,
    references::key_pair,
};
use crate::{
    certificates::KeyPair,
    config::{Backend, Config, Entry, Filter, Listener, PathMatch, Protocol, Rule, Table, Termination},
    hosts::{self, Flavor},
    path,
    text::Pattern,
};
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressSpec, IngressTLS};
use kube::Resource;
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

/// In conflicts, the first Ingress wins.
pub fn convert(ingresses: &[&Arc<Ingress>], lookup: &dyn Lookup, warnings: &mut Vec<Warning>) -> Config {
    Converter::new(lookup, warnings).convert(ingresses)
}

/// Returns the hosts of a certificate: its own, or else those of the rules. The empty one stands for all.
pub fn tls_hosts(spec: &IngressSpec, tls: &IngressTLS) -> Vec<String> {
    let of_rules = spec.rules.iter().flatten().map(|rule| rule.host.clone().unwrap_or_default()).collect();
    let lists = [tls.hosts.clone().unwrap_or_default(), of_rules];
    lists.into_iter().find(|hosts| !hosts.is_empty()).unwrap_or_else(|| vec![String::new()])
}

pub fn warning(ingress: &Ingress, reason: &'static str, message: impl Into<String>) -> Warning {
    Warning { object: ingress.object_ref(&()), reason, message: message.into() }
}

/// A path of a host.
struct Route<'a> {
    owner: &'a Ingress,
    /// As it is written, and whether its type is `Exact`.
    path: (&'a str, bool),
    /// Entries of a canary, then the path's own.
    entries: Vec<Entry>,
    has_canary: bool,
}

struct Converter<'a> {
    lookup: &'a dyn Lookup,
    warnings: &'a mut Vec<Warning>,
    builder: Builder,
    hosts: BTreeMap<&'a str, Vec<Route<'a>>>,
    /// Entries for requests that match no path: by host, for unknown hosts, and for all.
    host_defaults: BTreeMap<&'a str, Entry>,
    unknown_host_default: Option<Entry>,
    default: Option<Entry>,
    /// Terminations by host; `None` while the Secret is not usable.
    certificates: BTreeMap<String, Option<usize>>,
    passthrough: Table,
}

impl<'a> Converter<'a> {
    fn new(lookup: &'a dyn Lookup, warnings: &'a mut Vec<Warning>) -> Self {
        Self {
            lookup,
            warnings,
            builder: Builder::new(Flavor::Ingress),
            hosts: BTreeMap::new(),
            host_defaults: BTreeMap::new(),
            unknown_host_default: None,
            default: None,
            certificates: BTreeMap::new(),
            passthrough: Table::new(),
        }
    }

    fn convert(mut self, ingresses: &[&'a Arc<Ingress>]) -> Config {
        ingresses.iter().for_each(|ingress| self.add_certificates(ingress));
        let mut all: Vec<_> = ingresses.iter().map(|i| (&***i, Settings::read(&i.metadata))).collect();
        all.sort_by_key(|(_, settings)| settings.canary.is_some());
        for (ingress, mut settings) in all {
            self.add_ingress(ingress, &mut settings);
            let warnings = settings.annotations.warnings.into_iter();
            self.warnings.extend(warnings.map(|(reason, message)| warning(ingress, reason, message)));
        }
        self.finish()
    }

    fn add_certificates(&mut self, ingress: &Ingress) {
        let Some(spec) = &ingress.spec else { return };
        for tls in spec.tls.iter().flatten() {
            let pair = match tls.secret_name.as_deref().filter(|name| !name.is_empty()) {
                Some(secret) => key_pair(self.lookup, namespace(&ingress.metadata), secret),
                None => Err("spec.tls names no Secret".into()),
            };
            let pair = pair.map_err(|error| {
                let message = format!("{error}. Clients get a self-signed certificate");
                self.warnings.push(warning(ingress, "InvalidCertificate", message));
            });
            let termination = pair.ok().map(|pair| self.builder.termination(termination(vec![pair])));
            for host in tls_hosts(spec, tls) {
                let known = self.certificates.entry(hosts::key(&host).to_owned()).or_default();
                *known = known.or(termination);
            }
        }
    }

    fn add_ingress(&mut self, ingress: &'a Ingress, settings: &mut Settings<'_>) {
        let Some(spec) = &ingress.spec else { return };
        for given in spec.rules.iter().flatten() {
            let host = hosts::key(given.host.as_deref().unwrap_or_default());
            let template = self.template(ingress, settings, host);
            self.hosts.entry(host).or_default();
            for path in given.http.iter().flat_map(|http| &http.paths) {
                let rule = self.with_backend(ingress, settings, &template, &path.backend);
                let added = match settings.canary {
                    Some(_) => self.add_canary(ingress, settings, host, path, rule),
                    None => self.add_path(ingress, settings, host, path, rule),
                };
                self.warnings.extend(added.err().map(|message| warning(ingress, "PathIgnored", message)));
            }
            if let Some(backend) = spec.default_backend.as_ref().filter(|_| settings.canary.is_none()) {
                let entry = self.default_entry(ingress, settings, &template, backend);
                self.host_defaults.entry(host).or_insert(entry);
            }
            if let Some(url) = settings.app_root.clone() {
                let rule = self
                    .builder
                    .rule(Rule { filters: vec![Filter::RedirectTo { url, status: 302 }], ..template });
                let entries = vec![Entry { path: PathMatch::Exact("/".into()), rule, ..Entry::default() }];
                let route = Route { owner: ingress, path: ("/", true), entries, has_canary: false };
                self.hosts.entry(host).or_default().push(route);
            }
        }
        if let Some(backend) = spec.default_backend.as_ref().filter(|_| settings.canary.is_none()) {
            let template = self.template(ingress, settings, "");
            let entry = self.default_entry(ingress, settings, &template, backend);
            let has_rules = spec.rules.as_ref().is_some_and(|rules| !rules.is_empty());
            if has_rules { &mut self.unknown_host_default } else { &mut self.default }.get_or_insert(entry);
        }
    }

    fn template(&mut self, ingress: &Ingress, settings: &mut Settings<'_>, host: &str) -> Rule {
        let wildcard = host.find('.').map_or(host, |start| &host[start..]);
        let has_certificate = [host, wildcard].iter().any(|key| self.certificates.contains_key(*key));
        let route = format!("Ingress/{}/{}", namespace(&ingress.metadata), name(&ingress.metadata));
        Rule { route, ..settings.rule_for(host, has_certificate, &mut self.builder) }
    }

    fn default_entry(
        &mut self,
        ingress: &Ingress,
        settings: &Settings<'_>,
        rule: &Rule,
        to: &IngressBackend,
    ) -> Entry {
        let rule = self.with_backend(ingress, settings, rule, to);
        Entry { rule: self.builder.rule(rule), ..Entry::default() }
    }

    fn with_backend(
        &mut self,
        ingress: &Ingress,
        settings: &Settings<'_>,
        rule: &Rule,
        to: &IngressBackend,
    ) -> Rule {
        let upstream = self.upstream(namespace(&ingress.metadata), settings, to).map_err(|error| {
            self.warnings.push(warning(ingress, "BackendNotFound", format!("{error}. Its requests get 503")));
        });
        Rule {
            backends: vec![Backend { weight: 1, upstream: upstream.ok(), filters: Vec::new() }],
            ..rule.clone()
        }
    }

    fn upstream(
        &mut self,
        namespace: &str,
        settings: &Settings<'_>,
        backend: &IngressBackend,
    ) -> Result<usize, String> {
        let given = backend.service.as_ref().ok_or("Only Services are supported as backends")?;
        let (name, wanted) = (&given.name, given.port.clone().unwrap_or_default());
        let service = self.lookup.service(namespace, name);
        let service = service.ok_or_else(|| format!("Service {namespace}/{name} does not exist"))?;
        let port = builder::ports(&service).filter(|port| builder::protocol(port) == "TCP").find(|port| {
            wanted.number == Some(port.port) || (wanted.name.is_some() && wanted.name == port.name)
        });
        let no_port = || {
            let port = wanted.name.clone().unwrap_or_else(|| wanted.number.unwrap_or(0).to_string());
            format!("Service {namespace}/{name} has no TCP port {port}")
        };
        let tls = |server_name: &str| settings.is_backend_tls.then(|| unverified_tls(server_name));
        if let Some(host) = builder::external_name(&service) {
            let number = port.map(|port| port.port).or(wanted.number).ok_or_else(no_port)?;
            return Ok(self.builder.external(
                format!("{host}:{number}"),
                settings.is_backend_http2,
                tls(host),
            ));
        }
        let (port, tls) = (port.ok_or_else(no_port)?, tls(&format!("{name}.{namespace}.svc")));
        Ok(self.builder.service(self.lookup, &service, port, settings.is_backend_http2, tls))
    }

    fn add_path(
        &mut self,
        owner: &'a Ingress,
        settings: &Settings<'_>,
        host: &'a str,
        given: &'a HTTPIngressPath,
        rule: Rule,
    ) -> Result<(), String> {
        let (routes, path) = (self.hosts.entry(host).or_default(), path_key(given));
        if let Some(Route { owner, .. }) = routes.iter().find(|route| route.path == path) {
            let (namespace, name) = (namespace(&owner.metadata), name(&owner.metadata));
            return Err(format!(
                "Ingress {namespace}/{name} has the same host and the path {}, and came first",
                path.0
            ));
        }
        let (matcher, rule, result) = match path_match(given, settings) {
            Ok(matcher) => (matcher, rule, Ok(())),
            // Its requests must not reach a path without the restriction.
            Err(error) if rule.filters.iter().any(Filter::is_restriction) => {
                let start = literal_start(path.0);
                let matcher = PathMatch::Regex(Pattern::new(&format!("(?i)^{}", regex::escape(start)))?);
                let rule = Rule { filters: vec![Filter::Refuse(503)], ..rule };
                (
                    matcher,
                    rule,
                    Err(format!("{error}. It restricts access, so requests for {start}... get 503")),
                )
            }
            Err(error) => return Err(error),
        };
        let entry = Entry { path: matcher, rule: self.builder.rule(rule), ..Entry::default() };
        // Passthrough takes all paths of the host, so only the host's first Ingress can ask for it.
        if settings.is_passthrough && !host.is_empty() && routes.is_empty() {
            self.passthrough.insert(host.to_owned(), vec![entry.clone()]);
        }
        routes.push(Route { owner, path, entries: vec![entry], has_canary: false });
        result
    }

    /// Adds the backend of `canary` to the same path of another Ingress, whose annotations apply to both.
    fn add_canary(
        &mut self,
        owner: &Ingress,
        settings: &Settings<'_>,
        host: &str,
        given: &HTTPIngressPath,
        canary: Rule,
    ) -> Result<(), String> {
        let (Some(shares), path) = (&settings.canary, path_key(given)) else { return Ok(()) };
        let main = self.hosts.get_mut(host).into_iter().flatten().find(|route| {
            route.path == path
                && !route.has_canary
                && route.owner.metadata.namespace == owner.metadata.namespace
        });
        let missing = || {
            format!("No Ingress of this namespace has the path {} of the canary, and no canary yet", path.0)
        };
        let main = main.ok_or_else(missing)?;
        let entry = main.entries[0].clone();
        let rule = self.builder.config.rules[entry.rule].clone();
        // The restrictions of the canary apply in addition.
        let filters = canary.filters.into_iter().filter(Filter::is_restriction).collect();
        let backend = Backend { filters, ..canary.backends[0].clone() };
        let only_canary = self.builder.rule(Rule { backends: vec![backend.clone()], ..rule.clone() });
        let mut shared = rule;
        if let Some(first) = shared.backends.first_mut() {
            first.weight = shares.total - shares.weight;
        }
        shared.backends.push(Backend { weight: shares.weight, ..backend });
        let overrides = shares.overrides.iter().cloned().map(|(header, value, to_canary)| {
            let rule = if to_canary { only_canary } else { entry.rule };
            Entry { headers: vec![(header, value)], rule, ..entry.clone() }
        });
        main.entries =
            overrides.chain([Entry { rule: self.builder.rule(shared), ..entry.clone() }]).collect();
        main.has_canary = true;
        Ok(())
    }

    fn finish(mut self) -> Config {
        self.hosts.entry("").or_default();
        let mut table = Table::new();
        for (host, mut routes) in self.hosts {
            routes.sort_by_key(|route| Reverse((route.path.1, route.path.0.len())));
            let unknown = self.unknown_host_default.as_ref().filter(|_| host.is_empty());
            let default = self.host_defaults.get(host).or(self.default.as_ref()).or(unknown).cloned();
            table.insert(
                host.to_owned(),
                routes.into_iter().flat_map(|route| route.entries).chain(default).collect(),
            );
        }
        let builder = &mut self.builder;
        let table = builder.table(table);
        builder.listen(80, Protocol::Http, "", Listener { table, tls: None });
        for (host, entries) in self.passthrough {
            let table = builder.table([(String::new(), entries)].into());
            builder.listen(443, Protocol::Tls, &host, Listener { table, tls: None });
        }
        let self_signed = (String::new(), Some(builder.termination(termination(Vec::new()))));
        for (host, tls) in self.certificates.into_iter().chain([self_signed]).filter(|(_, tls)| tls.is_some())
        {
            builder.listen(443, Protocol::Tls, &host, Listener { table, tls });
        }
        self.builder.config
    }
}

fn termination(certificates: Vec<KeyPair>) -> Termination {
    Termination { certificates, clients: None, is_http: true }
}

fn path_key(given: &HTTPIngressPath) -> (&str, bool) {
    let path = given.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
    match given.path_type.as_str() {
        "Exact" => (path, true),
        "Prefix" if path.len() > 1 => (path.trim_end_matches('/'), false),
        _ => (path, false),
    }
}

/// Returns text with which all paths begin that a regular expression matches.
fn literal_start(pattern: &str) -> &str {
    let end =
        pattern.find(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c)).unwrap_or(pattern.len());
    let mut depth = 0;
    let has_alternatives = pattern.chars().any(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == '|' && depth <= 0
    });
    let is_last_optional = pattern[end..].starts_with(['?', '*', '{']);
    if has_alternatives { "" } else { &pattern[..end.saturating_sub(is_last_optional.into())] }
}

fn path_match(given: &HTTPIngressPath, settings: &Settings<'_>) -> Result<PathMatch, String> {
    let (text, _) = path_key(given);
    let is_plain =
        given.path_type == "Prefix" && !text.contains(['(', '[', '*', '+', '?', '$', '|', '\\', '{']);
    match given.path_type.as_str() {
        "Exact" => path::of_rule(text).map(PathMatch::Exact),
        _ if settings.has_regex_paths && !is_plain => {
            Pattern::new(text).and_then(|_| Pattern::new(&format!("(?i)^(?:{text})"))).map(PathMatch::Regex)
        }
        "Prefix" => Ok(PathMatch::Prefix(path::of_rule(text)?.trim_end_matches('/').to_owned())),
        _ => path::of_rule(text).map(PathMatch::StartsWith),
    }
}
