//! The routing table of the Ingresses of one class.

use super::{
    annotations::{Verdict, may_restrict},
    backends::Backends,
    class::Class,
    host::{Host, entry},
    listeners::Certificates,
    owners::{self, Owners, www_counterpart},
    paths,
    prepared::{Prepared, Preparer},
    rules::{HostSettings, Rules},
    server_snippet,
    settings::enforces_regex,
    snippets::Snippet,
};
use crate::plan::{
    budget::Budget,
    builder::Builder,
    objects::{Cluster, Lookup, name, namespace},
};
use gateway::{
    config::{Config, Entry, Filter, Listener, PathMatch, Protocol, Rule, Table},
    hosts::{self, Flavor},
    path::ACME_CHALLENGES,
    pattern::literal_start,
};
use k8s_openapi::api::networking::v1::Ingress;
use std::collections::{BTreeMap, HashMap, HashSet};

pub struct Input<'a> {
    /// In conflicts, the first one wins.
    pub ingresses: &'a [&'a Ingress],
    pub class: &'a Class,
    pub cluster: &'a Cluster,
    /// Those of the previous table.
    pub owners: &'a BTreeMap<String, String>,
    pub lookup: &'a dyn Lookup,
    pub now: jiff::Timestamp,
}

/// Result of converting one Ingress.
#[derive(Default)]
pub struct Outcome {
    pub is_served: bool,
    pub verdicts: Vec<Verdict>,
    /// Reasons and messages of events, except for those of the verdicts.
    pub warnings: Vec<(&'static str, String)>,
    /// Hosts of its `spec.tls` that belong to other namespaces.
    pub foreign_hosts: HashSet<String>,
    /// Keys of the hosts of other namespaces that get its certificate.
    pub certified_hosts: Vec<String>,
    /// Entries for its authorization servers that may need the permission of the class.
    pub auth_servers: Vec<String>,
    /// Entries for the hosts that it may not use.
    pub refused_hosts: Vec<String>,
}

/// Returns the table, and an outcome for each Ingress.
pub fn convert(input: &Input<'_>) -> (Config, Vec<Outcome>) {
    let Input { ingresses, class, cluster, lookup, .. } = *input;
    let owners = Owners::new(ingresses, input.owners, class);
    let regex_hosts = regex_hosts(ingresses, &owners);
    let backends = Backends { lookup, cluster, class, ports_read: 0.into() };
    let mut preparer = Preparer {
        class,
        backends: &backends,
        owners: &owners,
        regex_hosts,
        now: input.now,
        counted: HashSet::new(),
        new: HashSet::new(),
    };
    let prepared = Budget::default().admit(
        ingresses,
        |ingress| namespace(&ingress.metadata),
        |position, ingress| preparer.prepare(position, ingress),
    );
    let mut converter = Converter {
        class,
        owners: &owners,
        backends: &backends,
        builder: Builder::new(Flavor::Ingress),
        outcomes: ingresses.iter().map(|_| Outcome::default()).collect(),
        certificates: Certificates::default(),
        common: HashMap::new(),
        snippets: HashMap::new(),
        hosts: BTreeMap::new(),
        further_hosts: Vec::new(),
        default: None,
        unknown_host_default: None,
    };
    let mut admitted: Vec<_> = prepared.iter().flatten().collect();
    admitted.iter().for_each(|prepared| converter.announce(prepared));
    admitted.sort_by_key(|prepared| prepared.settings.canary.is_some());
    admitted.into_iter().for_each(|prepared| converter.add(prepared));
    let left_out =
        prepared.iter().enumerate().filter_map(|(position, result)| Some((position, result.as_ref().err()?)));
    converter.leave_out(left_out.map(|(position, reason)| (position, ingresses[position], reason)));
    converter.finish()
}

fn regex_hosts<'a>(ingresses: &[&'a Ingress], owners: &Owners<'_>) -> HashSet<&'a str> {
    let mut found = HashSet::new();
    for ingress in ingresses {
        let enforces = enforces_regex(ingress.metadata.annotations.as_ref());
        for (host, rule) in
            owners::rules(ingress).filter(|(host, _)| owners.may_route(host, namespace(&ingress.metadata)))
        {
            found.extend(
                rule.http.iter().flat_map(|http| &http.paths).map(paths::text).any(&enforces).then_some(host),
            );
        }
    }
    found
}

/// Host-wide settings of a namespace.
#[derive(Default)]
struct Common {
    is_closed: bool,
    certificate: Option<Filter>,
}

struct Converter<'a, 'p> {
    class: &'a Class,
    owners: &'p Owners<'a>,
    backends: &'p Backends<'a>,
    builder: Builder,
    outcomes: Vec<Outcome>,
    certificates: Certificates<'p>,
    /// By namespace and host.
    common: HashMap<(&'a str, &'a str), Common>,
    /// By host: the `server-snippet`, the position of its Ingress, and its shared filters for addresses and headers.
    snippets: HashMap<&'a str, (&'p Snippet, usize, [Option<Filter>; 3])>,
    hosts: BTreeMap<&'a str, Host<'a, 'p>>,
    /// Aliases, and hosts with the rule of a redirect, each with its Ingress and that one's host.
    further_hosts: Vec<(String, Option<usize>, &'p Prepared<'a>, &'a str)>,
    /// Rules for requests that match no path: of an Ingress without rules, with its namespace, and for unknown hosts.
    default: Option<(&'a str, usize)>,
    unknown_host_default: Option<usize>,
}

impl<'a, 'p> Converter<'a, 'p> {
    /// Notes what an Ingress means for other Ingresses.
    fn announce(&mut self, prepared: &'p Prepared<'a>) {
        let settings = &prepared.settings;
        let outcome = &mut self.outcomes[prepared.position];
        (outcome.is_served, outcome.verdicts, outcome.warnings) =
            (true, settings.verdicts.clone(), prepared.warnings.clone());
        outcome.refused_hosts.clone_from(&prepared.refused_hosts);
        let foreign =
            prepared.certificates.keys().filter(|host| !self.owners.is_free_for(host, prepared.namespace()));
        outcome.foreign_hosts = foreign.cloned().collect();
        for host in self.certificates.add(prepared, self.owners) {
            let message = format!(
                "Another namespace had the host {} first, and chooses its certificate",
                hosts::name(host)
            );
            outcome.warnings.push(("CertificateIgnored", message));
        }
        let certificate = settings.access.certificate.clone().map(|filter| self.builder.share(filter));
        let is_main = settings.canary.is_none();
        for (host, _) in prepared.rules.iter().filter(|_| is_main) {
            let common = self.common.entry((prepared.namespace(), host)).or_default();
            common.is_closed |= settings.closes_hosts;
            common.certificate = common.certificate.take().or(certificate.clone());
            if let Some(snippet) = settings.server_snippet.as_ref().filter(|snippet| snippet.has_effect()) {
                let warning = self.announce_snippet(prepared, host, snippet);
                self.outcomes[prepared.position].warnings.extend(warning);
            }
        }
    }

    /// As in ingress-nginx, a host has the snippet of its oldest Ingress. Returns an event if that is another one.
    fn announce_snippet(
        &mut self,
        prepared: &Prepared<'a>,
        host: &'a str,
        snippet: &'p Snippet,
    ) -> Option<(&'static str, String)> {
        let name = hosts::name(host);
        if !self.owners.is_free_for(host, prepared.namespace()) {
            self.common.entry((prepared.namespace(), host)).or_default().is_closed = true;
            let message = format!(
                "Only the namespace that had the host {name} first can have a server-snippet for it, so all requests get 503"
            );
            return Some(("RequestsRefused", message));
        }
        let (first, position, _) = self.snippets.entry(host).or_insert_with(|| {
            let filters = [snippet.sources(), snippet.clearing_filter(), snippet.header_filter()];
            (
                snippet,
                prepared.position,
                filters.map(|filter| filter.map(|filter| self.builder.share(filter))),
            )
        });
        let message =
            format!("server-snippet has no effect for the host {name}: an older Ingress has another one");
        (*position != prepared.position && first.text != snippet.text)
            .then_some(("AnnotationIgnored", message))
    }

    /// Settings for a host apply to the paths of their own namespace and, if that is the host's owner, to all.
    fn host_settings(
        &self,
        prepared: &Prepared<'a>,
        host: &'a str,
        own: Option<&Filter>,
    ) -> HostSettings<'a> {
        let namespaces = [self.owners.of_host(host).unwrap_or_default(), prepared.namespace()];
        let common = || namespaces.iter().filter_map(|namespace| self.common.get(&(*namespace, host)));
        let mut certificates: Vec<_> =
            common().filter_map(|common| common.certificate.as_ref()).chain(own).cloned().collect();
        certificates.dedup_by(|a, b| matches!((a, b), (Filter::Shared(a), Filter::Shared(b)) if a == b));
        let has_certificate = namespaces
            .iter()
            .any(|namespace| !host.is_empty() && self.certificates.is_wanted(namespace, host));
        let has_certificate = has_certificate || (host.is_empty() && prepared.certificates.contains_key(""));
        let [sources, cleared, headers] =
            self.snippets.get(host).map(|(.., filters)| filters.clone()).unwrap_or_default();
        HostSettings {
            sources,
            cleared,
            headers,
            host,
            has_certificate,
            is_closed: common().any(|common| common.is_closed),
            certificates,
        }
    }

    fn add(&mut self, prepared: &'p Prepared<'a>) {
        let mut rules = Rules::new(prepared, self.class, self.backends, &mut self.builder);
        let certificate =
            prepared.settings.access.certificate.clone().map(|filter| self.builder.share(filter));
        for (host, paths) in &prepared.rules {
            let settings = self.host_settings(prepared, host, certificate.as_ref());
            if settings.is_closed && !prepared.settings.is_closed {
                let message = format!(
                    "Another Ingress has an unsupported restriction for the host {}, so all requests get 503",
                    hosts::name(host)
                );
                rules.warnings.push(("HostClosed", message));
            }
            for (path, backend) in paths {
                let rule = rules.rule(&mut self.builder, &settings, Some(path), Some(backend));
                rules.warnings.extend(self.add_path(prepared, host, path, rule).err());
            }
            if prepared.settings.canary.is_none() {
                self.add_host(&mut rules, &settings);
            }
        }
        let namespace = prepared.namespace();
        let has_rules = owners::rules(prepared.ingress).next().is_some();
        let is_wanted = prepared.settings.canary.is_none() && self.owners.may_route("", namespace);
        if let Some(backend) = prepared.default_backend().filter(|_| is_wanted) {
            let settings = self.host_settings(prepared, "", certificate.as_ref());
            let rule = rules.rule(&mut self.builder, &settings, None, Some(backend));
            let rule = self.builder.rule(rule);
            match has_rules {
                true => _ = self.unknown_host_default.get_or_insert(rule),
                false => _ = self.default.get_or_insert((namespace, rule)),
            }
        }
        if let Some((host, _)) = prepared.rules.first().filter(|_| prepared.settings.canary.is_none()) {
            self.further_hosts
                .extend(prepared.settings.aliases.iter().map(|alias| (alias.clone(), None, prepared, *host)));
        }
        let outcome = &mut self.outcomes[prepared.position];
        outcome.warnings.append(&mut rules.warnings);
        if !prepared.settings.is_closed {
            outcome.auth_servers = rules.auth_servers;
        }
        if let Some(closing) = rules.closed_by {
            outcome.verdicts.retain(|verdict| verdict.key != closing.key);
            outcome.verdicts.push(closing);
        }
    }

    /// The error is the reason and message of an event.
    fn add_path(
        &mut self,
        prepared: &'p Prepared<'a>,
        host: &'a str,
        path: &'p paths::Path<'a>,
        mut rule: Rule,
    ) -> Result<(), (&'static str, String)> {
        let ignored = |message| ("PathIgnored", message);
        if let Some(canary) = &prepared.settings.canary {
            let mut unknown = Host::default();
            let entries = self.hosts.get_mut(host).unwrap_or(&mut unknown);
            return entries.add_canary(&mut self.builder, (prepared, canary), path, rule).map_err(ignored);
        }
        let entries = self.hosts.entry(host).or_default();
        if let Some(error) = entries.conflict(prepared, path).or(path
            .error
            .clone()
            .filter(|_| !prepared.settings.is_restricted && !self.class.has_restrictions()))
        {
            return Err(ignored(error));
        }
        // Its requests must not reach a path without the restriction.
        rule.filters.splice(..0, path.error.is_some().then_some(Filter::Refuse(503)));
        let rule = self.builder.rule(rule);
        // Passthrough takes all paths of the host, so only the host's first Ingress can ask for it.
        if prepared.settings.is_passthrough
            && !host.is_empty()
            && entries.is_empty()
            && self.owners.is_free_for(host, prepared.namespace())
        {
            entries.passthrough = Some((prepared, rule));
        }
        entries.add(prepared, path, rule);
        let Some(error) = &path.error else { return Ok(()) };
        let start = literal_start(path.text);
        Err((
            "RequestsRefused",
            format!("{error}. The Ingress restricts access, so requests for {start:.100}... get 503"),
        ))
    }

    /// Adds what an Ingress has for a host besides paths.
    fn add_host(&mut self, rules: &mut Rules<'a, 'p>, settings: &HostSettings<'a>) {
        let prepared = rules.prepared;
        let builder = &mut self.builder;
        let host = self.hosts.entry(settings.host).or_default();
        let is_owner = self.owners.is_free_for(settings.host, prepared.namespace());
        let is_open = !settings.is_closed && !self.class.is_closed;
        let has_no_rules = host.preamble.is_none() && host.locations.is_empty();
        if let Some((snippet, position, _)) = self.snippets.get(settings.host)
            && *position == prepared.position
            && is_open
            && has_no_rules
        {
            server_snippet::add_rules(builder, host, (prepared.route(), snippet), (self.class, settings));
        }
        let backend = prepared.default_backend();
        let fallback = if backend.is_some() { &host.default } else { &host.not_found };
        if fallback.is_none() && !host.has_root() && (is_owner || backend.is_some()) {
            let rule = rules.rule(builder, settings, None, backend);
            *if backend.is_some() { &mut host.default } else { &mut host.not_found } =
                Some(builder.rule(rule));
        }
        if prepared.settings.is_passthrough
            && host.passthrough.is_none_or(|(first, _)| first.position != prepared.position)
        {
            let message = format!(
                "ssl-passthrough has no effect for the host {}: only its oldest path can have it",
                hosts::name(settings.host)
            );
            rules.warnings.push(("AnnotationIgnored", message));
        }
        let needs_tls = rules.needs_tls(settings);
        let mut redirect = |url: String, status, needs_tls: bool| {
            let redirect = builder.share(Filter::RedirectTo { url, status });
            let filters = needs_tls.then_some(Filter::RequireTls).into_iter().chain([redirect]).collect();
            builder.rule(Rule { route: prepared.route(), filters, ..Rule::default() })
        };
        match &prepared.settings.app_root {
            Some(_) if !host.first.is_empty() || prepared.settings.is_closed => {}
            Some(url) if is_owner || host.root_namespace() == Some(prepared.namespace()) => {
                host.first.push(entry(PathMatch::Exact("/".into()), redirect(url.clone(), 302, needs_tls)));
            }
            Some(_) => {
                let message = format!(
                    "app-root has no effect: another namespace had the host {} first",
                    hosts::name(settings.host)
                );
                rules.warnings.push(("AnnotationIgnored", message));
            }
            None => {}
        }
        if let Some(other) = www_counterpart(settings.host).filter(|_| prepared.settings.redirects_www) {
            let scheme = if needs_tls { "https" } else { "$scheme" };
            let rule = redirect(format!("{scheme}://{}$request_uri", settings.host), 308, false);
            self.further_hosts.push((other, Some(rule), prepared, settings.host));
        }
    }

    /// Reports the Ingresses that are not served. Their restricted paths must not reach other paths of their namespace.
    fn leave_out(&mut self, all: impl Iterator<Item = (usize, &'a Ingress, &'p String)>) {
        let mut starts = BTreeMap::<&str, (&str, &Ingress)>::new();
        for (position, ingress, reason) in all {
            self.outcomes[position]
                .warnings
                .push(("RequestsRefused", format!("The Ingress is not served. {reason}")));
            let is_restricted =
                self.class.has_restrictions() || may_restrict(ingress.metadata.annotations.as_ref());
            let has_host = |host: &str| self.common.contains_key(&(namespace(&ingress.metadata), host));
            for (host, rule) in owners::rules(ingress).filter(|(host, _)| is_restricted && has_host(host)) {
                for start in rule.http.iter().flat_map(|http| &http.paths).map(paths::text).map(literal_start)
                {
                    let (common, _) = starts.entry(host).or_insert((&start[..start.len().min(100)], ingress));
                    *common =
                        &common[..common.bytes().zip(start.bytes()).take_while(|(a, b)| a == b).count()];
                }
            }
        }
        for (host, (start, ingress)) in starts {
            let route = format!("Ingress/{}/{}", namespace(&ingress.metadata), name(&ingress.metadata));
            let rule =
                self.builder.rule(Rule { route, filters: vec![Filter::Refuse(503)], ..Rule::default() });
            let start = PathMatch::Location(paths::all_below(start.trim_end_matches('/')));
            self.hosts.entry(host).or_default().first.push(entry(start, rule));
        }
    }

    fn finish(mut self) -> (Config, Vec<Outcome>) {
        self.hosts.entry("").or_default();
        let mut table = Table::new();
        for (key, host) in &self.hosts {
            let default = self
                .default
                .filter(|(namespace, _)| self.owners.may_route(key, namespace))
                .map(|(_, rule)| rule);
            table.insert(
                (*key).to_owned(),
                host.entries(default.or(self.unknown_host_default.filter(|_| key.is_empty()))),
            );
        }
        let mut originals = HashMap::new();
        for (host, redirect, prepared, original) in std::mem::take(&mut self.further_hosts) {
            if !table.contains_key(&host) && self.owners.may_route(&host, prepared.namespace()) {
                table.insert(
                    host.clone(),
                    Vec::from_iter(redirect.map(|rule| Entry { rule, ..Entry::default() })),
                );
                self.builder
                    .config
                    .aliases
                    .extend(redirect.is_none().then(|| (host.clone(), original.to_owned())));
                originals.insert(host, original);
            }
        }
        let keys: Vec<String> = table.keys().cloned().collect();
        let table = self.builder.table(table);
        self.builder.listen(80, Protocol::Http, "", Listener { table, tls: None });
        self.pass_through();
        let asking: HashSet<_> = self
            .common
            .iter()
            .filter(|(_, common)| common.certificate.is_some())
            .map(|(key, _)| key.1)
            .collect();
        let served = keys.iter().map(|host| (host.as_str(), originals.get(host).copied().unwrap_or(host)));
        let served: Vec<_> =
            served.map(|(host, original)| (host, original, asking.contains(original))).collect();
        let lent = self.certificates.listen(
            &mut self.builder,
            table,
            &served,
            self.owners,
            self.class.certificate.as_ref(),
        );
        lent.into_iter().for_each(|(position, host)| self.outcomes[position].certified_hosts.push(host));
        let owners =
            keys.iter().filter_map(|host| Some((host.clone(), self.owners.of_host(host)?.to_owned())));
        let refused =
            self.outcomes.iter().enumerate().filter(|(_, outcome)| !outcome.refused_hosts.is_empty());
        let owners = owners.chain(refused.flat_map(|(position, _)| self.owners.refusals(position))).collect();
        (Config { settings: self.class.settings.clone(), owners, ..self.builder.config }, self.outcomes)
    }

    fn pass_through(&mut self) {
        for (key, host) in &self.hosts {
            let Some((prepared, mut rule)) = host.passthrough else { continue };
            let bypassed = host.paths().find(|(other, path)| {
                let is_neighbour =
                    other.position != prepared.position && other.namespace() == prepared.namespace();
                let is_restricted = other.settings.is_restricted || other.settings.refuses_by_snippet();
                is_neighbour && is_restricted && !path.text.starts_with(ACME_CHALLENGES)
            });
            if let Some((other, _)) = bypassed {
                let message = format!(
                    "ssl-passthrough would bypass the restriction of {}, so its connections are refused",
                    other.route()
                );
                self.outcomes[prepared.position].warnings.push(("RequestsRefused", message));
                rule = self.builder.rule(Rule {
                    route: prepared.route(),
                    filters: vec![Filter::Refuse(503)],
                    ..Rule::default()
                });
            }
            let table =
                self.builder.table([(String::new(), vec![Entry { rule, ..Entry::default() }])].into());
            self.builder.listen(443, Protocol::Tls, key, Listener { table, tls: None });
        }
    }
}
