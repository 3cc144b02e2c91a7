//! Objects that a test gives to the nodes through the fake API, and the nodes' requests for them.

use api::Status;
use fake_api::{Author, FakeApi};
use serde_json::{Value, json};

const CONFIRM_PATH: &str = "/trireme/v1/proxies/confirm";

/// Returns an established CustomResourceDefinition with one version.
pub fn definition(name: &str, version: &str, kind: &str, scope: &str) -> Value {
    let (plural, group) = name.split_once('.').unwrap();
    let names = json!({"plural": plural, "kind": kind});
    let versions = json!([{"name": version, "served": true, "storage": true}]);
    json!({
        "metadata": {"name": name},
        "spec": {"group": group, "names": names, "scope": scope, "versions": versions},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
    })
}

/// Clones share the objects.
#[derive(Clone)]
pub struct Api(FakeApi);

impl Default for Api {
    fn default() -> Api {
        let api = Api(FakeApi::default());
        // Servers derive these from pods. Here the tests write them.
        api.define(definition("podidentities.network.trireme.io", "v1", "PodIdentity", "Namespaced"));
        api.set_down(false);
        api
    }
}

impl Api {
    /// Serves a resource without publishing its definition.
    pub fn define(&self, definition: Value) {
        self.0.store().define(&definition.into());
    }

    /// Creates or updates an object.
    pub fn put(&self, resource: &str, object: Value) {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
        let name = object["metadata"]["name"].as_str().unwrap();
        self.0.put_at(&self.0.store().target(resource, namespace, name), object);
    }

    /// Removes the object with this name, whatever its namespace.
    pub fn delete(&self, resource: &str, name: &str) {
        let store = self.0.store();
        let object = store.list(resource).into_iter().find(|object| object.name() == name).unwrap();
        store.remove(Author::User, &store.target(resource, "", name).resource, &object);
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
        self.0.client()
    }

    /// Makes new requests fail with 503, or succeed again. Open watches continue.
    pub fn set_down(&self, is_down: bool) {
        self.0.intercept(move |request| {
            if is_down {
                return Some(Err(Status::service_unavailable("no quorum")));
            }
            (request.path == CONFIRM_PATH).then(|| Ok(json!({})))
        });
    }

    pub fn pause_watches(&self, is_paused: bool) {
        self.0.pause_watches(is_paused);
    }

    pub fn was_watched(&self, resource: &str) -> bool {
        let suffix = format!("/{resource}");
        self.0.requests().iter().any(|request| request.is_watch() && request.path.ends_with(&suffix))
    }

    /// Returns the number of answered list requests.
    pub fn lists(&self) -> usize {
        self.0.requests().iter().filter(|request| request.method == "GET" && !request.is_watch()).count()
    }

    /// Returns whether a node has confirmed the last write of an EndpointSlice.
    pub fn is_confirmed(&self) -> bool {
        let last = self.0.requests().into_iter().rfind(|request| request.path == CONFIRM_PATH);
        let confirmed = last.map_or(0, |request| request.body["revision"].as_u64().unwrap());
        confirmed >= self.0.store().revision_of("endpointslices")
    }
}
