//! One Ingress with everything that is costly to read, and its size in the routing table.

use super::{
    annotations::{Annotations, Scope},
    backend_protocol::Protocol,
    backends::Backends,
    class::Class,
    owners::{self, Owners},
    paths::Path,
    settings::Settings,
    sharing::host_entry,
};
use crate::plan::{
    acme,
    budget::{OBJECT_BYTES, Patterns},
    builder::Builder,
    objects::{name, namespace},
    references,
};
use gateway::{
    certificates::Certificate,
    config::{Filter, ValueMatch, files::json_bytes},
    hosts::{self, Flavor},
};
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// Estimated bytes of a rule with its entries, of an endpoint, and of an ACME order.
const RULE_BYTES: usize = 400;
const ENDPOINT_BYTES: usize = 32;
const ORDER_BYTES: usize = 2000;

pub struct Prepared<'a> {
    pub ingress: &'a Ingress,
    /// In the order of age.
    pub position: usize,
    pub settings: Settings<'a>,
    /// The keys of the hosts that it may use, with their paths.
    pub rules: Vec<(&'a str, Vec<(Path<'a>, &'a IngressBackend)>)>,
    /// The hosts that it wants TLS for; `None` while the Secret is not usable.
    pub certificates: BTreeMap<String, Option<Arc<Certificate>>>,
    /// Reasons and messages of events.
    pub warnings: Vec<(&'static str, String)>,
    /// Entries for the hosts that it may not use.
    pub refused_hosts: Vec<String>,
}

pub struct Preparer<'a, 'o> {
    pub class: &'a Class,
    pub backends: &'o Backends<'a>,
    pub owners: &'o Owners<'a>,
    pub regex_hosts: HashSet<&'a str>,
    pub now: jiff::Timestamp,
    /// Secrets and upstreams that count for a namespace already, and those that the current Ingress adds.
    pub counted: HashSet<(&'a str, String)>,
    pub new: HashSet<(&'a str, String)>,
}

impl<'a> Prepared<'a> {
    pub fn namespace(&self) -> &'a str {
        namespace(&self.ingress.metadata)
    }

    pub fn default_backend(&self) -> Option<&'a IngressBackend> {
        self.ingress.spec.as_ref()?.default_backend.as_ref()
    }

    pub fn route(&self) -> String {
        format!("Ingress/{}/{}", self.namespace(), name(&self.ingress.metadata))
    }
}

impl<'a> Preparer<'a, '_> {
    pub fn prepare(&mut self, position: usize, ingress: &'a Ingress) -> (Prepared<'a>, usize) {
        let class = self.class;
        let namespace = namespace(&ingress.metadata);
        let scope = Scope {
            lookup: self.backends.lookup,
            namespace,
            allows_other_namespaces: class.allows_other_namespaces,
        };
        let annotations =
            Annotations::of_ingress(ingress.metadata.annotations.as_ref(), &class.defaults, scope);
        let mut settings = Settings::read(annotations, class);
        settings.protocol.set_host(owners::rules(ingress).next().map_or("", |(host, _)| host));
        let mut prepared = Prepared {
            ingress,
            position,
            settings,
            rules: Vec::new(),
            certificates: BTreeMap::new(),
            warnings: Vec::new(),
            refused_hosts: Vec::new(),
        };
        prepared.warnings.extend(prepared.settings.access.expired_list_warning(self.now));
        prepared.warnings.extend(prepared.settings.snippets().flat_map(|snippet| snippet.warnings.clone()));
        let mut patterns = Patterns::default();
        for (host, rule) in owners::rules(ingress).filter(|(host, _)| self.owners.may_route(host, namespace))
        {
            let paths = rule.http.iter().flat_map(|http| &http.paths);
            let is_regex = self.regex_hosts.contains(host);
            prepared.rules.push((
                host,
                paths.map(|given| (Path::new(given, is_regex, &mut patterns), &given.backend)).collect(),
            ));
        }
        let claims = owners::claims(ingress);
        for (host, message) in
            claims.iter().filter_map(|host| Some((host, self.owners.refusal(host, namespace)?)))
        {
            prepared.warnings.push(("HostReserved", message));
            prepared.refused_hosts.push(host_entry(host, namespace));
        }
        let bytes = self.add_certificates(&mut prepared, &claims)
            + patterns.table_bytes()
            + self.upstream_bytes(&prepared);
        let names =
            claims.iter().chain(prepared.certificates.keys()).map(|host| 100 + 3 * host.len()).sum::<usize>();
        let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let orders = entries.filter(|_| acme::is_requested(&ingress.metadata)).count();
        let bytes = bytes + names + rule_bytes(&prepared) + orders * ORDER_BYTES;
        self.counted.extend(self.new.drain().filter(|_| bytes <= OBJECT_BYTES));
        (prepared, bytes)
    }

    /// Returns the bytes of the certificates that are new in the table.
    fn add_certificates(&mut self, prepared: &mut Prepared<'a>, claims: &[String]) -> usize {
        let namespace = prepared.namespace();
        let mut bytes = 0;
        // For hosts that no entry lists: by the names in certificates, and that of the first entry without hosts.
        let mut covering = HashMap::new();
        let mut seen = HashSet::new();
        let mut unlisted = None;
        for tls in prepared.ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
            let secret = tls.secret_name.as_deref().unwrap_or_default();
            let found = match (secret, &self.class.certificate) {
                ("", Some(default)) => Ok(default.clone()),
                ("", None) => Err("spec.tls names no Secret".into()),
                _ => references::certificate(self.backends.lookup, namespace, secret),
            };
            let found = found.map_err(|error| {
                prepared
                    .warnings
                    .push(("InvalidCertificate", format!("{error}. Clients get the default certificate")));
            });
            if let Some(certificate) = found.as_ref().ok().filter(|_| seen.insert(secret)) {
                certificate
                    .names
                    .iter()
                    .for_each(|name| _ = covering.entry(name.clone()).or_insert(certificate.clone()));
                let is_new = self.is_new(namespace, secret.to_owned());
                bytes += certificate.names.len() + if is_new { json_bytes(&certificate.pair) } else { 0 };
            }
            for host in tls.hosts.iter().flatten() {
                let known = prepared.certificates.entry(hosts::key(host).to_ascii_lowercase()).or_default();
                *known = known.take().or(found.clone().ok());
            }
            if tls.hosts.as_ref().is_none_or(Vec::is_empty) {
                unlisted = Some(unlisted.flatten().or(found.ok()));
            }
        }
        for host in claims {
            let covers = covering.get(host).or_else(|| covering.get(hosts::wildcard(host))).cloned();
            if let Some(certificate) = covers.map(Some).or(unlisted.clone()) {
                prepared.certificates.entry(host.clone()).or_insert(certificate);
            }
        }
        bytes
    }

    fn is_new(&mut self, namespace: &'a str, name: String) -> bool {
        let key = (namespace, name);
        !self.counted.contains(&key) && self.new.insert(key)
    }

    /// Resolves all backends and authorization servers, without their endpoints. Each port that is read counts as a byte.
    fn upstream_bytes(&mut self, prepared: &Prepared<'a>) -> usize {
        let namespace = prepared.namespace();
        let settings = &prepared.settings;
        let backends = self.backends;
        let mut builder = Builder::new(Flavor::Ingress);
        let mut seen = HashSet::new();
        builder.has_endpoints = false;
        backends.ports_read.set(0);
        let has_room = || backends.ports_read.get() <= OBJECT_BYTES;
        let all = prepared
            .rules
            .iter()
            .flat_map(|(_, paths)| paths)
            .map(|(_, backend)| *backend)
            .chain(prepared.default_backend());
        for given in all.filter_map(|backend| backend.service.as_ref()).take_while(|_| has_room()) {
            let port = given.port.clone().unwrap_or_default();
            if seen.insert((&given.name, port.number, port.name.clone())) {
                _ = backends.service(&mut builder, (namespace, &given.name), Some(&port), &settings.protocol);
            }
        }
        _ = settings
            .default_backend
            .map(|name| backends.service(&mut builder, (namespace, name), None, &Protocol::default()));
        if let Some(auth) = &settings.access.external {
            let hosts =
                prepared.rules.iter().map(|(host, _)| *host).filter(|_| auth.depends_on_host()).chain([""]);
            for (host, has_tls) in
                hosts.flat_map(|host| [(host, false), (host, true)]).take_while(|_| has_room())
            {
                _ = auth
                    .server(host, has_tls)
                    .and_then(|server| backends.authorization(&mut builder, &server, namespace));
            }
        }
        let mut bytes = backends.ports_read.get();
        for upstream in &builder.config.upstreams {
            let json = serde_json::to_string(upstream).unwrap_or_default();
            let length = json.len();
            if bytes <= OBJECT_BYTES && self.is_new(namespace, json) {
                let slices = upstream
                    .service()
                    .into_iter()
                    .flat_map(|(namespace, name)| backends.lookup.slices(namespace, name));
                let sizes = slices.map(|slice| {
                    slice.endpoints.as_ref().map_or(0, Vec::len) * ENDPOINT_BYTES
                        + slice.ports.as_ref().map_or(0, Vec::len)
                });
                bytes += length + sizes.sum::<usize>();
            }
        }
        bytes
    }
}

/// Estimates its rules. Large filters count once, because the rules share them.
fn rule_bytes(prepared: &Prepared<'_>) -> usize {
    let Settings { access, rule, canary, cookie_path, .. } = &prepared.settings;
    let annotations = prepared.ingress.metadata.annotations.iter().flatten();
    let annotations: usize =
        annotations.filter(|(key, _)| key.starts_with("nginx.")).map(|(_, value)| value.len()).sum();
    let headers =
        rule.filters.iter().filter(|filter| matches!(filter, Filter::Headers(_) | Filter::Replace(_)));
    let snippets: usize = prepared.settings.snippets().map(|snippet| snippet.bytes).sum();
    let for_hosts =
        prepared.settings.server_snippet.as_ref().map_or(0, |own| own.bytes * prepared.rules.len());
    let referenced =
        prepared.settings.secret_bytes + headers.map(json_bytes).sum::<usize>() + snippets + for_hosts;
    let auth = access.external.as_ref().map_or(0, |auth| json_bytes(&auth.headers));
    let copies = if access.external.as_ref().is_some_and(|auth| auth.depends_on_host()) {
        prepared.rules.len()
    } else {
        1
    };
    let overrides = canary.as_ref().map_or(&[][..], |canary| &canary.overrides);
    let compiled = overrides
        .iter()
        .map(|(_, value, _)| if let ValueMatch::Regex(regex) = value { regex.memory_bytes() } else { 0 });
    let subject = match &access.certificate {
        Some(Filter::ClientCertificate(wanted)) => {
            wanted.subject.as_ref().map_or(0, |regex| regex.memory_bytes())
        }
        _ => 0,
    };
    let each = json_bytes(&(
        &rule.session,
        &rule.retry,
        &rule.hash_by,
        &rule.error_codes,
        cookie_path,
        overrides,
        prepared.route(),
    ));
    let path_bytes = |path: &Path<'_>| RULE_BYTES + each + 4 * path.text.len() * (1 + overrides.len());
    let paths: usize =
        prepared.rules.iter().flat_map(|(_, paths)| paths).map(|(path, _)| path_bytes(path)).sum();
    (annotations + auth) * copies
        + referenced
        + (compiled.sum::<usize>() + subject) / 4
        + paths
        + prepared.rules.len() * (RULE_BYTES + each)
}
