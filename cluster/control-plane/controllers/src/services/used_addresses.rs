//! Addresses that cannot be given to a Service.

use crate::caches::Caches;
use api::accessors::Annotated;
use api::annotations::reserved_addresses::{ANNOTATION, ReservedAddresses};
use client::ObjectKey;
use std::{collections::BTreeMap, net::IpAddr};

/// Returns the addresses of nodes and servers, and the external ones of Services other than `except`, each with its use.
pub(crate) fn used_addresses(caches: &Caches, except: Option<&ObjectKey>) -> BTreeMap<IpAddr, &'static str> {
    let mut used = BTreeMap::new();
    let mut add = |address: &str, usage| used.extend(address.parse::<IpAddr>().map(|ip| (ip, usage)));
    for service in caches.services.list().iter().filter(|s| except != Some(&ObjectKey::from_object(&***s))) {
        let external = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
        let balancer =
            service.status.iter().filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let addresses = external.chain(balancer.flatten().filter_map(|ingress| ingress.ip.as_ref()));
        addresses.for_each(|address| add(address, "the external address of a Service"));
    }
    for node in caches.nodes.list() {
        let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        addresses.for_each(|entry| add(&entry.address, "the address of a node"));
    }
    if let Some(slice) = caches.slices.get("default", "kubernetes") {
        let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
        addresses.for_each(|address| add(address, "the address of a server"));
        // Passive and stopped servers are not endpoints.
        let text = slice.metadata.annotation(ANNOTATION);
        let reserved = text.and_then(|text| serde_json::from_str::<ReservedAddresses>(text).ok());
        for server in reserved.unwrap_or_default().servers {
            add(&server.ip().to_string(), "the address of a server");
        }
    }
    used
}
