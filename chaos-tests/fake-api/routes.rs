//! Requests of API clients.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use api::Status;
use api::json::{Value, int, items, set};
use api::selector::{FieldSelector, LabelSelector};
use api::writes::delete::DeleteOptions;
use api::writes::scale;
use api::writes::steps::PatchKind;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http::request::Parts;
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use kinds::ResourceSet;
use kinds::discovery;

use crate::connection::Connection;
use crate::store::{Object, Store, Target};
use crate::watch::{Selection, Start, watch};

pub type HttpResponse = Response<StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

pub enum Reply {
    Json(String),
    Lines(BoxStream<'static, String>),
}

/// Returns a client whose requests pass `connection`.
pub fn connect(store: Arc<Store>, connection: Arc<dyn Connection>) -> kube::Client {
    client::in_process(tower::service_fn(move |request| {
        let call = Call::receive(store.clone(), connection.clone(), request);
        async move { http_response(call.await.run().await) }
    }))
}

pub fn http_response(result: Result<Reply, Status>) -> http::Result<HttpResponse> {
    let once = |json| stream::iter([json]).boxed();
    let (code, lines) = match result {
        Ok(Reply::Json(json)) => (200, once(json)),
        Ok(Reply::Lines(lines)) => (200, lines),
        Err(status) => (status.code, once(status.to_json().to_string())),
    };
    let frames = lines.map(|line| Ok(Frame::data(Bytes::from(line))));
    Response::builder().status(code).body(StreamBody::new(frames.boxed()))
}

pub struct Call {
    store: Arc<Store>,
    connection: Arc<dyn Connection>,
    pub head: Parts,
    pub body: Bytes,
}

impl Call {
    pub async fn receive(
        store: Arc<Store>,
        connection: Arc<dyn Connection>,
        request: Request<kube::client::Body>,
    ) -> Call {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a body in memory").to_bytes();
        Call { store, connection, head, body }
    }

    pub async fn run(&self) -> Result<Reply, Status> {
        let path = self.head.uri.path();
        if !self.store.settings.stores_events && path.contains("/events") && self.head.method != Method::GET {
            return Ok(Reply::Json("{}".to_owned()));
        }
        self.connection.send().await?;
        if let Some(document) = self.store.with_registry(|resource_set| discover(resource_set, path)) {
            return Ok(Reply::Json(document.to_string()));
        }
        let Some(target) = self.store.with_registry(|resource_set| parse(resource_set, path)) else {
            if (path, self.head.uri.query()) == ("/trireme/v1/storage/migrate", Some("wait=false")) {
                // Nothing is encrypted here.
                return Ok(Reply::Json(r#"{"pending": false}"#.to_owned()));
            }
            return Ok(Reply::Json(self.connection.forward(&self.head.method, path).await?.to_string()));
        };
        if self.head.method == Method::GET {
            return self.read(target);
        }
        self.connection.commit().await?;
        self.check_epoch()?;
        let before = self.store.revision();
        let written = self.write(target)?;
        self.connection.respond(&self.store.changes_after(before)).await?;
        Ok(Reply::Json(written))
    }

    pub fn query(&self) -> BTreeMap<String, String> {
        form_urlencoded::parse(self.head.uri.query().unwrap_or_default().as_bytes()).into_owned().collect()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    fn read(&self, target: Target) -> Result<Reply, Status> {
        if !target.name.is_empty() {
            let object = self.store.read(&target)?;
            return encode(&target, &object).map(Reply::Json);
        }
        let query = self.query();
        let current = self.store.revision();
        let selection = select(target, &query)?;
        if !query.contains_key("watch") {
            return Ok(Reply::Json(list(&selection.list_at(&self.store, current), current)));
        }
        let start = match query.get("resourceVersion").and_then(|revision| revision.parse().ok()) {
            None => Start::List(current),
            Some(0) => {
                Start::List(self.connection.first_list(&selection.target.resource.plural).unwrap_or(current))
            }
            Some(revision) => Start::After(revision),
        };
        let wants_bookmark = self.header(api::well_known::EARLY_BOOKMARK_HEADER).is_some();
        Ok(Reply::Lines(watch(self.store.clone(), self.connection.clone(), selection, start, wants_bookmark)))
    }

    /// Refuses the writes of a deposed leader.
    fn check_epoch(&self) -> Result<(), Status> {
        let Some(fence) = self.header(api::well_known::EPOCH_HEADER) else { return Ok(()) };
        let [namespace, name, epoch] = fence.split('/').collect::<Vec<_>>()[..] else {
            panic!("fence {fence}")
        };
        let transitions = epoch.rsplit("%2F").next().and_then(|number| number.parse().ok());
        let lease = self.store.get("leases", namespace, name);
        if lease.and_then(|lease| int(&lease.value, "spec.leaseTransitions")) == transitions {
            return Ok(());
        }
        Err(Status::conflict("coordination.k8s.io", "leases", name, "leadership lost"))
    }

    fn write(&self, target: Target) -> Result<String, Status> {
        let store = &self.store;
        let author = self.connection.author();
        let body = &self.body;
        let _writing = store.lock_writes();
        let json = || serde_json::from_slice(body).unwrap_or(Value::Null);
        let written = match self.head.method {
            // Without disruption budgets.
            Method::POST if target.subresource.as_deref() == Some("eviction") => {
                return self.delete(target, &DeleteOptions::parse(&json()["deleteOptions"])?);
            }
            Method::POST if target.subresource.as_deref() == Some("token") => return Ok(issue_token(json())),
            Method::POST => store.create(author, &target, body)?,
            Method::PUT if target.subresource.as_deref() == Some("scale") => {
                let scaled = scale::write(&target.resource, &store.read(&target)?.value, &json())?;
                store.update(author, &target, scaled.to_string().as_bytes())?
            }
            Method::PUT => store.update(author, &target, body)?,
            Method::PATCH => {
                let kind = match self.header("content-type").unwrap_or_default() {
                    "application/json-patch+json" => PatchKind::Json,
                    "application/merge-patch+json" => PatchKind::Merge,
                    "application/strategic-merge-patch+json" => PatchKind::Strategic,
                    other => panic!("unsupported patch {other}"),
                };
                store.patch(author, &target, kind, body)?
            }
            _ => return self.delete(target, &DeleteOptions::parse(&json())?),
        };
        encode(&target, &written)
    }

    fn delete(&self, target: Target, options: &DeleteOptions) -> Result<String, Status> {
        let store = &self.store;
        let author = self.connection.author();
        if target.name.is_empty() {
            let objects = select(target.clone(), &self.query())?.list_at(store, store.revision());
            for object in &objects {
                store.delete(
                    author,
                    &Target { name: object.name().to_owned(), ..target.clone() },
                    options,
                )?;
            }
            return Ok(list(&objects, store.revision()));
        }
        let old = store.read(&target)?;
        let resource = &target.resource;
        Ok(match store.delete(author, &target, options)? {
            Some(terminating) => terminating.json().to_owned(),
            None if resource.plural == "pods" => {
                let mut last = old.value.clone();
                set(&mut last, "metadata.resourceVersion", store.revision().to_string());
                last.to_string()
            }
            None => {
                let uid = old.text("metadata.uid");
                Status::success(&resource.group, &resource.plural, old.name(), uid).to_json().to_string()
            }
        })
    }
}

/// Answers a TokenRequest for any ServiceAccount. The token is a text that names its first audience.
fn issue_token(mut request: Value) -> String {
    let audience = items(&request, "spec.audiences").first().and_then(Value::as_str);
    let token = format!("token for {}", audience.unwrap_or("the API"));
    set(&mut request, "status.token", token);
    set(&mut request, "status.expirationTimestamp", "2100-01-01T00:00:00Z");
    request.to_string()
}

/// Returns the discovery document at `path`.
fn discover(resource_set: &ResourceSet, path: &str) -> Option<Value> {
    match path {
        "/api" => Some(discovery::aggregated_core(resource_set)),
        "/apis" => Some(discovery::aggregated(resource_set, &resource_set.groups(), |_, _| None)),
        _ => None,
    }
}

/// Returns the stored object or the collection at `path`.
pub fn parse(resource_set: &ResourceSet, path: &str) -> Option<Target> {
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    let (group, version, rest) = match &segments[..] {
        ["api", version, rest @ ..] => ("", *version, rest),
        ["apis", group, version, rest @ ..] => (*group, *version, rest),
        _ => return None,
    };
    let (namespace, rest) = match rest {
        ["namespaces", namespace, rest @ ..] if !matches!(rest, [] | ["status" | "finalize"]) => {
            (*namespace, rest)
        }
        _ => ("", rest),
    };
    let resource = resource_set
        .get(group, version, rest.first()?)
        .filter(|found| found.is_stored() && rest.len() <= 3)?;
    Some(Target {
        resource: resource.clone(),
        namespace: namespace.to_owned(),
        name: rest.get(1).unwrap_or(&"").replace("%3A", ":"),
        subresource: rest.get(2).map(|name| (*name).to_owned()),
    })
}

fn select(target: Target, query: &BTreeMap<String, String>) -> Result<Selection, Status> {
    let parameter = |name: &str| query.get(name).map_or("", String::as_str);
    let labels = LabelSelector::parse(parameter("labelSelector"))?;
    Ok(Selection { target, labels, fields: FieldSelector::parse(parameter("fieldSelector"))? })
}

fn encode(target: &Target, object: &Object) -> Result<String, Status> {
    match target.subresource.as_deref() {
        Some("scale") => Ok(scale::read(&target.resource, &object.value)?.to_string()),
        _ => Ok(object.json().to_owned()),
    }
}

fn list(objects: &[Arc<Object>], revision: u64) -> String {
    let items = objects.iter().map(|object| object.json()).collect::<Vec<_>>().join(",");
    format!(r#"{{"metadata":{{"resourceVersion":"{revision}"}},"items":[{items}]}}"#)
}
