//! Computes overlay peers from Nodes. Pure.

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use crate::addresses::family::{Address, Family};
use crate::kernel::mac_for;

/// A pod CIDR of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// Its first address is the node's own overlay address.
    pub pod_cidr: IpNet,
    pub node_ip: IpAddr,
    /// MAC address of the node's end of the overlay.
    pub mac: [u8; 6],
}

impl Peer {
    /// Returns the node's overlay address.
    pub fn overlay_ip(&self) -> IpAddr {
        self.pod_cidr.network()
    }
}

/// Returns a peer for each pod CIDR of the node; none while it lacks a pod CIDR or address of the first family.
pub fn peers(node: &Node, families: &[Family]) -> Vec<Peer> {
    let cidrs = pod_cidrs(node, families);
    let Some((first, node_ip)) = cidrs.first().zip(node_ip(node, families[0])) else { return Vec::new() };
    cidrs.iter().map(|&pod_cidr| Peer { pod_cidr, node_ip, mac: mac_for(first.network()) }).collect()
}

/// Returns the node's first `InternalIP` of a family.
pub fn node_ip(node: &Node, family: Family) -> Option<IpAddr> {
    address(node, "InternalIP", family)
}

pub(super) fn address(node: &Node, kind: &str, family: Family) -> Option<IpAddr> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses.iter().filter(|a| a.type_ == kind).find_map(|a| family.parse(&a.address))
}

/// Returns the node's pod CIDRs in the order of `families`; none while it has none of the first.
pub fn pod_cidrs(node: &Node, families: &[Family]) -> Vec<IpNet> {
    families.iter().map_while(|family| pod_cidr(node, *family)).collect()
}

pub fn pod_cidr(node: &Node, family: Family) -> Option<IpNet> {
    let spec = node.spec.as_ref()?;
    let all = spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten());
    all.filter_map(|cidr| cidr.parse::<IpNet>().ok())
        .find(|cidr| cidr.family() == family)
        .map(|cidr| cidr.trunc())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(value: serde_json::Value) -> Node {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_node_with_addresses_and_a_pod_cidr_is_a_peer() {
        let addresses = serde_json::json!({"addresses": [
            {"type": "Hostname", "address": "n7"},
            {"type": "InternalIP", "address": "fd00::7"},
            {"type": "InternalIP", "address": "192.0.2.7"},
        ]});
        let full = node(serde_json::json!({
            "metadata": {"name": "n7"}, "spec": {"podCIDR": "10.244.7.0/24"}, "status": addresses.clone(),
        }));
        let v4 = Family::V4;
        let v6 = Family::V6;
        let pod_cidr = "10.244.7.0/24".parse().unwrap();
        let node_ip = "192.0.2.7".parse().unwrap();
        let expected = Peer { pod_cidr, node_ip, mac: [0x0a, 0x58, 10, 244, 7, 0] };
        assert_eq!((peers(&full, &[v4]), peers(&full, &[v4, v6])), (vec![expected], vec![expected]));
        assert_eq!(peers(&full, &[v6, v4]), []);
        assert_eq!(peers(&node(serde_json::json!({"spec": {"podCIDR": "10.244.7.0/24"}})), &[v4]), []);
        let dual = node(
            serde_json::json!({"spec": {"podCIDRs": ["fd01:0:0:7::/64", "10.244.7.0/24"]}, "status": addresses}),
        );
        assert_eq!(peers(&dual, &[v4]), [expected]);
        let node_ip = "fd00::7".parse().unwrap();
        let mac = mac_for("fd01:0:0:7::".parse().unwrap());
        assert_eq!(peers(&dual, &[v6, v4])[1], Peer { pod_cidr, node_ip, mac });
        assert_ne!(mac, mac_for("fd01:0:0:8::".parse().unwrap()));
    }
}
