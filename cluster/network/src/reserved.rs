//! Addresses and ports that no Service may use: those of API servers, agents and the overlay.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::Protocol;
use crate::overlay::{VXLAN_PORT, WIREGUARD_PORT};
use crate::proxy::Frontend;

/// Returns the reserved frontends. `api_servers` is the EndpointSlice `default/kubernetes`.
pub fn reserved_frontends(api_servers: Option<&EndpointSlice>, nodes: &[Arc<Node>]) -> BTreeSet<Frontend> {
    let mut found: BTreeSet<Frontend> = api_servers.map(endpoint_frontends).unwrap_or_default();
    for agent in nodes.iter().filter_map(|node| client::nodes::agent_address(node)) {
        let address = agent.ip();
        found.insert(Frontend { address, protocol: Protocol::Tcp, port: agent.port() });
        found.extend([VXLAN_PORT, WIREGUARD_PORT].map(|port| Frontend {
            address,
            protocol: Protocol::Udp,
            port,
        }));
    }
    found
}

fn endpoint_frontends(slice: &EndpointSlice) -> BTreeSet<Frontend> {
    let ips = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
    let ips: Vec<IpAddr> = ips.filter_map(|ip| ip.parse().ok()).collect();
    let ports = slice.ports.iter().flatten().filter_map(|port| u16::try_from(port.port?).ok());
    let frontend = |port, address: &IpAddr| Frontend { address: *address, protocol: Protocol::Tcp, port };
    ports.flat_map(|port| ips.iter().map(move |ip| frontend(port, ip))).collect()
}

/// Returns whether the rules of a Service depend on the reserved frontends, which only external addresses and UDP
/// endpoints do.
pub fn depends_on_reserved(service: &Service) -> bool {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    if ports.into_iter().any(|port| port.protocol.as_deref() == Some("UDP")) {
        return true;
    }
    let external = service.spec.as_ref().and_then(|spec| spec.external_ips.as_ref());
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    external.is_some_and(|all| !all.is_empty()) || ingress.is_some_and(|all| !all.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn api_servers_agents_and_the_overlay_are_reserved() {
        let slice: EndpointSlice =
            serde_json::from_value(json!({"addressType": "IPv4", "ports": [{"port": 6443}],
            "endpoints": [{"addresses": ["10.0.0.1"]}]}))
            .unwrap();
        let node: Node = serde_json::from_value(json!({"metadata": {"name": "n"}, "status": {
            "addresses": [{"type": "InternalIP", "address": "10.0.0.2"}]}}))
        .unwrap();
        let found = reserved_frontends(Some(&slice), &[Arc::new(node)]);
        let shown: Vec<_> = found.iter().map(|f| (f.address.to_string(), f.protocol, f.port)).collect();
        assert_eq!(
            shown,
            [
                ("10.0.0.1".to_owned(), Protocol::Tcp, 6443),
                ("10.0.0.2".to_owned(), Protocol::Tcp, 10250),
                ("10.0.0.2".to_owned(), Protocol::Udp, 8472),
                ("10.0.0.2".to_owned(), Protocol::Udp, 51871),
            ]
        );
    }
}
