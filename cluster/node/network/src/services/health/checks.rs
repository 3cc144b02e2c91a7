//! Computes the responses to health checks. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::json;

use crate::proxy::ProxyStatus;

/// Taint of nodes that the cluster autoscaler removes.
const DELETION_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

/// HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// Weight for load balancers: the number of local endpoints.
    pub weight: Option<usize>,
    pub content_type: &'static str,
    pub body: String,
}

impl Response {
    fn new(is_healthy: bool, weight: Option<usize>, body: &serde_json::Value) -> Response {
        let status = if is_healthy { 200 } else { 503 };
        Response { status, weight, content_type: "application/json", body: body.to_string() }
    }

    pub fn text(status: u16, body: &str) -> Response {
        Response { status, weight: None, content_type: "text/plain; charset=utf-8", body: body.to_owned() }
    }
}

/// Response of the service proxy. `is_eligible` is for `/healthz`, which fails on nodes that are about to be removed, too, so
/// that load balancers drain them.
pub fn proxy_response(proxy: &ProxyStatus, is_eligible: Option<bool>, now: Timestamp) -> Response {
    let is_healthy = proxy.is_healthy() && is_eligible != Some(false);
    let last_updated = if is_healthy { Some(now) } else { proxy.last_synced };
    let last_updated = last_updated.unwrap_or(Timestamp::UNIX_EPOCH).to_string();
    let mut body = json!({"lastUpdated": last_updated, "currentTime": now.to_string(),
        "healthy": proxy.is_healthy(),
        "status": {"IPv4": {"lastUpdated": last_updated, "healthy": proxy.is_healthy()}}});
    if let Some(is_eligible) = is_eligible {
        body["nodeEligible"] = is_eligible.into();
    }
    Response::new(is_healthy, None, &body)
}

/// Returns whether load balancers may use the node.
pub fn is_eligible(node: Option<&Node>) -> bool {
    let taints = |node: &Node| node.spec.as_ref().and_then(|s| s.taints.clone()).unwrap_or_default();
    node.is_some_and(|node| {
        node.metadata.deletion_timestamp.is_none() && taints(node).iter().all(|t| t.key != DELETION_TAINT)
    })
}

/// Health check of one Service on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceCheck {
    pub port: u16,
    /// Number of ready endpoints on this node.
    pub endpoints: usize,
}

impl ServiceCheck {
    /// Response to any path.
    pub fn respond(&self, namespace: &str, name: &str, proxy: &ProxyStatus) -> Response {
        let body = json!({"service": {"namespace": namespace, "name": name}, "localEndpoints": self.endpoints,
            "serviceProxyHealthy": proxy.is_healthy()});
        Response::new(self.endpoints > 0 && proxy.is_healthy(), Some(self.endpoints), &body)
    }
}

/// Returns the health check of a Service; `None` if it has no health check node port.
pub fn service_check(service: &Service, slices: &[&EndpointSlice], node_name: &str) -> Option<ServiceCheck> {
    let spec = service.spec.as_ref()?;
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    if spec.type_.as_deref() != Some("LoadBalancer") || !is_local {
        return None;
    }
    let port = spec.health_check_node_port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p != 0)?;
    // A pod is an endpoint in each family.
    let family = spec.ip_families.iter().flatten().next().map_or("IPv4", String::as_str);
    let endpoints =
        slices.iter().filter(|s| s.address_type == family).flat_map(|s| s.endpoints.iter().flatten());
    let ready = endpoints.filter(|e| {
        e.node_name.as_deref() == Some(node_name)
            && e.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true)
    });
    let addresses: BTreeSet<&String> = ready.filter_map(|e| e.addresses.first()).collect();
    Some(ServiceCheck { port, endpoints: addresses.len() })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::Value;

    use super::*;

    fn from_json<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("valid object")
    }

    #[test]
    fn services_are_checked_by_their_ready_endpoints_on_this_node() {
        let endpoint = |address: &str, node: &str, ready: bool| {
            json!({"addresses": [address], "nodeName": node,
                "conditions": {"ready": ready, "serving": true, "terminating": !ready}})
        };
        let slice = |endpoints: Value| -> EndpointSlice {
            from_json(json!({"addressType": "IPv4", "endpoints": endpoints}))
        };
        let a = endpoint("10.0.0.1", "n1", true);
        let b = endpoint("10.0.0.2", "n1", true);
        let ending = endpoint("10.0.0.3", "n1", false);
        let other = endpoint("10.0.0.4", "n2", true);
        for (type_, policy, port, endpoints, expected) in [
            ("LoadBalancer", "Local", 31000, json!([a, b, a, ending, other]), Some(2)),
            // kube-proxy reports endpoints that only terminate as unhealthy.
            ("LoadBalancer", "Local", 31000, json!([ending, other]), Some(0)),
            ("LoadBalancer", "Cluster", 31000, json!([a]), None),
            ("LoadBalancer", "Local", 0, json!([a]), None),
            ("NodePort", "Local", 31000, json!([a]), None),
        ] {
            let service: Service = from_json(json!({"spec": {"type": type_, "externalTrafficPolicy": policy,
                "healthCheckNodePort": port}}));
            let found = service_check(&service, &[&slice(endpoints.clone())], "n1");
            assert_eq!(found.map(|c| c.endpoints), expected, "{type_} {policy} {port} {endpoints}");
        }
    }

    #[test]
    fn a_service_is_healthy_with_endpoints_and_a_working_proxy() {
        let status =
            |lag| ProxyStatus { last_synced: None, lag: Duration::from_secs(lag), is_damaged: false };
        for (endpoints, lag, expected) in [(2, 0, 200), (2, 59, 200), (2, 60, 503), (0, 0, 503)] {
            let response = ServiceCheck { port: 1, endpoints }.respond("shop", "web", &status(lag));
            assert_eq!((response.status, response.weight), (expected, Some(endpoints)), "{endpoints} {lag}");
            let body: Value = serde_json::from_str(&response.body).expect("JSON");
            let expected = json!({"service": {"namespace": "shop", "name": "web"}, "localEndpoints": endpoints,
                "serviceProxyHealthy": lag < 60});
            assert_eq!(body, expected);
        }
    }

    #[test]
    fn the_proxy_is_unhealthy_when_it_lags_and_on_nodes_to_be_removed() {
        let node = json!({"metadata": {"name": "n1"}});
        let tainted = json!({"spec": {"taints": [{"key": DELETION_TAINT, "effect": "NoSchedule"}]}});
        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let cordoned = json!({"spec": {"taints": [{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]}});
        for (path, node, lag, expected) in [
            ("/healthz", Some(&node), 0, 200),
            ("/healthz", Some(&cordoned), 0, 200),
            ("/healthz", Some(&node), 60, 503),
            ("/healthz", Some(&tainted), 0, 503),
            ("/healthz", Some(&deleted), 0, 503),
            ("/healthz", None, 0, 503),
            ("/livez", Some(&deleted), 0, 200),
            ("/livez", Some(&node), 60, 503),
        ] {
            let status = ProxyStatus { last_synced: None, lag: Duration::from_secs(lag), is_damaged: false };
            let node: Option<Node> = node.map(|node| from_json(node.clone()));
            let response = proxy_response(
                &status,
                (path == "/healthz").then(|| is_eligible(node.as_ref())),
                Timestamp::UNIX_EPOCH,
            );
            assert_eq!(response.status, expected, "{path} {node:?} {lag}");
        }
    }
}
