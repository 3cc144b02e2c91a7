//! The filters of rules.

use crate::{
    client_certificates::Authorities,
    pattern::{Location, Pattern},
    text::{Name, Text, Value},
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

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
    BasicAuth(BasicAuth),
    ClientCertificate(ClientCertificate),
    /// Admits a request that one of these restrictions admits.
    Any(Vec<Filter>),
    Limit(Limit),
    Headers(HeaderTemplates),
    /// Changes the responses of backends. Of those for the same place, the first that matches applies.
    Replace(Vec<Replacement>),
    /// Index of a shared filter.
    Shared(usize),
}

impl Filter {
    /// Returns whether it decides who has access. A shared filter must be resolved first.
    pub fn is_restriction(&self) -> bool {
        matches!(
            self,
            Self::Refuse(_)
                | Self::Sources { .. }
                | Self::Auth(_)
                | Self::BasicAuth(_)
                | Self::ClientCertificate(_)
                | Self::Any(_)
        )
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BasicAuth {
    /// Value of `WWW-Authenticate`.
    pub challenge: Value,
    /// Password hashes by user.
    pub users: BTreeMap<String, String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientCertificate {
    pub authorities: Text<Arc<Authorities>>,
    /// Most intermediate certificates.
    pub depth: usize,
    pub admits_missing: bool,
    pub admits_invalid: bool,
    /// Must match the subject's distinguished name.
    pub subject: Option<Pattern>,
    /// Template of the URL for refused clients.
    pub error_page: Option<String>,
    /// Passes the certificate to the backend.
    pub is_passed: bool,
}

/// Limits for each client address of a route, in each replica of the proxy. Zero means none.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    /// Requests in progress.
    pub connections: u32,
    pub per_second: u32,
    pub per_minute: u32,
    /// A burst may exceed a rate by this multiple of it.
    pub burst_factor: u32,
    pub exempt: Vec<IpNet>,
    /// Statuses for too many connections, and for too many requests.
    pub statuses: [u16; 2],
}

/// Headers whose values have variables. An empty result removes the header, or adds none.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderTemplates {
    pub request: Vec<(Name, String)>,
    pub response: Vec<(Name, String)>,
    pub added_to_response: Vec<(Name, String)>,
    /// Like the last two, but not for errors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub set_on_success: Vec<(Name, String)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub added_on_success: Vec<(Name, String)>,
}

impl HeaderTemplates {
    pub fn count(&self) -> usize {
        let lists = [&self.response, &self.added_to_response, &self.set_on_success, &self.added_on_success];
        self.request.len() + lists.into_iter().map(Vec::len).sum::<usize>()
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    pub place: Place,
    pub original: Original,
    /// A template.
    pub new: String,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Place {
    /// The URL in `Location` and `Refresh`.
    Redirect,
    CookiePath,
    CookieDomain,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Original {
    /// A template for a whole domain, or for the beginning of a URL or path.
    Text(String),
    /// If it matches, the whole value is replaced.
    Pattern(Location),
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
    /// Replaces the path by a template. The query is appended, unless the template ends with `?`.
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
    /// All headers of the client, as ingress-nginx sends them. On 401, clients are redirected to `sign_in`. That, `target`
    /// and the values of `headers` are templates.
    Fixed {
        host: Value,
        target: String,
        sign_in: Option<String>,
        /// `None`: GET.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        method: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        headers: Vec<(Name, String)>,
        /// Index of a script. If that responds, its status counts as the server's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        script: Option<usize>,
    },
}
