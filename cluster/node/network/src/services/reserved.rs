//! Addresses and ports that no Service may use: those of servers, agents, the overlay, pods and load balancers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use api::annotations::reserved_addresses::{ANNOTATION, ReservedAddresses};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;

use crate::Protocol;
use crate::addresses::ports::HEALTHZ_PORT;
use crate::overlay::{VXLAN_PORT, WIREGUARD_PORT};
use crate::pod_network::node_network::NodeNetwork;
use crate::proxy::{Frontend, Reserved};

impl Reserved {
    /// `api_servers` is the EndpointSlice `default/kubernetes`.
    pub fn new(api_servers: Option<&EndpointSlice>, nodes: &[Arc<Node>], pod_cidrs: &[IpNet]) -> Reserved {
        let published = api_servers.map(published).unwrap_or_default();
        let tcp = |address, port| Frontend { address, protocol: Protocol::Tcp, port };
        let mut frontends = api_servers.map(endpoint_frontends).unwrap_or_default();
        frontends.extend(published.servers.iter().map(|server| tcp(server.ip(), server.port())));
        let mut node_addresses = BTreeSet::new();
        for node in nodes {
            let ports = tcp_ports(node);
            let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
            for address in addresses.filter_map(|entry| entry.address.parse().ok()) {
                node_addresses.insert(address);
                frontends.extend(ports.into_iter().flatten().map(|port| tcp(address, port)));
                frontends.extend([VXLAN_PORT, WIREGUARD_PORT].map(|port| Frontend {
                    address,
                    protocol: Protocol::Udp,
                    port,
                }));
            }
        }
        Reserved {
            frontends,
            networks: pod_cidrs.iter().copied().chain(published.pool).collect(),
            node_addresses,
        }
    }
}

/// Returns the ports of a node's agent or kubelet, of the network agent beside a kubelet, and of the health checks.
fn tcp_ports(node: &Node) -> [Option<u16>; 3] {
    let agent = rules::nodes::agent_address(node).map(|address| address.port());
    let network_agent = node.annotations().get(api::NETWORK_AGENT_PORT).and_then(|port| port.parse().ok());
    let healthz = NodeNetwork::from_node(node).and_then(|network| network.healthz_port);
    [agent, network_agent, healthz.or(Some(HEALTHZ_PORT))]
}

fn published(slice: &EndpointSlice) -> ReservedAddresses {
    let Some(text) = slice.annotations().get(ANNOTATION) else { return ReservedAddresses::default() };
    serde_json::from_str(text).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the annotation {ANNOTATION}: external IPs can take over the ports of servers");
        ReservedAddresses::default()
    })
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
    fn ports_that_a_node_publishes_are_reserved() {
        let network = r#"{"clusterCidrs": [], "serviceCidrs": [], "dns": "10.96.0.10", "healthzPort": 9000}"#;
        let annotations = json!({"trireme.io/network": network, "trireme.io/network-agent-port": "10251"});
        let node: Node = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
        assert_eq!(tcp_ports(&node), [None, Some(10251), Some(9000)]);
    }

    #[test]
    fn servers_agents_and_the_overlay_are_reserved() {
        let published =
            r#"{"servers": ["10.0.0.1:2380", "10.0.0.100:6443"], "pool": ["10.0.0.200/30"], "later": 1}"#;
        let slice: EndpointSlice =
            serde_json::from_value(json!({"metadata": {"annotations": {ANNOTATION: published}}, "addressType": "IPv4", "ports": [{"port": 6443}],
            "endpoints": [{"addresses": ["10.0.0.1"]}]}))
            .unwrap();
        let node: Node = serde_json::from_value(json!({"metadata": {"name": "n"}, "status": {
            "addresses": [{"type": "InternalIP", "address": "10.0.0.2"}]}}))
        .unwrap();
        let networks = ["10.244.0.0/16", "10.0.0.200/30"].map(|range| range.parse().unwrap());
        let found = Reserved::new(Some(&slice), &[Arc::new(node)], &networks[..1]);
        assert_eq!(found.networks, networks);
        let shown: Vec<_> =
            found.frontends.iter().map(|f| (f.address.to_string(), f.protocol, f.port)).collect();
        assert_eq!(
            shown,
            [
                ("10.0.0.1".to_owned(), Protocol::Tcp, 2380),
                ("10.0.0.1".to_owned(), Protocol::Tcp, 6443),
                ("10.0.0.2".to_owned(), Protocol::Tcp, 10250),
                ("10.0.0.2".to_owned(), Protocol::Tcp, 10256),
                ("10.0.0.2".to_owned(), Protocol::Udp, 8472),
                ("10.0.0.2".to_owned(), Protocol::Udp, 51871),
                ("10.0.0.100".to_owned(), Protocol::Tcp, 6443),
            ]
        );
    }
}
