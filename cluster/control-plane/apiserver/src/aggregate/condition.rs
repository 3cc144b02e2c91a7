//! Determines from the Service and EndpointSlices whether a backend can be reached at all: the first part of the
//! condition `Available`.

use api::json::Value;

use super::service::ServiceRef;
use registry::storage::{Object, View};

/// New status, reason and message of the condition `Available`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Availability {
    pub available: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Availability {
    pub(super) fn passed() -> Self {
        Self { available: true, reason: "Passed", message: "all checks passed".to_owned() }
    }

    pub(super) fn local() -> Self {
        let message = "Local APIServices are always available".to_owned();
        Self { available: true, reason: "Local", message }
    }

    pub(super) fn failed(reason: &'static str, message: String) -> Self {
        Self { available: false, reason, message }
    }

    pub(super) fn status(&self) -> &'static str {
        if self.available { "True" } else { "False" }
    }
}

/// Returns a verdict if the backend is unavailable without probing it.
pub(super) fn unreachable_reason(view: &View, at: &ServiceRef) -> Option<Availability> {
    let name = &at.name;
    let namespace = &at.namespace;
    let port = at.port;
    let service = view.get(&format!("/core/services/{namespace}/{name}"));
    let service = service.and_then(|o| o.parse_value().ok());
    let Some(service) = service else {
        let message = format!("service/{name} in {namespace:?} is not present");
        return Some(Availability::failed("ServiceNotFound", message));
    };
    // Services of other types may lead out of the cluster, so only a probe can tell.
    if service["spec"]["type"] != "ClusterIP" {
        return None;
    }
    let ports = service["spec"]["ports"].as_array().into_iter().flatten();
    let Some(found) = ports.into_iter().find(|p| p["port"].as_u64() == Some(port.into())) else {
        let message = format!("service/{name} in {namespace:?} is not listening on port {port}");
        return Some(Availability::failed("ServicePortError", message));
    };
    let port_name = found["name"].as_str().unwrap_or_default();
    let prefix = format!("/discovery.k8s.io/endpointslices/{namespace}/");
    let slices: Vec<Value> = view
        .range(&prefix, None)
        .filter(|o| belongs_to_service(o, name))
        .filter_map(|o| o.parse_value().ok())
        .collect();
    if slices.is_empty() {
        let message = format!("cannot find endpointslices for service/{name} in {namespace:?}");
        return Some(Availability::failed("EndpointsNotFound", message));
    }
    if !slices.iter().any(|slice| has_endpoint(slice, port_name)) {
        let message = format!(
            "endpointslices for service/{name} in {namespace:?} have no addresses with port name {port_name:?}"
        );
        return Some(Availability::failed("MissingEndpoints", message));
    }
    None
}

/// Returns whether a slice belongs to this Service.
pub(super) fn belongs_to_service(slice: &Object, service: &str) -> bool {
    slice.selectable().is_ok_and(|s| s.label("kubernetes.io/service-name") == Some(service))
}

fn has_endpoint(slice: &Value, port_name: &str) -> bool {
    let list = |field: &str| slice[field].as_array().cloned().unwrap_or_default();
    list("endpoints").iter().any(|e| e["conditions"]["ready"] != false)
        && list("ports")
            .iter()
            .any(|p| p["name"].as_str().unwrap_or_default() == port_name && p["port"].is_number())
}
