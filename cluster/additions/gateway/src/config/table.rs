//! Listeners, rules and upstreams.

use super::{
    filters::{AuthRequest, Filter},
    script::Step,
};
use crate::{
    certificates::KeyPair,
    hosts::Flavor,
    pattern::{Location, Pattern},
    text::{Name, Value},
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr, ops::Not, sync::Arc};

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub flavor: Flavor,
    pub ports: Vec<Port>,
    pub terminations: Vec<Termination>,
    /// Entries by the key of their host, in the order of precedence.
    pub tables: Vec<Table>,
    pub rules: Vec<Rule>,
    pub upstreams: Vec<Upstream>,
    /// Presented to backends.
    pub client_certificate: Option<KeyPair>,
    /// Thumbprints of ACME accounts, by the hosts whose challenges the proxy answers.
    pub acme: BTreeMap<String, String>,
    /// Large filters, which many rules may have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_filters: Vec<Filter>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scripts: Vec<Vec<Step>>,
    /// Keys of hosts without entries of their own, and those of the hosts whose entries they use.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Settings::is_default")]
    pub settings: Settings,
    /// For the next plan: the namespace that had each host first.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub owners: BTreeMap<String, String>,
}

pub type Table = BTreeMap<String, Vec<Entry>>;

impl Config {
    /// Returns the filter itself, or the shared one that it refers to.
    pub fn filter<'a>(&'a self, filter: &'a Filter) -> &'a Filter {
        if let Filter::Shared(index) = filter { &self.shared_filters[*index] } else { filter }
    }

    pub fn has_valid_indexes(&self) -> bool {
        let mut listeners = self.ports.iter().flat_map(|port| port.listeners.values());
        let mut entries = self.tables.iter().flat_map(Table::values).flatten();
        let backends = || self.rules.iter().flat_map(|rule| &rule.backends);
        let mut filters =
            self.rules.iter().flat_map(|rule| &rule.filters).chain(backends().flat_map(|b| &b.filters));
        let upstreams = backends().map(|b| b.upstream).chain(self.rules.iter().map(|r| r.default_backend));
        listeners
            .all(|l| l.table < self.tables.len() && l.tls.is_none_or(|tls| tls < self.terminations.len()))
            && entries.all(|entry| entry.rule < self.rules.len())
            && upstreams.flatten().all(|index| index < self.upstreams.len())
            && self.rules.iter().all(|rule| rule.script.map_or(!rule.is_preamble, |i| i < self.scripts.len()))
            && filters.all(|filter| self.is_valid(filter, self.shared_filters.len()))
            && self.shared_filters.iter().all(|filter| self.is_valid(filter, 0))
    }

    /// `shared` is the number of shared filters that it may refer to.
    fn is_valid(&self, filter: &Filter, shared: usize) -> bool {
        match filter {
            Filter::Mirror { upstream, .. } => *upstream < self.upstreams.len(),
            Filter::Auth(auth) => {
                let script = if let AuthRequest::Fixed { script, .. } = auth.request { script } else { None };
                auth.upstream < self.upstreams.len() && script.is_none_or(|index| index < self.scripts.len())
            }
            Filter::Shared(index) => *index < shared,
            Filter::Any(filters) => filters
                .iter()
                .all(|filter| !matches!(filter, Filter::Any(_)) && self.is_valid(filter, shared)),
            _ => true,
        }
    }
}

/// Settings of an IngressClass.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Proxies in front of this one. The next four fields apply only to their connections.
    pub trusted: Vec<IpNet>,
    pub has_proxy_protocol: bool,
    /// Header with the address of the client.
    pub client_header: Option<Name>,
    /// Keeps `X-Forwarded-Proto`, `-Host` and `-Port`.
    pub keeps_forwarded_headers: bool,
    /// Appends to `X-Forwarded-For` instead of replacing it.
    pub extends_forwarded_for: bool,
    pub allows_underscores: bool,
    /// `Strict-Transport-Security` for rules that require TLS.
    pub hsts: Option<Value>,
    pub gzip: Option<Gzip>,
}

impl Settings {
    fn is_default(&self) -> bool {
        self.trusted.is_empty() && !self.allows_underscores && self.hsts.is_none() && self.gzip.is_none()
    }

    pub fn trusts(&self, address: std::net::IpAddr) -> bool {
        self.trusted.iter().any(|range| range.contains(&address))
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gzip {
    pub level: u32,
    pub least_bytes: u64,
    /// Media types, or `*`.
    pub types: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Port {
    pub number: u16,
    pub protocol: Protocol,
    /// By the key of their host name.
    pub listeners: BTreeMap<String, Listener>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Http,
    /// The server name of the handshake selects the listener.
    Tls,
    Tcp,
    Udp,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listener {
    pub table: usize,
    /// Index of its termination. Without one, TLS is passed through.
    pub tls: Option<usize>,
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Termination {
    /// Without any, the proxy presents a self-signed certificate.
    pub certificates: Vec<KeyPair>,
    pub clients: Option<ClientValidation>,
    /// True for HTTP, false for a byte stream.
    pub is_http: bool,
}

impl Termination {
    pub fn bytes(&self) -> usize {
        let cas = if let Some(ClientValidation::Required(pem)) = &self.clients { pem.len() } else { 0 };
        cas + self.certificates.iter().map(|pair| pair.chain.len() + pair.key.len()).sum::<usize>()
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClientValidation {
    /// Clients need a certificate from one of these CAs, which are in PEM.
    Required(Arc<str>),
    /// Clients are asked for a certificate, and admitted with any or none.
    Optional,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Entry {
    pub path: PathMatch,
    pub method: Option<String>,
    pub headers: Vec<(Name, ValueMatch)>,
    pub query: Vec<(String, ValueMatch)>,
    pub rule: usize,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum PathMatch {
    Exact(String),
    /// Whole segments, without a trailing slash.
    Prefix(String),
    StartsWith(String),
    Regex(Pattern),
    Location(Location),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix(String::new())
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub enum ValueMatch {
    Exact(String),
    Regex(Pattern),
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    /// `KIND/NAMESPACE/NAME`, for logs and metrics.
    pub route: String,
    pub filters: Vec<Filter>,
    pub backends: Vec<Backend>,
    /// Requests for an invalid backend get 503 instead of 500.
    pub invalid_is_unavailable: bool,
    pub timeouts: Timeouts,
    pub retry: Option<Retry>,
    pub session: Option<Session>,
    pub max_body_bytes: Option<u64>,
    /// A template. Requests with the same result go to the same endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_by: Option<String>,
    /// The upstream for requests whose backend has no endpoint, and for the pages of `error_codes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_backend: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub error_codes: Vec<u16>,
    /// Index of a script that runs before the filters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<usize>,
    /// It is the first rule of a host. Unless its script responds, the request continues at the other entries.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_preamble: bool,
    /// For a preamble: headers with `_` or `.` in their names are passed on.
    #[serde(skip_serializing_if = "Not::not")]
    pub keeps_unusual_names: bool,
    /// For an Ingress: a body of unknown length is not collected.
    #[serde(skip_serializing_if = "Not::not")]
    pub streams_requests: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backend {
    pub weight: u32,
    /// `None` if the reference is invalid.
    pub upstream: Option<usize>,
    pub filters: Vec<Filter>,
    /// While it has no endpoint, its requests go to the first backend.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_canary: bool,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Timeouts {
    /// All attempts, to the end of the response.
    pub request_ms: Option<u64>,
    /// One attempt, to the end of the response.
    pub backend_ms: Option<u64>,
    pub connect_ms: Option<u64>,
    /// Silence of the backend after the end of the request.
    pub read_ms: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retry {
    /// Attempts after the first.
    pub attempts: u32,
    pub codes: Vec<u16>,
    pub backoff_ms: u64,
    /// Without it, all failures and methods are retried, in addition to the proxy's own failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<RetryConditions>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetryConditions {
    pub errors: bool,
    pub timeouts: bool,
    /// Also retries non-idempotent requests that were sent.
    pub non_idempotent: bool,
    /// No attempt starts later than this after the first.
    pub within_ms: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    /// Name of the cookie or header.
    pub name: Name,
    /// Attributes of the cookie. Without them, the session is in a header.
    pub cookie: Option<String>,
    pub lifetime_seconds: Option<u64>,
}

/// A port of a Service, or a server outside the cluster.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Upstream {
    /// `NAMESPACE/SERVICE:PORT`, with `/UDP` for that protocol, or `HOST:PORT`.
    pub name: String,
    /// Keeps clients from computing the addresses of endpoints from their sessions.
    pub salt: String,
    pub endpoints: Vec<Address>,
    pub is_http2: bool,
    pub tls: Option<UpstreamTls>,
    /// Set if a user has chosen the address: it must be neither local nor in one of these networks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<Vec<IpNet>>,
}

impl Upstream {
    /// Returns the namespace and name of its Service.
    pub fn service(&self) -> Option<(&str, &str)> {
        let (namespace, rest) = self.name.split_once('/')?;
        Some((namespace, rest.split_once(':')?.0))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Address {
    Socket(SocketAddr),
    /// `HOST:PORT`, resolved for each connection.
    External(String),
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamTls {
    pub server_name: String,
    pub trust: Trust,
    /// Host names and URIs of which the certificate needs one, in place of `server_name`.
    pub names: Vec<String>,
    pub uris: Vec<String>,
    /// Presented instead of the table's client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<KeyPair>,
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Trust {
    /// Encryption without verification.
    Anyone,
    PublicCas,
    /// CA certificates in PEM.
    Cas(Arc<str>),
}

/// Returns whether an address that a user has chosen is neither local nor in one of these networks.
pub fn is_outside(address: std::net::IpAddr, networks: &[IpNet]) -> bool {
    https::is_remote(address) && !networks.iter().any(|network| network.contains(&address.to_canonical()))
}
