//! Requests to the API, and the kinds that it serves.

use std::time::{Duration, Instant};

use api::Status;
use api::json::Value;
use api::status::qualified;
use api::value::{items, text, texts};

/// Time for which a request is repeated while the servers are unavailable.
const RETRY_LIMIT: Duration = Duration::from_secs(20);
/// Pause between repeated requests.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The address of an object, in any version.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(default)]
pub struct ObjectName {
    /// Empty for the core group.
    pub group: String,
    /// Plural name of the kind.
    pub resource: String,
    /// Empty for cluster-scoped kinds.
    pub namespace: String,
    pub name: String,
}

impl ObjectName {
    pub(super) fn core(resource: &str, namespace: &str, name: &str) -> Self {
        let [resource, namespace, name] = [resource, namespace, name].map(str::to_owned);
        Self { group: String::new(), resource, namespace, name }
    }

    /// Returns whether it has this resource of the core group.
    pub fn is_core(&self, resource: &str) -> bool {
        self.group.is_empty() && self.resource == resource
    }

    /// Returns the path of a view of the object, such as `history`.
    pub fn view_path(&self, view: &str) -> String {
        let resource = qualified(&self.resource, &self.group);
        format!("/trireme/v1{}/{resource}/{}/{view}", self.scope(), encoded(&self.name))
    }

    pub(super) fn collection_path(&self, api_version: &str) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        format!("/{root}/{api_version}{}/{}", self.scope(), self.resource)
    }

    pub(super) fn path(&self, api_version: &str) -> String {
        format!("{}/{}", self.collection_path(api_version), encoded(&self.name))
    }

    fn scope(&self) -> String {
        if self.namespace.is_empty() {
            String::new()
        } else {
            format!("/namespaces/{}", encoded(&self.namespace))
        }
    }
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", qualified(&self.resource, &self.group), self.name)
    }
}

/// Encodes a segment of a path. The names of roles may have any character.
fn encoded(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// A served kind in one version.
struct Kind {
    group: String,
    api_version: String,
    /// Its entry in the discovery document.
    discovered: Value,
}

impl Kind {
    fn object(&self, namespace: &str, name: &str) -> ObjectName {
        let is_namespaced = text(&self.discovered, "scope") == "Namespaced";
        let namespace = if is_namespaced { namespace } else { "" };
        ObjectName {
            group: self.group.clone(),
            ..ObjectName::core(text(&self.discovered, "resource"), namespace, name)
        }
    }
}

/// A connection to the API with a user's permissions.
pub struct Cluster {
    client: kube::Client,
    /// The preferred version of a kind comes first.
    kinds: Vec<Kind>,
}

impl Cluster {
    /// Reads the served kinds.
    pub async fn discover(client: kube::Client) -> Result<Self, Status> {
        let mut cluster = Self { client, kinds: Vec::new() };
        for path in ["/api", "/apis"] {
            for group in items(&cluster.send("GET", path, None).await?, "items") {
                let name = text(group, "metadata.name");
                for version in items(group, "versions") {
                    let api_version = api::resource::api_version(name, text(version, "version"));
                    cluster.kinds.extend(items(version, "resources").iter().map(|resource| Kind {
                        group: name.to_owned(),
                        api_version: api_version.clone(),
                        discovered: resource.clone(),
                    }));
                }
            }
        }
        Ok(cluster)
    }

    /// Names an object by a kind as kubectl reads it: `deploy`, `Deployment`, `deployments.apps`.
    pub fn resolve(&self, kind: &str, namespace: &str, name: &str) -> Option<ObjectName> {
        let kind = kind.to_lowercase();
        let (word, group) =
            kind.split_once('.').map_or((kind.as_str(), None), |(word, group)| (word, Some(group)));
        let matches = |kind: &&Kind| {
            let names =
                ["resource", "singularResource", "responseKind.kind"].map(|at| text(&kind.discovered, at));
            let mut names = names.into_iter().chain(texts(&kind.discovered, "shortNames"));
            group.is_none_or(|group| group == kind.group) && names.any(|name| name.eq_ignore_ascii_case(word))
        };
        Some(self.kinds.iter().find(matches)?.object(namespace, name))
    }

    /// Returns the object in its preferred version; `None` if it does not exist.
    pub(super) async fn find(&self, object: &ObjectName) -> Result<Option<Value>, Status> {
        let matches = |kind: &&Kind| {
            kind.group == object.group && text(&kind.discovered, "resource") == object.resource
        };
        match self.kinds.iter().find(matches) {
            Some(kind) => self.get(&object.path(&kind.api_version)).await,
            None => Ok(None),
        }
    }

    /// Returns the object of an owner reference; `None` if it does not exist.
    pub(super) async fn owner(&self, reference: &Value, namespace: &str) -> Result<Option<Value>, Status> {
        let group = text(reference, "apiVersion").split_once('/').map_or("", |(group, _)| group);
        let kind = format!("{}.{group}", text(reference, "kind"));
        match self.resolve(&kind, namespace, text(reference, "name")) {
            Some(owner) => self.find(&owner).await,
            None => Ok(None),
        }
    }

    /// Returns the cluster with the kinds that it serves now.
    pub(super) async fn rediscover(&self) -> Result<Self, Status> {
        Self::discover(self.client.clone()).await
    }

    pub(super) async fn get(&self, path: &str) -> Result<Option<Value>, Status> {
        match self.send("GET", path, None).await {
            Err(status) if status.code == 404 => Ok(None),
            other => other.map(Some),
        }
    }

    /// Sends a request; a patch is a merge patch. Repeats it while the servers are unavailable, so a write must be safe to repeat.
    pub async fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Status> {
        let deadline = Instant::now() + RETRY_LIMIT;
        loop {
            match self.send_once(method, path, body).await {
                Err(status) if matches!(status.code, 429 | 502..=504) && Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn send_once(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Status> {
        let content_type =
            if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let accept = if matches!(path, "/api" | "/apis") { DISCOVERY } else { "application/json" };
        let request = http::Request::builder().method(method).uri(path);
        let request = request.header("content-type", content_type).header("accept", accept);
        let request = request.body(body.map(api::json_value::to_vec).unwrap_or_default());
        let request =
            request.map_err(|error| Status::bad_request(format!("invalid path {path}: {error}")))?;
        match self.client.request_text(request).await {
            Ok(text) => api::json::parse_lazily(text.as_bytes())
                .ok_or_else(|| Status::internal(format!("the response for {path} is not a JSON object"))),
            Err(kube::Error::Api(status)) => Err(Status::from_json(&api::json::json!(status))),
            Err(error) => Err(Status::service_unavailable(format!("{:#}", anyhow::Error::from(error)))),
        }
    }
}
