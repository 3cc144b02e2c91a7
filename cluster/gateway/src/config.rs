//! The routing table of a proxy: the only thing that the controller and the proxies share.
//!
//! Its parts refer to each other by index. Proxies of the previous release read it during an upgrade, and refuse
//! unknown fields, which may be restrictions: omit a new field while it has its default value.

use crate::{
    certificates::KeyPair,
    hosts::Flavor,
    text::{Name, Pattern, Value},
};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::SocketAddr,
};

/// Port of `/healthz` and `/metrics`. Listeners cannot use it.
pub const ADMIN_PORT: u16 = 10254;
/// Time that a terminating proxy gives to open connections, in seconds.
pub const DRAIN_SECONDS: u64 = 55;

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
}

pub type Table = BTreeMap<String, Vec<Entry>>;

impl Config {
    /// Returns JSON, compressed with gzip.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&serde_json::to_vec(self)?)?;
        encoder.finish()
    }

    /// Decodes JSON with or without gzip, and checks the indexes.
    pub fn decode(bytes: &[u8]) -> io::Result<Config> {
        let mut plain = Vec::new();
        let is_gzip = bytes.starts_with(&[0x1f, 0x8b]);
        if is_gzip {
            GzDecoder::new(bytes).read_to_end(&mut plain)?;
        }
        let config: Config = serde_json::from_slice(if is_gzip { &plain } else { bytes })?;
        config
            .has_valid_indexes()
            .then_some(config)
            .ok_or_else(|| io::Error::other("an index is out of range"))
    }

    fn has_valid_indexes(&self) -> bool {
        let mut listeners = self.ports.iter().flat_map(|port| port.listeners.values());
        let mut entries = self.tables.iter().flat_map(Table::values).flatten();
        let backends = || self.rules.iter().flat_map(|rule| &rule.backends);
        let filters =
            self.rules.iter().flat_map(|rule| &rule.filters).chain(backends().flat_map(|b| &b.filters));
        let of_filters = filters.filter_map(|filter| match filter {
            Filter::Mirror { upstream, .. } | Filter::Auth(Auth { upstream, .. }) => Some(*upstream),
            _ => None,
        });
        listeners
            .all(|l| l.table < self.tables.len() && l.tls.is_none_or(|tls| tls < self.terminations.len()))
            && entries.all(|entry| entry.rule < self.rules.len())
            && backends()
                .filter_map(|b| b.upstream)
                .chain(of_filters)
                .all(|index| index < self.upstreams.len())
    }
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

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClientValidation {
    /// Clients need a certificate from one of these CAs, which are in PEM.
    Required(String),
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
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backend {
    pub weight: u32,
    /// `None` if the reference is invalid.
    pub upstream: Option<usize>,
    pub filters: Vec<Filter>,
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

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Filter {
    /// Responds with this status.
    Refuse(u16),
    /// Refuses clients in `deny`, and those outside a non-empty `allow`.
    Sources {
        allow: Vec<IpNet>,
        deny: Vec<IpNet>,
    },
    /// Redirects plain HTTP to HTTPS, except for ACME challenges.
    RequireTls,
    RequestHeaders(HeaderChanges),
    ResponseHeaders(HeaderChanges),
    Redirect(Redirect),
    /// Redirects to a URL with variables.
    RedirectTo {
        url: String,
        status: u16,
    },
    Rewrite {
        host: Option<Value>,
        path: Option<PathChange>,
    },
    Mirror {
        upstream: usize,
        numerator: u32,
        denominator: u32,
    },
    Cors(Cors),
    Auth(Auth),
}

impl Filter {
    pub fn is_restriction(&self) -> bool {
        matches!(self, Self::Refuse(_) | Self::Sources { .. } | Self::Auth(_))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    pub set: Vec<(Name, Value)>,
    pub add: Vec<(Name, Value)>,
    pub remove: Vec<Name>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Redirect {
    pub scheme: Option<String>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathChange>,
    pub status: u16,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum PathChange {
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// Replaces the path; `$1` to `$9` are the groups of the matched regular expression.
    Template(String),
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cors {
    /// Each may contain one `*`.
    pub origins: Vec<String>,
    /// These three are lists with commas, or `*`.
    pub methods: Value,
    pub headers: Value,
    pub exposed: Value,
    pub credentials: bool,
    pub max_age_seconds: u32,
}

/// Authorization of each request by an HTTP server.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Auth {
    pub upstream: usize,
    pub request: AuthRequest,
    /// Headers of the authorization response that the backend receives; `None`: all.
    pub copied: Option<Vec<Name>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum AuthRequest {
    /// The client's method, its path behind `prefix`, and some of its headers. Denials are passed through.
    Prefixed { prefix: String, headers: Vec<Name> },
    /// A GET with all headers of the client, as ingress-nginx sends it. On 401, clients are redirected to `sign_in`.
    Fixed { host: Value, target: String, sign_in: Option<String> },
}

/// A port of a Service, or a server outside the cluster.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Upstream {
    /// `NAMESPACE/SERVICE:PORT`, for logs.
    pub name: String,
    /// Keeps clients from computing the addresses of endpoints from their sessions.
    pub salt: String,
    pub endpoints: Vec<Address>,
    pub is_http2: bool,
    pub tls: Option<UpstreamTls>,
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
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Trust {
    /// Encryption without verification.
    Anyone,
    PublicCas,
    /// CA certificates in PEM.
    Cas(String),
}
