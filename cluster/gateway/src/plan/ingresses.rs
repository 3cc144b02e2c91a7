//! Ingresses: one routing table and one workload for each IngressClass that has any.

use super::{
    builder::{self, Builder},
    nginx::{Settings, unverified_tls},
    objects::{CONTROLLER, Lookup, Snapshot, annotation, name, namespace, precedence},
    output::{Plan, Warning},
    references::key_pair,
    workload::{Workload, is_managed, name_for},
};
use crate::{
    certificates::KeyPair,
    config::{Backend, Config, Entry, Filter, Listener, PathMatch, Protocol, Rule, Table, Termination},
    hosts::{self, Flavor},
    path,
    text::Pattern,
};
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressClass};
use kube::Resource;
use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr, sync::Arc};

/// Namespace of the proxies.
const NAMESPACE: &str = "kube-system";
/// A Service without an address is reported when it is older than this.
const ADDRESS_SECONDS: i64 = 5;
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

fn own_classes(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<IngressClass>> {
    snapshot.ingress_classes.iter().filter(|class| {
        class.spec.as_ref().is_some_and(|spec| spec.controller.as_deref() == Some(CONTROLLER))
            && class.metadata.deletion_timestamp.is_none()
    })
}

/// Returns the Ingresses of a class. Those without a class belong to it only if it is the only default.
fn of_class<'a>(snapshot: &'a Snapshot, class: &'a IngressClass) -> impl Iterator<Item = &'a Arc<Ingress>> {
    let classes = snapshot.ingress_classes.iter().map(|class| &class.metadata);
    let defaults: Vec<_> =
        classes.filter(|class| annotation(class, DEFAULT_ANNOTATION) == Some("true")).collect();
    let default = if let [only] = defaults[..] { Some(name(only)) } else { None };
    snapshot.ingresses.iter().filter(move |ingress| {
        let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
        field.or(annotation(&ingress.metadata, CLASS_ANNOTATION)).or(default) == Some(name(&class.metadata))
    })
}

pub fn is_any_served(snapshot: &Snapshot) -> bool {
    own_classes(snapshot).any(|class| of_class(snapshot, class).next().is_some())
}

pub fn plan(snapshot: &Snapshot, lookup: &dyn Lookup, plan: &mut Plan) {
    for class in own_classes(snapshot) {
        let proxy = name_for(name(&class.metadata), "ingress");
        let mut ingresses: Vec<_> = of_class(snapshot, class).collect();
        if ingresses.is_empty() {
            // The Service stays: DNS records point to its address.
            if lookup.deployment(NAMESPACE, &proxy).is_some_and(|deployment| is_managed(&deployment.metadata))
            {
                plan.remove(NAMESPACE, proxy, false);
            }
            continue;
        }
        ingresses.sort_by_key(|ingress| precedence(&ingress.metadata));
        let config = Converter::new(lookup, &mut plan.warnings).convert(&ingresses);
        let mut workload = Workload::new(NAMESPACE, proxy, class.owner_ref(&()).unwrap_or_default(), config);
        (workload.ports, workload.is_critical) = ([(80, false), (443, false)].into(), true);
        let (addresses, pending) = workload.observe(snapshot, lookup);
        let created =
            lookup.service(NAMESPACE, &workload.name).and_then(|service| precedence(&service.metadata).0);
        let is_new = created.is_none_or(|time| snapshot.now.duration_since(time).as_secs() < ADDRESS_SECONDS);
        plan.is_provisional |= is_new && addresses.is_empty();
        let pending = pending.filter(|p| p.reason == "NoResources" || (p.reason != "Pending" && !is_new));
        for ingress in &ingresses {
            plan.warnings
                .extend(pending.iter().map(|pending| warning(ingress, pending.reason, &pending.message)));
            plan.ingress_statuses
                .extend(status(ingress, &addresses).map(|status| ((*ingress).clone(), status)));
        }
        if class.spec.as_ref().is_some_and(|spec| spec.parameters.is_some()) {
            let message = "spec.parameters is not supported and has no effect".into();
            plan.warnings.push(Warning { object: class.object_ref(&()), reason: "FieldIgnored", message });
        }
        plan.workloads.push(workload);
    }
}

fn warning(ingress: &Ingress, reason: &'static str, message: impl Into<String>) -> Warning {
    Warning { object: ingress.object_ref(&()), reason, message: message.into() }
}

/// Returns the new list of addresses, if it differs.
fn status(ingress: &Ingress, addresses: &[String]) -> Option<Value> {
    let old = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let old = old.into_iter().flatten().filter_map(|entry| entry.ip.as_ref().or(entry.hostname.as_ref()));
    let entry = |address: &String| json!({if address.parse::<IpAddr>().is_ok() { "ip" } else { "hostname" }: address});
    old.ne(addresses).then(|| addresses.iter().map(entry).collect())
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
            let of_rules = || spec.rules.iter().flatten().map(|rule| rule.host.clone().unwrap_or_default());
            let mut names =
                tls.hosts.clone().filter(|hosts| !hosts.is_empty()).unwrap_or_else(|| of_rules().collect());
            if names.is_empty() {
                names.push(String::new());
            }
            for host in names {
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
        let entry =
            Entry { path: path_match(given, settings)?, rule: self.builder.rule(rule), ..Entry::default() };
        // Passthrough takes all paths of the host, so only the host's first Ingress can ask for it.
        if settings.is_passthrough && !host.is_empty() && routes.is_empty() {
            self.passthrough.insert(host.to_owned(), vec![entry.clone()]);
        }
        routes.push(Route { owner, path, entries: vec![entry], has_canary: false });
        Ok(())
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
        let is_restriction = |filter: &Filter| matches!(filter, Filter::Refuse(_) | Filter::Sources { .. });
        let filters = canary.filters.into_iter().filter(is_restriction).collect();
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
