//! Access of a test to the API.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use api::Status;
use serde_json::{Value, json};

use crate::front::{Front, Request};
use crate::routes;
use crate::store::{Author, Object, Settings, Store, Target};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// API of one test. Clones share the objects.
///
/// The writes of a [`client`](Self::client) are validated. The other methods access the store directly: they also work
/// during an outage, and a test needs to give only the fields that matter to it. They take the path of a URL, such as
/// `/api/v1/nodes/n1`, and panic if it names no resource.
#[derive(Clone)]
pub struct FakeApi {
    store: Arc<Store>,
    front: Arc<Front>,
}

impl Default for FakeApi {
    fn default() -> FakeApi {
        FakeApi { store: Store::new(Settings::default()), front: Arc::default() }
    }
}

impl FakeApi {
    /// Returns a new client. Must be called within a tokio runtime.
    pub fn client(&self) -> kube::Client {
        let FakeApi { store, front } = self.clone();
        client::in_process(tower::service_fn(move |request| front.clone().serve(store.clone(), request)))
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Creates or replaces an object. Its kind, namespace and name are those of `path`.
    pub fn put(&self, path: &str, object: Value) {
        self.put_at(&self.target(path), object);
    }

    /// Like [`put`](Self::put), for a target.
    pub fn put_at(&self, target: &Target, mut object: Value) {
        object["apiVersion"] = json!(target.resource.api_version());
        object["kind"] = json!(target.resource.kind);
        object["metadata"]["name"] = json!(target.name);
        if target.resource.namespaced {
            object["metadata"]["namespace"] = json!(target.namespace);
        }
        self.store.put(Author::User, &target.resource, object.into());
    }

    /// Changes an object, with no other write in between. Panics if it does not exist.
    pub fn edit(&self, path: &str, change: impl FnOnce(&mut Value)) {
        let _writing = self.store.lock_writes();
        let mut object = self.get(path).expect("the object exists");
        change(&mut object);
        self.put(path, object);
    }

    /// Removes an object at once. Panics if it does not exist.
    pub fn remove(&self, path: &str) {
        let target = self.target(path);
        let _writing = self.store.lock_writes();
        let object = self.store.read(&target).expect("the object exists");
        self.store.remove(Author::User, &target.resource, &object);
    }

    pub fn get(&self, path: &str) -> Option<Value> {
        self.store.read(&self.target(path)).ok().map(|object| to_value(&object))
    }

    /// Returns the objects of a collection.
    pub fn list(&self, path: &str) -> Vec<Value> {
        let Target { resource, namespace, .. } = self.target(path);
        let mut objects = self.store.list(&resource.plural);
        objects.retain(|object| namespace.is_empty() || object.text("metadata.namespace") == namespace);
        objects.iter().map(|object| to_value(object)).collect()
    }

    /// Waits until the object at `path` is as wanted. It is checked after each change, since polling would miss short
    /// states. On a timeout, the panic shows its last state and all Events.
    pub async fn wait(&self, path: &str, is_wanted: impl Fn(Option<&Value>) -> bool) -> Option<Value> {
        let mut changes = self.store.subscribe(&self.target(path).resource.plural);
        let waiting = async {
            loop {
                let object = self.get(path);
                if is_wanted(object.as_ref()) {
                    return object;
                }
                changes.changed().await.expect("the store outlives this call");
            }
        };
        match tokio::time::timeout(WAIT_TIMEOUT, waiting).await {
            Ok(object) => object,
            Err(_) => panic!("{path} is {:#}\n{}", self.get(path).unwrap_or_default(), self.event_lines()),
        }
    }

    /// Begins or ends an outage, in which watches end and requests get no response.
    pub fn set_down(&self, is_down: bool) {
        self.front.is_down.store(is_down, SeqCst);
        if is_down {
            self.end_watches();
        }
    }

    /// Ends the open watches without an error.
    pub fn end_watches(&self) {
        self.front.disconnects.send_replace(());
    }

    /// Holds back the events of watches, or sends them again.
    pub fn pause_watches(&self, is_paused: bool) {
        self.front.are_watches_paused.store(is_paused, SeqCst);
    }

    /// Lets `respond` answer requests in place of the API, unless it returns `None`. Replaces the previous function.
    pub fn intercept(&self, respond: impl Fn(&Request) -> Option<Result<Value, Status>> + Send + 'static) {
        *self.front.interceptor.lock() = Some(Box::new(respond));
    }

    /// Returns the answered requests, oldest first.
    pub fn requests(&self) -> Vec<Request> {
        self.front.answered.lock().clone()
    }

    fn target(&self, path: &str) -> Target {
        let target = self.store.with_registry(|registry| routes::parse(registry, path));
        target.unwrap_or_else(|| panic!("no resource at {path}"))
    }

    fn event_lines(&self) -> String {
        let line = |event: &Value| {
            format!("{} {}: {}\n", event["involvedObject"]["name"], event["reason"], event["message"])
        };
        self.list("/api/v1/events").iter().map(line).collect()
    }
}

fn to_value(object: &Object) -> Value {
    serde_json::from_str(object.json()).expect("valid JSON")
}
