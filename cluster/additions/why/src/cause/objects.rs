//! Reads objects and their events from the API, with the permissions of the user.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::json::Value;
use futures::AsyncReadExt;
use kube::api::ListParams;

const TIMEOUT: Duration = Duration::from_secs(20);
/// A slow node must not delay the rest of the answer.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const LOG_LINES: usize = 10;
const LOG_BYTES: u64 = 256 << 10;
const LOG_LINE_CHARACTERS: usize = 300;

/// A kind of object, and its place in the API.
#[derive(Clone, Copy, PartialEq)]
pub struct Kind {
    /// Name for kubectl.
    pub name: &'static str,
    pub plural: &'static str,
    /// Path of its group and version.
    pub prefix: &'static str,
    pub is_namespaced: bool,
}

const fn namespaced(prefix: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { name, plural, prefix, is_namespaced: true }
}

const fn cluster_scoped(prefix: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { name, plural, prefix, is_namespaced: false }
}

pub const POD: Kind = namespaced("api/v1", "pod", "pods");
pub const SERVICE: Kind = namespaced("api/v1", "service", "services");
pub const CLAIM: Kind = namespaced("api/v1", "pvc", "persistentvolumeclaims");
pub const VOLUME: Kind = cluster_scoped("api/v1", "pv", "persistentvolumes");
const EVENT: Kind = namespaced("api/v1", "event", "events");
pub const NODE: Kind = cluster_scoped("api/v1", "node", "nodes");
pub const NAMESPACE: Kind = cluster_scoped("api/v1", "namespace", "namespaces");
pub const DEPLOYMENT: Kind = namespaced("apis/apps/v1", "deployment", "deployments");
pub const REPLICA_SET: Kind = namespaced("apis/apps/v1", "replicaset", "replicasets");
pub const STATEFUL_SET: Kind = namespaced("apis/apps/v1", "statefulset", "statefulsets");
pub const DAEMON_SET: Kind = namespaced("apis/apps/v1", "daemonset", "daemonsets");
pub const JOB: Kind = namespaced("apis/batch/v1", "job", "jobs");
pub const BUDGET: Kind = namespaced("apis/policy/v1", "pdb", "poddisruptionbudgets");
pub const ENDPOINT_SLICE: Kind = namespaced("apis/discovery.k8s.io/v1", "endpointslice", "endpointslices");
pub const NETWORK_POLICY: Kind = namespaced("apis/networking.k8s.io/v1", "networkpolicy", "networkpolicies");
pub const INGRESS: Kind = namespaced("apis/networking.k8s.io/v1", "ingress", "ingresses");
pub const INGRESS_CLASS: Kind = cluster_scoped("apis/networking.k8s.io/v1", "ingressclass", "ingressclasses");
pub const GATEWAY: Kind = namespaced("apis/gateway.networking.k8s.io/v1", "gateway", "gateways");
pub const HTTP_ROUTE: Kind = namespaced("apis/gateway.networking.k8s.io/v1", "httproute", "httproutes");
pub const GRPC_ROUTE: Kind = namespaced("apis/gateway.networking.k8s.io/v1", "grpcroute", "grpcroutes");
pub const STORAGE_CLASS: Kind = cluster_scoped("apis/storage.k8s.io/v1", "storageclass", "storageclasses");

/// An object of the API. Dereferences to its JSON, and is displayed as `KIND/NAME`.
pub struct Object {
    pub kind: Kind,
    value: Value,
}

pub enum Lookup {
    Found(Object),
    Missing,
    /// With the message of the server.
    Forbidden(String),
}

pub struct Objects {
    /// Runtime with worker threads. The methods block, and must be called outside of it.
    pub runtime: tokio::runtime::Handle,
    pub client: kube::Client,
}

impl Objects {
    /// `namespace` is ignored for cluster-scoped kinds.
    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Result<Lookup> {
        // Names come from free text such as `claimName`, which must not become a part of the URL.
        let is_name = |name: &str| api::formats::names::subdomain(name).is_empty();
        if !is_name(name) || !(namespace.is_empty() || is_name(namespace)) {
            return Ok(Lookup::Missing);
        }
        self.send(kind, http::Request::get(format!("{}/{name}", kind.path(namespace))).body(Vec::new())?)
    }

    /// Lists a namespace, or all if it is empty.
    pub fn list(&self, kind: Kind, namespace: &str, params: &ListParams) -> Result<Vec<Object>> {
        match self.send(kind, kube::core::Request::new(kind.path(namespace)).list(params)?)? {
            Lookup::Found(list) => Ok(list.list_items()),
            Lookup::Missing => bail!("the server does not serve {}", kind.plural),
            Lookup::Forbidden(message) => bail!("{message}"),
        }
    }

    /// Lists the pods of a node; `None` if the user may not.
    pub fn pods_on(&self, node: &Object) -> Result<Option<Vec<Object>>> {
        let params = ListParams::default().fields(&format!("spec.nodeName={}", node.name()));
        match self.send(POD, kube::core::Request::new(POD.path("")).list(&params)?)? {
            Lookup::Found(list) => Ok(Some(list.list_items())),
            Lookup::Missing => bail!("the server does not serve pods"),
            Lookup::Forbidden(_) => Ok(None),
        }
    }

    /// Lists the nodes; empty if the user may not.
    pub fn visible_nodes(&self) -> Result<Vec<Object>> {
        Ok(match self.send(NODE, http::Request::get(NODE.path("")).body(Vec::new())?)? {
            Lookup::Found(list) => list.list_items(),
            Lookup::Missing | Lookup::Forbidden(_) => Vec::new(),
        })
    }

    /// Returns whether the node of a local volume reports that its directory is absent.
    pub fn lacks_data(&self, volume: &Object) -> Result<bool> {
        let path = format!("/trireme/v1/persistentvolumes/{}/data", volume.name());
        let report = self.send(VOLUME, http::Request::get(path).body(Vec::new())?)?;
        Ok(matches!(report, Lookup::Found(report) if matches!(text(&report["state"]), "missing" | "kept")))
    }

    /// Returns the message of the newest event of an object that `matches`.
    pub fn event(&self, object: &Object, matches: impl Fn(&Value) -> bool) -> Result<Option<String>> {
        Ok(self.newest_event(object, matches)?.map(|event| text(&event["message"]).to_owned()))
    }

    pub fn newest_event(&self, object: &Object, matches: impl Fn(&Value) -> bool) -> Result<Option<Object>> {
        let params = ListParams::default().fields(&format!("involvedObject.uid={}", object.uid()));
        let events = self.list(EVENT, object.namespace(), &params)?;
        let revision = |event: &Object| text(&event["metadata"]["resourceVersion"]).parse::<u64>().ok();
        Ok(events.into_iter().filter(|event| matches(event)).max_by_key(revision))
    }

    /// Returns the last lines of a container's log, shortened and without control characters.
    ///
    /// Invariant: the request is the user's own for `pods/log`, so an answer has no line that its reader may not read.
    pub fn log_tail(&self, pod: &Object, container: &str, is_previous: bool) -> Result<Vec<String>> {
        // The name comes from the pod's status, and becomes a part of the URL.
        ensure!(api::formats::names::subdomain(container).is_empty(), "invalid container name");
        let query = format!("container={container}&previous={is_previous}&tailLines={LOG_LINES}");
        let path = format!("{}/{}/log?{query}", POD.path(pod.namespace()), pod.name());
        let request = http::Request::get(path).body(Vec::new())?;
        let read = async {
            let body = self.client.request_stream(request).await.map_err(|error| match error {
                kube::Error::Api(status) if status.code == 403 => anyhow!("you may not get pods/log"),
                kube::Error::Api(status) => anyhow!("{}", status.message),
                error => error.into(),
            })?;
            let mut bytes = Vec::new();
            Box::pin(body).take(LOG_BYTES).read_to_end(&mut bytes).await?;
            anyhow::Ok(bytes)
        };
        let limited = async { tokio::time::timeout(LOG_TIMEOUT, read).await };
        let bytes = self.runtime.block_on(limited).context("the node does not respond")??;
        ensure!((bytes.len() as u64) < LOG_BYTES, "its last lines are too long");
        Ok(String::from_utf8_lossy(&bytes).lines().take(LOG_LINES).map(log_line).collect())
    }

    fn send(&self, kind: Kind, request: http::Request<Vec<u8>>) -> Result<Lookup> {
        let response = async { tokio::time::timeout(TIMEOUT, self.client.request(request)).await };
        match self.runtime.block_on(response).context("the API server does not respond")? {
            Ok(value) => Ok(Lookup::Found(Object { kind, value })),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(Lookup::Missing),
            Err(kube::Error::Api(status)) if status.code == 403 => {
                Ok(Lookup::Forbidden(printable(&status.message)))
            }
            Err(kube::Error::Api(status)) => Err(anyhow!("{}", printable(&status.message))),
            Err(error) => Err(error.into()),
        }
    }
}

impl Kind {
    /// Returns whether its objects have a template and a selector of pods.
    pub fn is_workload(self) -> bool {
        [DEPLOYMENT, REPLICA_SET, STATEFUL_SET, DAEMON_SET, JOB].contains(&self)
    }

    /// Returns the path of the objects in a namespace, or in all if it is empty.
    pub fn path(self, namespace: &str) -> String {
        match self.is_namespaced && !namespace.is_empty() {
            true => format!("/{}/namespaces/{}/{}", self.prefix, client::url_encode(namespace), self.plural),
            false => format!("/{}/{}", self.prefix, self.plural),
        }
    }
}

impl Object {
    /// Returns the object as a type of `k8s_openapi`.
    pub fn decode<K: serde::de::DeserializeOwned>(&self) -> Result<K> {
        api::json::from_value(self.value.clone()).with_context(|| format!("cannot decode {self}"))
    }

    fn list_items(&self) -> Vec<Object> {
        items(&self["items"]).map(|item| Object { kind: self.kind, value: item.clone() }).collect()
    }

    pub fn name(&self) -> &str {
        text(&self["metadata"]["name"])
    }

    pub fn namespace(&self) -> &str {
        text(&self["metadata"]["namespace"])
    }

    pub fn uid(&self) -> &str {
        text(&self["metadata"]["uid"])
    }

    pub fn is_deleting(&self) -> bool {
        self["metadata"]["deletionTimestamp"].is_string()
    }

    pub fn is_owned_by(&self, owner: &Object) -> bool {
        items(&self["metadata"]["ownerReferences"]).any(|reference| reference["uid"] == owner.uid())
    }

    /// Returns whether this is a pod that has succeeded or failed.
    pub fn has_ended(&self) -> bool {
        matches!(text(&self["status"]["phase"]), "Succeeded" | "Failed")
    }

    /// Returns whether a label selector matches this object.
    pub fn matches(&self, selector: &Value) -> bool {
        let selector = api::selector::LabelSelector::from_value(selector).ok().flatten();
        selector.is_some_and(|selector| selector.matches_map(&self["metadata"]["labels"]))
    }

    /// Returns a command line of kubectl for this object.
    pub fn kubectl(&self, verb: &str, options: &str) -> String {
        // Users paste the line into a shell, and the name of a budget may have any character.
        let object = match api::formats::names::subdomain(self.name()).is_empty() {
            true => self.to_string(),
            false => format!("'{}'", self.to_string().replace('\'', r"'\''")),
        };
        self.kubectl_nearby(format!("{verb} {object} {options}").trim_end())
    }

    /// Returns a command line of kubectl in the namespace of this object.
    pub fn kubectl_nearby(&self, arguments: &str) -> String {
        match self.namespace() {
            "" => format!("kubectl {arguments}"),
            namespace => format!("kubectl -n {namespace} {arguments}"),
        }
    }
}

impl Deref for Object {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.value
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.name, self.name())
    }
}

/// Replaces control characters: messages come from other users and programs, and go to a terminal.
pub fn printable(text: &str) -> String {
    text.trim().replace(terminal::output::controls_layout, " ")
}

/// Removes colours and control characters from a line, and shortens it. Its indentation remains.
fn log_line(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|character: char| character.is_ascii_digit() || character == ';');
        plain.push_str(rest.strip_prefix('m').unwrap_or(part));
    }
    if let Some((end, _)) = plain.char_indices().nth(LOG_LINE_CHARACTERS) {
        plain.replace_range(end.., "...");
    }
    plain.replace(terminal::output::controls_layout, " ")
}

/// Returns a string, or an empty one for other values.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of an array, or none for other values.
pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
