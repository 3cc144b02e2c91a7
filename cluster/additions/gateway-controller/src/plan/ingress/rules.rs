//! Makes the rules of one Ingress.

use super::{
    annotations::{Effect, Missing, Verdict},
    backend_protocol::Protocol,
    backends::Backends,
    class::Class,
    paths::Path,
    prepared::Prepared,
    sharing::server_entry,
    snippets::Snippet,
    unsupported::NGINX,
};
use crate::plan::builder::Builder;
use gateway::{
    config::{Auth, AuthRequest, Backend, Filter, Rule},
    path::ACME_CHALLENGES,
};
use k8s_openapi::api::networking::v1::IngressBackend;
use std::collections::HashMap;

/// Settings shared by the paths of a namespace on one host.
#[derive(Default)]
pub struct HostSettings<'a> {
    /// Its key.
    pub host: &'a str,
    pub has_certificate: bool,
    pub is_closed: bool,
    /// Filters for client certificates.
    pub certificates: Vec<Filter>,
    /// Filters of the host's `server-snippet`.
    pub sources: Option<Filter>,
    pub cleared: Option<Filter>,
    pub headers: Option<Filter>,
}

/// The filters of an Ingress as they appear in rules: large ones are shared.
pub struct Rules<'a, 'p> {
    pub prepared: &'p Prepared<'a>,
    backends: &'p Backends<'a>,
    class: &'a Class,
    /// Before the redirect to HTTPS, and after it.
    sources: Vec<Filter>,
    unauthenticated: Vec<Filter>,
    /// With `satisfy: any`, the allowed addresses are an alternative to authentication.
    alternative: Option<Filter>,
    basic: Option<Filter>,
    /// By the host and its use of TLS, if the server depends on them.
    external: HashMap<(&'a str, bool), Filter>,
    /// Index of the script of `auth-snippet`.
    auth_script: Option<usize>,
    rewrite: Option<Filter>,
    /// By the name of the Service, and the number and name of its port.
    upstreams: HashMap<(String, Option<i32>, Option<String>), Option<usize>>,
    /// Has the filters that follow authentication.
    template: Rule,
    pub warnings: Vec<(&'static str, String)>,
    pub closed_by: Option<Verdict>,
    /// Entries for its authorization servers that may need the permission of the class.
    pub auth_servers: Vec<String>,
}

impl<'a, 'p> Rules<'a, 'p> {
    pub fn new(
        prepared: &'p Prepared<'a>,
        class: &'a Class,
        backends: &'p Backends<'a>,
        builder: &mut Builder,
    ) -> Self {
        let settings = &prepared.settings;
        let access = &prepared.settings.access;
        let is_alternative = access.is_any && (access.basic.is_some() || access.external.is_some());
        let allowed = (!access.allowed.is_empty())
            .then(|| Filter::Sources { allow: access.allowed.clone(), deny: vec![] });
        let denied = [&class.blocked, &access.denied].into_iter().filter(|deny| !deny.is_empty());
        let denied = denied.map(|deny| Filter::Sources { allow: vec![], deny: deny.clone() });
        let (alternative, required) = if is_alternative { (allowed, None) } else { (None, allowed) };
        let mut warnings = Vec::new();
        let default_backend = settings.default_backend.and_then(|name| {
            let upstream =
                backends.service(builder, (prepared.namespace(), name), None, &Protocol::default());
            upstream
                .map_err(|error| {
                    warnings.push(("BackendNotFound", format!("{error}. It is the default-backend")))
                })
                .ok()
        });
        let mut script =
            |snippet: &Snippet| (!snippet.steps.is_empty()).then(|| builder.script(&snippet.steps));
        let auth_script = access.external.as_ref().and_then(|auth| script(&auth.snippet));
        let script = script(&settings.snippet);
        let mut share =
            |filters: Vec<Filter>| Vec::from_iter(filters.into_iter().map(|filter| builder.share(filter)));
        Self {
            sources: share(denied.chain(required).chain(settings.snippet.clearing_filter()).collect()),
            unauthenticated: share(settings.cors.iter().chain(&access.limit).cloned().collect()),
            alternative: share(Vec::from_iter(alternative)).pop(),
            basic: share(Vec::from_iter(access.basic.clone())).pop(),
            external: HashMap::new(),
            auth_script,
            upstreams: HashMap::new(),
            rewrite: share(settings.rewrite.iter().map(|(_, filter)| filter.clone()).collect()).pop(),
            template: Rule {
                route: prepared.route(),
                filters: share(settings.rule.filters.clone()),
                default_backend,
                script,
                ..settings.rule.clone()
            },
            prepared,
            backends,
            class,
            warnings,
            closed_by: None,
            auth_servers: Vec::new(),
        }
    }

    /// Returns the rule for a path or, without one, for the other requests of a host. Without a backend, it responds with 404.
    pub fn rule(
        &mut self,
        builder: &mut Builder,
        host: &HostSettings<'a>,
        path: Option<&Path<'_>>,
        backend: Option<&IngressBackend>,
    ) -> Rule {
        let settings = &self.prepared.settings;
        let needs_tls = self.needs_tls(host);
        let is_closed = settings.is_closed || host.is_closed || self.class.is_closed;
        let mut filters = Vec::from_iter(is_closed.then_some(Filter::Refuse(503)));
        filters.extend(
            host.sources
                .iter()
                .chain(&host.cleared)
                .chain(&self.sources)
                .cloned()
                .chain(needs_tls.then_some(Filter::RequireTls)),
        );
        // A CA fetches its challenges with plain HTTP and without credentials.
        let begins = |start: &str| path.is_some_and(|path| path.text.starts_with(start));
        filters.extend(
            host.certificates
                .iter()
                .filter(|_| !begins(ACME_CHALLENGES))
                .chain(&self.unauthenticated)
                .cloned(),
        );
        let mut all = Vec::from_iter(self.alternative.clone());
        if !self.class.public_paths.iter().any(|start| begins(start)) {
            all.extend(self.basic.clone().into_iter().chain(self.external(builder, host.host, needs_tls)));
        }
        filters.extend(if settings.access.is_any && all.len() > 1 { vec![Filter::Any(all)] } else { all });
        filters.extend(host.headers.iter().chain(&self.template.filters).cloned());
        let is_rewritten =
            path.zip(settings.rewrite.as_ref()).is_some_and(|(path, (target, _))| path.text != *target);
        filters.extend(
            self.rewrite
                .clone()
                .filter(|_| is_rewritten)
                .into_iter()
                .chain(backend.is_none().then_some(Filter::Refuse(404))),
        );
        let script =
            self.template.script.filter(|_| !is_closed && path.is_none_or(|path| path.error.is_none()));
        let mut rule = Rule { filters, script, ..self.template.clone() };
        if let Some(cookie) = rule.session.as_mut().and_then(|session| session.cookie.as_mut()) {
            *cookie = format!(
                "Path={}; {cookie}",
                settings.cookie_path.or(path.map(Path::cookie_path)).unwrap_or("/")
            );
        }
        let upstream = backend.map(|backend| self.upstream(builder, backend));
        rule.backends.extend(upstream.map(|upstream| Backend { weight: 1, upstream, ..Backend::default() }));
        rule
    }

    pub fn needs_tls(&self, host: &HostSettings<'_>) -> bool {
        let settings = &self.prepared.settings;
        settings.force_ssl_redirect
            || (settings.ssl_redirect && (host.has_certificate || settings.is_passthrough))
    }

    fn upstream(&mut self, builder: &mut Builder, backend: &IngressBackend) -> Option<usize> {
        let protocol = &self.prepared.settings.protocol;
        let Some(given) = &backend.service else {
            self.warnings.push((
                "BackendNotFound",
                "Only Services are supported as backends. Its requests get 503".into(),
            ));
            return None;
        };
        let port = given.port.clone().unwrap_or_default();
        *self.upstreams.entry((given.name.clone(), port.number, port.name.clone())).or_insert_with(|| {
            let upstream = self.backends.service(
                builder,
                (self.prepared.namespace(), &given.name),
                Some(&port),
                protocol,
            );
            upstream
                .map_err(|error| {
                    self.warnings.push(("BackendNotFound", format!("{error}. Its requests get 503")))
                })
                .ok()
        })
    }

    fn external(&mut self, builder: &mut Builder, host: &'a str, has_tls: bool) -> Option<Filter> {
        let auth = self.prepared.settings.access.external.as_ref()?;
        let key = if auth.depends_on_host() { (host, has_tls) } else { ("", false) };
        let filter = self.external.entry(key).or_insert_with(|| {
            let server = auth.server(host, has_tls);
            let from = self.prepared.namespace();
            let refusable = server.iter().filter(|server| self.backends.may_refuse(server, from));
            self.auth_servers.extend(refusable.map(|server| server_entry(&server.host, server.port, from)));
            let absent = server.iter().find_map(|server| self.backends.absent_service(&server.host));
            match server
                .and_then(|server| Ok((self.backends.authorization(builder, &server, from)?, server.request)))
            {
                Ok((upstream, mut request)) => {
                    if let AuthRequest::Fixed { script, .. } = &mut request {
                        *script = self.auth_script;
                    }
                    builder.share(Filter::Auth(Auth { upstream, request, copied: Some(auth.copied.clone()) }))
                }
                Err(error) => {
                    let key = format!("{NGINX}auth-url");
                    let reason = format!("is invalid: {error}");
                    let missing =
                        absent.map(|(namespace, name)| Missing { kind: "Service", namespace, name });
                    self.closed_by = Some(Verdict { key, effect: Effect::Closes, reason, missing });
                    Filter::Refuse(503)
                }
            }
        });
        Some(filter.clone())
    }
}
