//! An incoming request: parsed path and query, limited body, and the limits on open requests.

mod body;
mod identity;
mod info;
mod negotiate;
mod open_requests;
mod query;
mod view;

pub(crate) use body::RequestBody;
pub(crate) use identity::ObjectIdentity;
pub use info::RequestInfo;
pub(crate) use negotiate::{MediaType, Negotiated, Representation, ResponseKind, ZPage};
pub(crate) use open_requests::{Limit, OpenRequests, Permit};
pub use query::Query;
pub(crate) use query::VersionMatch;
pub use view::{HISTORY, View};

use registry::authorization::{Attributes, Decision, Target};
use registry::request::context::RequestContext;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use api::protobuf::PROTOBUF;
use http::{HeaderMap, HeaderValue, Method};

use api::User;
use pki::ClientCertificate;

const FORWARDED_FOR: &str = "x-forwarded-for";

/// Properties of the client's connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Remote address; `None` within this process.
    pub address: Option<SocketAddr>,
    /// User of the client certificate, or of the in-process client, in the group `system:authenticated`.
    pub user: Option<Arc<User>>,
    /// Common name of the client certificate if it was issued by the front-proxy CA.
    pub front_proxy: Option<String>,
    /// Client certificate.
    pub client_certificate: Option<Arc<ClientCertificate>>,
}

impl Peer {
    /// Returns when the client certificate has expired or its CA is no longer trusted. The connection must be closed
    /// then.
    pub(crate) async fn distrusted(&self) {
        match &self.client_certificate {
            Some(shown) => shown.until_untrusted().await,
            None => std::future::pending().await,
        }
    }
}

/// First stage: parsed, but not authenticated.
pub(crate) struct Request {
    pub method: Method,
    /// Host and port in the request's target. HTTP/2 has them instead of the header `Host`.
    pub authority: Option<http::uri::Authority>,
    pub headers: HeaderMap,
    pub info: Arc<RequestInfo>,
    pub query: Query,
    pub body: RequestBody,
    pub peer: Arc<Peer>,
    /// The connection after the response with status 101.
    pub upgrade: parking_lot::Mutex<Option<hyper::upgrade::OnUpgrade>>,
    /// Counts a long-running request. The task of an upgraded connection keeps it.
    pub permit: parking_lot::Mutex<Option<Arc<Permit>>>,
    /// Results of the stages so far, shared with the audit log.
    pub stage_results: Arc<StageResults>,
}

/// Extension of the requests in a batch of watches.
#[derive(Clone)]
pub(crate) struct Batched;

/// Results of the stages so far, also of rejected requests.
#[derive(Debug, Default)]
pub(crate) struct StageResults {
    /// Authenticated user.
    pub user: OnceLock<Arc<User>>,
    /// Impersonated user.
    pub impersonated: OnceLock<Arc<User>>,
    /// Authorization decision about the request itself.
    pub decision: OnceLock<Decision>,
    /// Headers of every response to this request.
    pub headers: OnceLock<HeaderMap>,
    /// Verb that permitted the impersonation, if it is limited to some requests.
    pub impersonation_constraint: OnceLock<String>,
    /// Set if the server ended the request to protect itself.
    pub terminated: AtomicBool,
    /// Set for a watch in a batch, which has waited for its turn as a whole.
    pub is_batched: bool,
    /// Set if the audit log or an observer needs the request body.
    pub keeps_body: AtomicBool,
    /// The body as JSON, if it is kept.
    pub body: OnceLock<bytes::Bytes>,
    /// Identity of the object in that body, if the verb has decoded it.
    pub body_identity: OnceLock<ObjectIdentity>,
    /// State that the stages of a write share.
    pub context: RequestContext,
}

impl Request {
    /// Returns the attributes that the request is authorized by.
    pub(crate) fn attributes(&self) -> Attributes<'_> {
        let info = &self.info;
        let selector = |name| match info.verb {
            "list" | "watch" | "deletecollection" => self.query.get(name),
            _ => "",
        };
        let target = match info.is_resource {
            false => Target::Url(&info.path),
            true => Target::Resource {
                group: &info.group,
                version: &info.version,
                resource: &info.resource,
                subresource: &info.subresource,
                namespace: &info.namespace,
                name: &info.name,
                fields: selector("fieldSelector"),
                labels: selector("labelSelector"),
            },
        };
        Attributes { verb: info.verb, target }
    }

    /// Takes the connection for an upgrade. Returns `None` at the second call, or if it cannot be upgraded.
    pub(crate) fn upgrade(&self) -> Option<hyper::upgrade::OnUpgrade> {
        self.upgrade.lock().take()
    }

    /// Returns a header as text; empty if it is missing or not text.
    pub(crate) fn header(&self, name: impl http::header::AsHeaderName) -> &str {
        self.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default()
    }

    /// Reads the body with its media type. Protobuf is converted to JSON.
    pub(crate) async fn read_body(&self) -> Result<(bytes::Bytes, &str), api::Status> {
        let body = self.body.read().await?;
        self.record_load(&body).await;
        let read = match self.content_type() {
            PROTOBUF if !body.is_empty() => (api::protobuf::to_json(&body)?, "application/json"),
            _ => (body, self.header(http::header::CONTENT_TYPE)),
        };
        self.record_body(&read.0);
        Ok(read)
    }

    /// Reads the body of a patch without conversion.
    pub(crate) async fn read_patch(&self) -> Result<bytes::Bytes, api::Status> {
        let body = self.body.read().await?;
        self.record_load(&body).await;
        self.record_body(&body);
        Ok(body)
    }

    async fn record_load(&self, body: &[u8]) {
        let load = &self.stage_results.context.load;
        match body::may_expand(&self.info, self.content_type(), body) {
            true => load.mark_heavy().await,
            false => load.record_size(body.len()).await,
        }
    }

    fn record_body(&self, body: &bytes::Bytes) {
        if self.stage_results.keeps_body.load(Ordering::Relaxed) {
            // A repeated request has the same body.
            let _ = self.stage_results.body.set(body.clone());
        }
    }

    /// Keeps the identity of the decoded object for the audit log, which then need not parse the body.
    pub(crate) fn record_object(&self, object: &api::json::Value) {
        if self.stage_results.keeps_body.load(Ordering::Relaxed) {
            self.stage_results.body_identity.get_or_init(|| ObjectIdentity::from_object(object));
        }
    }

    /// Returns `Content-Type` without parameters.
    pub(crate) fn content_type(&self) -> &str {
        self.header(http::header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim()
    }

    /// Adds the path, the host and scheme that the client used, and its address after those of proxies in front of this
    /// server.
    pub(crate) fn add_forwarded_headers(&self, headers: &mut HeaderMap) {
        if let Ok(path) = HeaderValue::from_str(&self.info.path) {
            headers.insert("x-forwarded-uri", path);
        }
        let Some(address) = self.peer.address else { return };
        let host = self.authority.as_ref().map_or(self.header(http::header::HOST), |a| a.as_str());
        if let Some(host) = HeaderValue::from_str(host).ok().filter(|host| !host.is_empty()) {
            headers.insert("x-forwarded-host", host);
        }
        headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
        let earlier = headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let hops: Vec<String> = earlier.map(str::to_owned).chain([address.ip().to_string()]).collect();
        if let Ok(value) = HeaderValue::from_str(&hops.join(", ")) {
            headers.insert(FORWARDED_FOR, value);
        }
    }

    /// Returns whether the client requests an upgrade: exec, attach, port-forward, a proxied WebSocket.
    pub(crate) fn wants_upgrade(&self) -> bool {
        let connection = self.header(http::header::CONNECTION);
        connection.split(',').any(|t| t.trim().eq_ignore_ascii_case("upgrade"))
            && self.headers.contains_key(http::header::UPGRADE)
    }

    /// Returns the default field manager: the program name in the User-Agent. The cluster's own components send none, and get the
    /// names that they have in Kubernetes: imported objects have those, and GitOps tools ignore fields by them.
    pub(crate) fn default_field_manager(&self, user: &api::User) -> String {
        let agent = self.header(http::header::USER_AGENT);
        let name = match (agent.split('/').next().unwrap_or_default(), user.name.as_str()) {
            ("", api::user::CONTROLLER_MANAGER) => "kube-controller-manager",
            ("", "system:kube-scheduler") => "kube-scheduler",
            ("", _) if user.node().is_some() => "kubelet",
            ("", _) => "unknown",
            (program, _) => program,
        };
        name.chars().take(128).collect()
    }
}

impl Request {
    /// Returns whether JSON is indented: if requested, and by default for curl, Wget and browsers.
    pub(crate) fn pretty(&self) -> bool {
        self.query.optional_flag("pretty").unwrap_or_else(|| {
            let agent = self.header(http::header::USER_AGENT);
            ["curl", "Wget", "Mozilla/5.0"].iter().any(|tool| agent.starts_with(tool))
        })
    }
}
