//! Authentication and authorization of the agent's server. Clients authenticate with a certificate of the cluster's CA
//! or with a bearer token. The API server itself may do everything; all others need a permission on the Node
//! (`nodes/metrics`, `nodes/pods`, ...). Tokens and permissions are verified by the API and cached for as long as in
//! the kubelet.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Api;
use http::request::Parts;
use http::{Method, Response, StatusCode, header::AUTHORIZATION};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use kube::api::PostParams;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::response::{Body, text};
use crate::extension::Extension;

/// User and group of the API server. It has authorized a request before it forwards it.
const API_SERVER: (&str, &str) = ("kube-apiserver-kubelet-client", "kubeadm:cluster-admins");
/// Organizational unit that only Trireme's servers have. kubeadm issues certificates with the same user and group.
const SERVER_UNIT: &str = "trireme:server";

const TOKEN_TTL: Duration = Duration::from_secs(120);
const ALLOWED_TTL: Duration = Duration::from_secs(300);
const DENIED_TTL: Duration = Duration::from_secs(30);
/// Size limit of each cache.
const MAX_ENTRIES: usize = 1000;

/// Routes that every node of the cluster may use, even while no API server is available for authorization.
const FOR_NODES: [&str; 3] = ["contact", "promise", "relay"];

/// Identity of the client, as far as the connection reveals it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    Unknown,
    Certificate { user: String, groups: Vec<String> },
}

impl Caller {
    /// Returns the name of the node, if the client is one.
    pub fn node_name(&self) -> Option<&str> {
        let Caller::Certificate { user, groups } = self else { return None };
        user.strip_prefix("system:node:").filter(|_| groups.iter().any(|group| group == "system:nodes"))
    }
}

/// User (common name) and groups (organizations) of a verified certificate.
pub fn of_certificate(der: &[u8]) -> Caller {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Caller::Unknown };
    let subject = certificate.subject();
    let user = subject.iter_common_name().find_map(|a| a.as_str().ok());
    let Some(user) = user else { return Caller::Unknown };
    let groups = subject.iter_organization().filter_map(|a| a.as_str().ok()).map(str::to_owned).collect();
    Caller::Certificate { user: user.to_owned(), groups }
}

/// Returns whether a certificate names one of Trireme's servers or a node, and no further group. Verifies nothing.
pub(super) fn names_member(der: &[u8]) -> bool {
    let Caller::Certificate { user, groups } = of_certificate(der) else { return false };
    let has_server_unit = X509Certificate::from_der(der).is_ok_and(|(_, certificate)| {
        certificate.subject().iter_organizational_unit().any(|unit| unit.as_slice() == SERVER_UNIT.as_bytes())
    });
    (user == API_SERVER.0 && groups == [API_SERVER.1] && has_server_unit)
        || (user.starts_with("system:node:") && groups == ["system:nodes"])
}

pub(super) fn first(path: &str) -> &str {
    path.trim_start_matches('/').split('/').next().unwrap_or_default()
}

/// Subresources of `nodes` that authorize requests for `path`. Permission for one of them is sufficient; they are
/// checked in this order.
fn subresources(path: &str) -> &'static [&'static str] {
    match first(path) {
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "pods" | "runningpods" => &["pods", "proxy"],
        "healthz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        _ => &["proxy"],
    }
}

/// Verb for authorization. Exec, attach and port-forward count as `create` even if they start with a GET (over
/// WebSockets they must), because they have the effect of the corresponding POST. The kubelet of v1.36 allows them to
/// everyone with `get`.
fn verb(method: &Method, path: &str) -> &'static str {
    match *method {
        _ if matches!(first(path), "exec" | "attach" | "portForward" | "dial" | "relay") => "create",
        Method::GET | Method::HEAD => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        _ => "delete",
    }
}

/// Cache whose entries expire.
struct ExpiringCache<K, V>(Mutex<HashMap<K, (V, Instant)>>);

impl<K: Hash + Eq, V: Clone> ExpiringCache<K, V> {
    fn get(&self, key: &K) -> Option<V> {
        let known = self.0.lock();
        known.get(key).filter(|(_, until)| Instant::now() < *until).map(|(value, _)| value.clone())
    }

    fn put(&self, key: K, value: V, ttl: Duration) {
        let (mut known, now) = (self.0.lock(), Instant::now());
        if known.len() >= MAX_ENTRIES {
            known.retain(|_, (_, until)| now < *until);
        }
        // If no entry has expired, a client is trying many values: these are not cached.
        if known.len() < MAX_ENTRIES {
            known.insert(key, (value, now + ttl));
        }
    }
}

impl<K, V> Default for ExpiringCache<K, V> {
    fn default() -> Self {
        ExpiringCache(Mutex::default())
    }
}

/// Attributes of an access review.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Permission {
    user: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
    verb: &'static str,
    subresource: &'static str,
}

/// Verifies tokens and permissions with the API. Clones share the cache.
#[derive(Clone)]
pub struct Auth {
    client: kube::Client,
    node: Arc<str>,
    /// [`FOR_NODES`], and those of extensions.
    for_nodes: Arc<[&'static str]>,
    /// By SHA-256 digest of the token.
    tokens: Arc<ExpiringCache<[u8; 32], UserInfo>>,
    permissions: Arc<ExpiringCache<Permission, bool>>,
}

type ErrorResponse = Response<Body>;

impl Auth {
    /// Authorizes requests to `node`.
    pub fn new(client: kube::Client, node: &str, extensions: &[Extension]) -> Self {
        let added = extensions.iter().flat_map(|extension| extension.paths_for_nodes);
        let for_nodes = FOR_NODES.iter().chain(added).copied().collect();
        Auth { client, node: node.into(), for_nodes, tokens: Arc::default(), permissions: Arc::default() }
    }

    /// Checks whether the request is allowed. The error is the response to send instead.
    pub async fn check(&self, request: &Parts, caller: Caller) -> Result<(), ErrorResponse> {
        if caller.node_name().is_some() && self.for_nodes.contains(&first(request.uri.path())) {
            return Ok(());
        }
        let user = match caller {
            Caller::Certificate { user, groups } => {
                if user == API_SERVER.0 && groups.iter().any(|g| g == API_SERVER.1) {
                    return Ok(());
                }
                UserInfo { username: Some(user), groups: Some(groups), ..UserInfo::default() }
            }
            Caller::Unknown => self.authenticate_token(request).await?,
        };
        let path = request.uri.path();
        let verb = verb(&request.method, path);
        let subresources = subresources(path);
        for subresource in subresources {
            if self.allowed(&user, verb, subresource).await? {
                return Ok(());
            }
        }
        let message = format!(
            "Forbidden (user={}, verb={verb}, resource=nodes, subresource(s)=[{}])\n",
            user.username.unwrap_or_default(),
            subresources.join(" ")
        );
        Err(text(StatusCode::FORBIDDEN, &message))
    }

    async fn authenticate_token(&self, request: &Parts) -> Result<UserInfo, ErrorResponse> {
        let unauthorized = || text(StatusCode::UNAUTHORIZED, "Unauthorized");
        let header = request.headers.get(AUTHORIZATION).and_then(|h| h.to_str().ok());
        let token = header.and_then(|h| h.strip_prefix("Bearer ")).ok_or_else(unauthorized)?;
        let digest: [u8; 32] = Sha256::digest(token).into();
        if let Some(user) = self.tokens.get(&digest) {
            return Ok(user);
        }
        let review = TokenReview {
            spec: TokenReviewSpec { token: token.to_owned(), ..TokenReviewSpec::default() },
            ..TokenReview::default()
        };
        let api: Api<TokenReview> = Api::all(self.client.clone());
        let review = api.create(&PostParams::default(), &review).await.map_err(|e| unavailable(&e))?;
        let status = review.status.unwrap_or_default();
        if status.authenticated != Some(true) {
            return Err(unauthorized());
        }
        let user = status.user.ok_or_else(unauthorized)?;
        self.tokens.put(digest, user.clone(), TOKEN_TTL);
        Ok(user)
    }

    async fn allowed(
        &self,
        user: &UserInfo,
        verb: &'static str,
        subresource: &'static str,
    ) -> Result<bool, ErrorResponse> {
        let permission = Permission {
            user: user.username.clone().unwrap_or_default(),
            groups: user.groups.clone().unwrap_or_default(),
            extra: user.extra.clone().unwrap_or_default(),
            verb,
            subresource,
        };
        if let Some(known) = self.permissions.get(&permission) {
            return Ok(known);
        }
        let review = SubjectAccessReview {
            spec: SubjectAccessReviewSpec {
                user: user.username.clone(),
                groups: user.groups.clone(),
                uid: user.uid.clone(),
                extra: user.extra.clone(),
                resource_attributes: Some(ResourceAttributes {
                    resource: Some("nodes".to_owned()),
                    subresource: Some(subresource.to_owned()),
                    name: Some(self.node.to_string()),
                    verb: Some(verb.to_owned()),
                    version: Some("v1".to_owned()),
                    ..ResourceAttributes::default()
                }),
                ..SubjectAccessReviewSpec::default()
            },
            ..SubjectAccessReview::default()
        };
        let api: Api<SubjectAccessReview> = Api::all(self.client.clone());
        let review = api.create(&PostParams::default(), &review).await.map_err(|e| unavailable(&e))?;
        let allowed = review.status.is_some_and(|s| s.allowed);
        self.permissions.put(permission, allowed, if allowed { ALLOWED_TTL } else { DENIED_TTL });
        Ok(allowed)
    }
}

fn unavailable(error: &kube::Error) -> ErrorResponse {
    tracing::warn!(%error, "token or permission not verified by the API");
    text(StatusCode::INTERNAL_SERVER_ERROR, "Authorization error")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_those_of_the_kubelet() {
        let cases: [(&str, &[&str]); 10] = [
            ("/pods", &["pods", "proxy"]),
            ("/runningpods/", &["pods", "proxy"]),
            ("/healthz", &["healthz", "proxy"]),
            ("/configz", &["configz", "proxy"]),
            ("/stats/summary", &["stats"]),
            ("/metrics/cadvisor", &["metrics"]),
            ("/logs/syslog", &["log"]),
            ("/containerLogs/ns/p/c", &["proxy"]),
            ("/exec/ns/p/c", &["proxy"]),
            ("//exec/ns/p/c", &["proxy"]),
        ];
        for (path, expected) in cases {
            assert_eq!(subresources(path), expected, "{path}");
        }
    }

    #[test]
    fn nodes_are_identified_by_name_and_group() {
        for (user, group, expected) in [
            ("system:node:n1", "system:nodes", true),
            ("system:node:n1", "system:masters", false),
            ("admin", "system:nodes", false),
        ] {
            let caller = Caller::Certificate { user: user.to_owned(), groups: vec![group.to_owned()] };
            assert_eq!(caller.node_name().is_some(), expected, "{user} {group}");
        }
        assert_eq!(Caller::Unknown.node_name(), None);
    }

    #[test]
    fn running_commands_requires_the_create_verb() {
        for (method, path, expected) in [
            (Method::GET, "/exec/ns/p/c", "create"),
            (Method::HEAD, "//exec/ns/p/c", "create"),
            (Method::GET, "/attach/ns/p/c", "create"),
            (Method::GET, "/portForward/ns/p", "create"),
            (Method::GET, "/dial/10.0.0.1/80", "create"),
            (Method::GET, "/relay", "create"),
            (Method::POST, "/exec/ns/p/c", "create"),
            (Method::GET, "/containerLogs/ns/p/exec", "get"),
            (Method::GET, "/metrics", "get"),
            (Method::PUT, "/localVolumes/v", "update"),
            (Method::DELETE, "/localVolumes/v", "delete"),
        ] {
            assert_eq!(verb(&method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn cache_entries_expire_and_are_limited() {
        let known = ExpiringCache::default();
        known.put(1, "old", Duration::ZERO);
        known.put(2, "new", Duration::from_secs(600));
        assert_eq!((known.get(&1), known.get(&2)), (None, Some("new")));
        for key in 0..2 * MAX_ENTRIES {
            known.put(key, "more", Duration::from_secs(600));
        }
        assert_eq!(known.0.lock().len(), MAX_ENTRIES);
    }
}
