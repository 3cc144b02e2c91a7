//! Requests to the API, and the kinds that it serves.

use std::time::{Duration, Instant};

use api::Status;
use api::json::{Value, items, json, text, texts};
use futures::{StreamExt, stream};

use crate::object::ObjectName;

/// Time for which a request is repeated while the servers are unavailable.
const RETRY_LIMIT: Duration = Duration::from_secs(20);
/// Pause between repeated requests.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of objects that are read or written at the same time.
const CONCURRENCY: usize = 8;
/// The parameter of a dry run, to be appended to others.
pub(super) const DRY_RUN: &str = "&dryRun=All";
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Returns whether the server has answered a request, and has not applied it. A webhook can cause code 500.
pub(super) fn is_rejection(status: &Status) -> bool {
    (status.code < 500 && status.code != 429)
        || ["failed calling webhook", "denied the request"].iter().any(|part| status.message.contains(part))
}

/// Runs some of the futures at a time, and returns their results in order.
pub(super) async fn concurrently<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    stream::iter(futures).buffered(CONCURRENCY).collect().await
}

/// Pauses between repeated requests, until a time limit.
pub(super) struct Polling {
    start: Instant,
    limit: Duration,
}

impl Polling {
    pub(super) fn new(limit: Duration) -> Self {
        Self { start: Instant::now(), limit }
    }

    /// Returns false if the time is over.
    pub(super) async fn pause(&self) -> bool {
        tokio::time::sleep(POLL_INTERVAL).await;
        self.start.elapsed() < self.limit
    }

    /// Fails with the message if the time is over.
    pub(super) async fn pause_or(&self, message: impl FnOnce() -> String) -> Result<(), Status> {
        if self.pause().await { Ok(()) } else { Err(Status::failure(504, "Timeout", message())) }
    }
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
        // A reference may have a name that no object can have.
        let is_name = api::formats::names::path_segment(&object.name).is_empty();
        match self.kinds.iter().find(matches).filter(|_| is_name) {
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

    /// Returns the history of an object, with its gaps.
    pub(super) async fn history(&self, object: &ObjectName) -> Result<Value, Status> {
        self.send("GET", &object.view_path("history"), None).await
    }

    /// Lists a resource of the core group.
    pub(super) async fn list(&self, resource: &str, namespace: &str) -> Result<Vec<Value>, Status> {
        let path = ObjectName::core(resource, namespace, "").collection_path("v1");
        Ok(items(&self.send("GET", &path, None).await?, "items").to_vec())
    }

    pub(super) async fn pods(&self, namespace: &str) -> Result<Vec<Value>, Status> {
        let mut pods = self.list("pods", namespace).await?;
        for pod in &mut pods {
            (pod["apiVersion"], pod["kind"]) = ("v1".into(), "Pod".into());
        }
        Ok(pods)
    }

    /// Reads, edits and writes an object, again after a conflict. Returns the read and the written version.
    pub(super) async fn update(
        &self,
        path: &str,
        query: &str,
        edit: impl Fn(&Value) -> Result<Value, Status>,
    ) -> Result<(Value, Value), Status> {
        let polling = Polling::new(RETRY_LIMIT);
        loop {
            let current = self.send("GET", path, None).await?;
            match self.send("PUT", &format!("{path}?{query}"), Some(&edit(&current)?)).await {
                Err(status) if status.code == 409 && polling.pause().await => {}
                written => return Ok((current, written?)),
            }
        }
    }

    /// Deletes an object, unless it is gone or has another UID. The history records `client`.
    pub(super) async fn delete(
        &self,
        path: &str,
        uid: Option<&str>,
        client: &str,
        options: &str,
    ) -> Result<(), Status> {
        let body =
            json!({ "preconditions": { "uid": uid }, "dryRun": (options == DRY_RUN).then_some(["All"]) });
        match self.send("DELETE", &format!("{path}?fieldManager={client}{options}"), Some(&body)).await {
            Err(status) if !matches!(status.code, 404 | 409) => Err(status),
            _ => Ok(()),
        }
    }

    pub(super) async fn get(&self, path: &str) -> Result<Option<Value>, Status> {
        match self.send("GET", path, None).await {
            Err(status) if status.code == 404 => Ok(None),
            other => other.map(Some),
        }
    }

    /// Sends a request; a patch is a merge patch. Repeats it while the servers are unavailable, so a write must be safe to repeat.
    pub async fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Status> {
        let polling = Polling::new(RETRY_LIMIT);
        loop {
            match self.send_once(method, path, body).await {
                Err(status) if matches!(status.code, 429 | 502..=504) && polling.pause().await => {}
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
        let request = request.body(body.map(api::json::to_vec).unwrap_or_default());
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
