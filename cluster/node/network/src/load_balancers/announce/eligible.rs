//! Decides which addresses this node may announce. Pure.

use std::net::IpAddr;

use api::well_known::UNREACHABLE_TAINT;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

const EXCLUDING_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Returns the addresses that the cluster's own controller has assigned to a Service, if `node` may announce them. With
/// `externalTrafficPolicy: Local` it needs a ready endpoint, unless no node has one.
pub fn eligible_addresses(service: &Service, slices: &[&EndpointSlice], node: &Node) -> Vec<IpAddr> {
    let ingress = service.status.iter().filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let is_excluded =
        node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDING_LABEL));
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready: Vec<_> =
        endpoints.filter(|e| e.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true)).collect();
    let can_serve = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref())
        != Some("Local")
        || ready.is_empty()
        || ready.iter().any(|endpoint| endpoint.node_name == node.metadata.name);
    ingress
        .flatten()
        .filter_map(|entry| entry.ip.as_ref()?.parse().ok())
        .filter(|_| can_serve && !is_excluded)
        .collect()
}

/// Returns whether the servers have lost contact with a node.
pub fn is_unreachable(node: &Node) -> bool {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == UNREACHABLE_TAINT)
}
