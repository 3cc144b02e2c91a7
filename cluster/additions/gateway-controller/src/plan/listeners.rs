//! Listeners of a Gateway: validation, certificates, conflicts and attached routes.

use super::{
    objects::{GROUP, Kind, Lookup},
    references::Referrer,
    spec,
    status::{Condition, Problem, problem},
};
use api::selector::LabelSelector;
use gateway::config::{ADMIN_PORT, ClientValidation, Protocol, Table, Termination};

/// Mode of client validation that admits clients without a valid certificate.
pub const INSECURE_FALLBACK: &str = "AllowInsecureFallback";

pub struct Listener<'a> {
    pub spec: &'a spec::Listener,
    /// `None` if it is not supported.
    pub protocol: Option<Protocol>,
    /// Kinds of routes that can attach.
    pub kinds: Vec<Kind>,
    pub termination: Option<Termination>,
    /// Why it is not accepted.
    pub refusal: Option<Problem>,
    unresolved: Option<Problem>,
    conflict: Option<Problem>,
    pub attached_routes: usize,
    pub table: Table,
}

pub fn resolve<'a>(gateway: &'a spec::Gateway, referrer: Referrer<'a>) -> Vec<Listener<'a>> {
    let mut listeners: Vec<_> =
        gateway.listeners.iter().map(|spec| Listener::new(spec, gateway, referrer)).collect();
    for index in 0..listeners.len() {
        let others = listeners.iter().enumerate().filter(|(other, _)| *other != index);
        let conflict = others.into_iter().find_map(|(_, other)| listeners[index].conflict_with(other));
        if let Some(Problem { message, .. }) = &conflict {
            listeners[index].refusal.get_or_insert(problem("PortUnavailable", message));
        }
        listeners[index].conflict = conflict;
    }
    listeners
}

impl<'a> Listener<'a> {
    fn new(spec: &'a spec::Listener, gateway: &'a spec::Gateway, referrer: Referrer<'a>) -> Self {
        let (protocol, kinds): (_, &[Kind]) = match spec.protocol.as_str() {
            "HTTP" => (Some(Protocol::Http), &[Kind::Http, Kind::Grpc]),
            "HTTPS" => (Some(Protocol::Tls), &[Kind::Http, Kind::Grpc]),
            "TLS" => (Some(Protocol::Tls), &[Kind::Tls]),
            "TCP" => (Some(Protocol::Tcp), &[Kind::Tcp]),
            "UDP" => (Some(Protocol::Udp), &[Kind::Udp]),
            _ => (None, &[]),
        };
        let mut listener = Self {
            spec,
            protocol,
            kinds: kinds.to_vec(),
            termination: None,
            refusal: None,
            unresolved: None,
            conflict: None,
            attached_routes: 0,
            table: Table::new(),
        };
        if protocol.is_none() {
            let message =
                format!("Protocol {} is not supported: use HTTP, HTTPS, TLS, TCP or UDP", spec.protocol);
            listener.refusal = Some(problem("UnsupportedProtocol", message));
        } else if spec.port == ADMIN_PORT && protocol != Some(Protocol::Udp) {
            let message = format!("Port {ADMIN_PORT} is reserved for health checks and metrics");
            listener.refusal = Some(problem("PortUnavailable", message));
        }
        if listener.terminates() {
            listener.resolve_certificates(gateway, referrer);
        }
        listener.restrict_kinds();
        listener
    }

    fn terminates(&self) -> bool {
        self.spec.protocol == "HTTPS" || (self.spec.protocol == "TLS" && self.spec.tls.mode != "Passthrough")
    }

    fn restrict_kinds(&mut self) {
        let allowed = &self.spec.allowed_routes.kinds;
        let is = |given: &spec::RouteKind, kind: Kind| {
            given.group.as_deref().is_none_or(|group| group == GROUP) && given.kind == kind.name()
        };
        if let Some(wrong) = allowed.iter().find(|given| !self.kinds.iter().any(|kind| is(given, *kind))) {
            let message =
                format!("{} cannot attach to a listener of protocol {}", wrong.kind, self.spec.protocol);
            self.unresolved.get_or_insert(problem("InvalidRouteKinds", message));
        }
        self.kinds.retain(|kind| allowed.is_empty() || allowed.iter().any(|given| is(given, *kind)));
    }

    fn resolve_certificates(&mut self, gateway: &'a spec::Gateway, referrer: Referrer<'a>) {
        let is_http = self.spec.protocol == "HTTPS";
        let mut certificates = Vec::new();
        for reference in &self.spec.tls.certificate_refs {
            match referrer.key_pair(reference, "InvalidCertificateRef") {
                Ok(pair) => certificates.push(pair),
                Err(problem) => _ = self.unresolved.get_or_insert(problem),
            }
        }
        if certificates.is_empty() {
            self.unresolved.get_or_insert(problem("InvalidCertificateRef", "tls.certificateRefs is empty"));
            return;
        }
        let mut clients = None;
        if let Some(validation) = client_validation(gateway, self.spec.port).filter(|_| is_http) {
            let (ca, unresolved) = referrer.cas(&validation.ca_certificate_refs, "InvalidCACertificateKind");
            if ca.is_empty() {
                let message =
                    unresolved.as_ref().map_or("No CA certificate is given", |problem| &problem.message);
                self.refusal.get_or_insert(problem("NoValidCACertificate", message));
            }
            self.unresolved = self.unresolved.take().or(unresolved);
            let is_optional = validation.mode == INSECURE_FALLBACK;
            clients = Some(if is_optional {
                ClientValidation::Optional
            } else {
                ClientValidation::Required(ca.into())
            });
        }
        self.termination = Some(Termination { certificates, clients, is_http });
    }

    fn conflict_with(&self, other: &Listener<'_>) -> Option<Problem> {
        let own = self.protocol?;
        let theirs = other.protocol?;
        let port = self.spec.port;
        if port != other.spec.port || (own == Protocol::Udp) != (theirs == Protocol::Udp) {
            return None;
        }
        let name = &other.spec.name;
        if own != theirs {
            return Some(problem(
                "ProtocolConflict",
                format!("Listener {name} uses port {port} for another protocol"),
            ));
        }
        let message = || format!("Listener {name} has the same port and host name");
        (self.spec.hostname == other.spec.hostname).then(|| problem("HostnameConflict", message()))
    }

    /// Returns why the proxy does not serve it.
    pub fn defect(&self) -> Option<&Problem> {
        let lacks_certificate = self.terminates() && self.termination.is_none();
        self.refusal.as_ref().or(self.unresolved.as_ref().filter(|_| lacks_certificate))
    }

    /// Returns whether routes of this kind and namespace may attach; `own` is the namespace of the Gateway.
    pub fn allows(&self, kind: Kind, namespace: &str, own: &str, lookup: &dyn Lookup) -> bool {
        let allowed = &self.spec.allowed_routes.namespaces;
        self.kinds.contains(&kind)
            && match allowed.from.as_str() {
                "All" => true,
                "" | "Same" => namespace == own,
                "Selector" => {
                    let selector = LabelSelector::from_value(&allowed.selector.clone().into()).ok().flatten();
                    selector.zip(lookup.namespace(namespace)).is_some_and(|(selector, namespace)| {
                        selector.matches_by(|key| {
                            namespace.metadata.labels.as_ref()?.get(key).map(String::as_str)
                        })
                    })
                }
                _ => false,
            }
    }

    /// Returns its conditions; `pending` is the reason why the Gateway is not programmed.
    pub fn conditions(&self, pending: Option<&Problem>) -> Vec<Condition> {
        let invalid = self.defect().map(|defect| problem("Invalid", &defect.message));
        let pending = pending.map(|pending| problem("Pending", &pending.message));
        let mut conditions = vec![
            Condition::unless("Accepted", self.refusal.as_ref()),
            Condition::unless("ResolvedRefs", self.unresolved.as_ref()),
            Condition::unless("Programmed", invalid.or(pending).as_ref()),
        ];
        conditions.extend(self.conflict.iter().map(|conflict| Condition::because("Conflicted", conflict)));
        conditions
    }
}

pub fn client_validation(gateway: &spec::Gateway, port: u16) -> Option<&spec::ClientValidation> {
    let frontend = &gateway.tls.frontend;
    let for_port = frontend.per_port.iter().find(|settings| settings.port == port);
    for_port.map_or(&frontend.default, |settings| &settings.tls).validation.as_ref()
}
