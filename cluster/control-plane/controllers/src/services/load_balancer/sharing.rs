//! Decides which Services may have the same address.

use api::accessors::Annotated;
use k8s_openapi::api::core::v1::Service;
use std::{collections::HashSet, net::IpAddr, sync::Arc};

/// Annotations with a key that Services share an address by. The others are those of MetalLB.
const ANNOTATIONS: [&str; 3] =
    [api::annotations::SHARED_ADDRESS, "metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];

/// Returns the addresses of other Services that `service` may have, too.
pub(super) fn shared_addresses(service: &Service, all: impl FnOnce() -> Vec<Arc<Service>>) -> Vec<IpAddr> {
    if key(service).is_none() {
        return Vec::new();
    }
    let (partners, others): (Vec<_>, Vec<_>) = all().into_iter().partition(|other| can_share(service, other));
    let is_own = |other: &&Arc<Service>| other.metadata.uid == service.metadata.uid;
    let taken: Vec<IpAddr> =
        others.iter().filter(|other| !is_own(other)).flat_map(|other| addresses(other)).collect();
    let assigned =
        partners.iter().filter(|partner| super::plan::condition(partner).is_some_and(|c| c.status == "True"));
    assigned
        .flat_map(|partner| balancer_ips(partner))
        .filter_map(|ip| ip.parse().ok())
        .filter(|ip| !taken.contains(ip))
        .collect()
}

/// Both have the same namespace and key, different ports, and endpoints on the same nodes if these matter.
pub(super) fn can_share(service: &Service, other: &Service) -> bool {
    let (Some(own), Some(theirs)) = (&service.spec, &other.spec) else { return false };
    let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let has_same_nodes =
        match (is_local(&own.external_traffic_policy), is_local(&theirs.external_traffic_policy)) {
            (true, true) => own.selector.is_some() && own.selector == theirs.selector,
            (own, theirs) => own == theirs,
        };
    let has_same_port = || {
        let taken: HashSet<_> =
            theirs.ports.iter().flatten().map(|port| (port.port, &port.protocol)).collect();
        own.ports.iter().flatten().any(|port| taken.contains(&(port.port, &port.protocol)))
    };
    key(service).is_some_and(|own| key(other) == Some(own))
        && service.metadata.namespace == other.metadata.namespace
        && has_same_nodes
        && !has_same_port()
}

fn key(service: &Service) -> Option<&str> {
    ANNOTATIONS.iter().find_map(|name| service.metadata.annotation(name))
}

fn balancer_ips(service: &Service) -> impl Iterator<Item = &String> {
    let ingress = service.status.iter().filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    ingress.flatten().filter_map(|entry| entry.ip.as_ref())
}

fn addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    let external = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
    balancer_ips(service).chain(external).filter_map(|ip| ip.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, object};
    use serde_json::json;

    /// `text`: namespace, key, port, protocol and traffic policy.
    fn service(text: &str) -> Arc<Service> {
        let [namespace, key, port, protocol, policy] = text.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        let assigned = json!({ "type": api::well_known::ADDRESS_ASSIGNED_CONDITION, "status": "True", "reason": "", "message": "", "lastTransitionTime": START });
        Arc::new(object(json!({
            "metadata": { "uid": text, "namespace": namespace, "annotations": { ANNOTATIONS[0]: key } },
            "spec": { "externalTrafficPolicy": policy, "selector": { "app": "a" },
                "ports": [{ "port": port.parse::<u16>().unwrap(), "protocol": protocol }] },
            "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }] }, "conditions": [assigned] } })))
    }

    #[test]
    fn an_address_is_shared_if_all_of_its_services_agree() {
        for (own, others, is_shared) in [
            ("n k 53 TCP Cluster", &["n k 53 UDP Cluster"][..], true),
            ("n k 53 TCP Local", &["n k 53 UDP Local"], true),
            ("n k 53 TCP Cluster", &["n k 53 UDP Local"], false),
            ("n k 53 TCP Cluster", &["m k 53 UDP Cluster"], false),
            ("n k 53 TCP Cluster", &["n j 53 UDP Cluster"], false),
            ("n k 53 TCP Cluster", &["n k 53 UDP Cluster", "n k 53 TCP Other"], false),
        ] {
            let all = others.iter().chain([&own]).map(|text| service(text)).collect();
            assert_eq!(!shared_addresses(&service(own), || all).is_empty(), is_shared, "{own} {others:?}");
        }
    }
}
