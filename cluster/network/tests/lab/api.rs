//! Minimal API with watches and lists of any resource, and annotations of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use kube::client::Body;
use serde_json::{Value, json};
use tokio::sync::watch;

type Reply = Response<StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

fn reply(status: u16, texts: BoxStream<'static, String>) -> Reply {
    let body = StreamBody::new(texts.map(|text| Ok(Frame::data(Bytes::from(text)))).boxed());
    Response::builder().status(status).body(body).unwrap()
}

fn whole(body: Value) -> BoxStream<'static, String> {
    futures::stream::iter([body.to_string()]).boxed()
}

/// Clones share the objects.
#[derive(Clone, Default)]
pub struct Api(Arc<Mutex<Store>>);

#[derive(Default)]
struct Store {
    /// Objects by resource and name.
    objects: BTreeMap<(String, String), Value>,
    /// Resource and event of each revision.
    history: Vec<(String, Value)>,
    revision: watch::Sender<usize>,
    /// Resources that have been watched.
    watched: BTreeSet<String>,
    /// New requests fail.
    is_down: bool,
    /// Watches send no events.
    is_paused: watch::Sender<bool>,
    lists: usize,
    /// Revision of the last confirmation of any node.
    confirmed: usize,
}

impl Api {
    /// Creates or updates an object.
    pub fn put(&self, resource: &str, object: Value) {
        self.write(resource, object, "MODIFIED");
    }

    pub fn delete(&self, resource: &str, name: &str) {
        let key = (resource.to_owned(), name.to_owned());
        let object = self.0.lock().unwrap().objects.get(&key).cloned().unwrap();
        self.write(resource, object, "DELETED");
    }

    /// Creates or updates a Service in the namespace `default`.
    pub fn service(&self, name: &str, spec: Value) {
        let metadata = json!({"name": name, "namespace": "default"});
        self.put(
            "services",
            json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}),
        );
    }

    /// Creates or updates a Service in the namespace `default` with the address of a load balancer.
    pub fn balanced_service(&self, name: &str, spec: Value, address: &str) {
        let status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
        self.put(
            "services",
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "default"},
                "spec": spec, "status": status}),
        );
    }

    /// Sets the endpoints of a Service, given as (address, node), with target port 8080.
    pub fn endpoints(&self, service: &str, endpoints: &[(std::net::Ipv4Addr, &str)]) {
        let endpoints: Vec<Value> = endpoints
            .iter()
            .map(|(ip, node)| json!({"addresses": [ip.to_string()], "nodeName": node, "conditions": {"ready": true}}))
            .collect();
        let ports = ["TCP", "UDP"].map(|p| json!({"name": p.to_lowercase(), "protocol": p, "port": 8080}));
        let labels = json!({"kubernetes.io/service-name": service});
        self.put(
            "endpointslices",
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": format!("{service}-1"), "namespace": "default", "labels": labels},
                "endpoints": endpoints, "ports": ports}),
        );
    }

    pub fn client(&self) -> kube::Client {
        let api = self.clone();
        client::in_process(tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move {
                let (head, body) = request.into_parts();
                if head.method == http::Method::PATCH {
                    return Ok(api.annotate_node(head.uri.path(), &body.collect_bytes().await.unwrap()));
                }
                if head.uri.path() == "/trireme/v1/proxies/confirm" {
                    return Ok(api.confirm(&body.collect_bytes().await.unwrap()));
                }
                Ok::<_, Infallible>(api.respond(&head.uri))
            }
        }))
    }

    pub fn set_down(&self, is_down: bool) {
        self.0.lock().unwrap().is_down = is_down;
    }

    pub fn pause_watches(&self, is_paused: bool) {
        self.0.lock().unwrap().is_paused.send_replace(is_paused);
    }

    pub fn was_watched(&self, resource: &str) -> bool {
        self.0.lock().unwrap().watched.contains(resource)
    }

    /// Returns the number of answered list requests.
    pub fn lists(&self) -> usize {
        self.0.lock().unwrap().lists
    }

    /// Returns whether a node has confirmed the last write of an EndpointSlice.
    pub fn is_confirmed(&self) -> bool {
        let store = self.0.lock().unwrap();
        store.history[store.confirmed..].iter().all(|(resource, _)| resource != "endpointslices")
    }

    fn confirm(&self, body: &[u8]) -> Reply {
        let revision = serde_json::from_slice::<Value>(body).unwrap()["revision"].take();
        self.0.lock().unwrap().confirmed = serde_json::from_value(revision).unwrap();
        reply(200, whole(json!({})))
    }

    /// Replaces the annotations of a node by those of a merge patch.
    fn annotate_node(&self, path: &str, patch: &[u8]) -> Reply {
        let key = ("nodes".to_owned(), path.rsplit('/').next().unwrap().to_owned());
        let mut node = self.0.lock().unwrap().objects[&key].clone();
        let mut annotations =
            serde_json::from_slice::<Value>(patch).unwrap()["metadata"]["annotations"].take();
        annotations.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        node["metadata"]["annotations"] = annotations;
        self.put("nodes", node.clone());
        reply(200, whole(node))
    }

    fn respond(&self, uri: &http::Uri) -> Reply {
        let resource = uri.path().rsplit('/').next().unwrap().to_owned();
        let query = uri.query().unwrap_or_default();
        let is_down = self.0.lock().unwrap().is_down;
        let (status, texts) = match query.contains("watch=true") {
            _ if is_down => (503, whole(json!({"kind": "Status", "status": "Failure", "code": 503}))),
            true => (200, self.watch(resource, query)),
            false => (200, whole(self.list(&resource, uri.path()))),
        };
        reply(status, texts)
    }

    /// Lists the metadata of the objects in the namespace of `path`.
    fn list(&self, resource: &str, path: &str) -> Value {
        let mut store = self.0.lock().unwrap();
        store.lists += 1;
        let objects = store.objects.iter().filter(|((r, _), _)| r == resource).map(|(_, o)| &o["metadata"]);
        let objects = objects.filter(|metadata| path.rsplit('/').nth(1) == metadata["namespace"].as_str());
        json!({"metadata": {}, "items": objects.map(|metadata| json!({"metadata": metadata})).collect::<Vec<_>>()})
    }

    fn write(&self, resource: &str, mut object: Value, event: &str) {
        let mut store = self.0.lock().unwrap();
        let revision = store.history.len() + 1;
        object["metadata"]["resourceVersion"] = json!(revision.to_string());
        let key = (resource.to_owned(), object["metadata"]["name"].as_str().unwrap().to_owned());
        let event = match (event, store.objects.contains_key(&key)) {
            ("MODIFIED", false) => "ADDED",
            _ => event,
        };
        match event {
            "DELETED" => store.objects.remove(&key),
            _ => store.objects.insert(key, object.clone()),
        };
        store.history.push((resource.to_owned(), json!({"type": event, "object": object})));
        store.revision.send_replace(revision);
    }

    fn watch(&self, resource: String, query: &str) -> BoxStream<'static, String> {
        let mut store = self.0.lock().unwrap();
        store.watched.insert(resource.clone());
        let mut first = String::new();
        if query.contains("sendInitialEvents=true") {
            for ((_, _), object) in store.objects.iter().filter(|((r, _), _)| *r == resource) {
                first += &format!("{}\n", json!({"type": "ADDED", "object": object}));
            }
            let metadata = json!({"resourceVersion": store.history.len().to_string(),
                "annotations": {"k8s.io/initial-events-end": "true"}});
            let bookmark = json!({"apiVersion": "v1", "kind": "Object", "metadata": metadata});
            first += &format!("{}\n", json!({"type": "BOOKMARK", "object": bookmark}));
        }
        let (seen, changed, api) = (store.history.len(), store.revision.subscribe(), self.clone());
        let later = futures::stream::unfold(
            (seen, changed, api, resource),
            |(seen, mut changed, api, resource)| async move {
                changed.wait_for(|now| *now > seen).await.ok()?;
                let mut is_paused = api.0.lock().unwrap().is_paused.subscribe();
                is_paused.wait_for(|is_paused| !is_paused).await.ok()?;
                let (text, now) = {
                    let store = api.0.lock().unwrap();
                    let new = store.history[seen..].iter().filter(|(r, _)| *r == resource);
                    (new.map(|(_, e)| format!("{e}\n")).collect::<String>(), store.history.len())
                };
                Some((text, (now, changed, api, resource)))
            },
        );
        futures::stream::iter([first]).chain(later).filter(|t| std::future::ready(!t.is_empty())).boxed()
    }
}
