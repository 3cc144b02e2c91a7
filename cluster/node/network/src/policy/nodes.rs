//! Nodes as peers of policies. Pure.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;

use crate::addresses::family::Family;
use crate::overlay::pod_cidr;
use crate::pod_network::identity::Labels;

/// Properties of a node that policies refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeIdentity {
    pub labels: Labels,
    /// Addresses in its status.
    pub addresses: Vec<IpAddr>,
    /// Its addresses towards pods, which policies do not name: that in the overlay, and that of the cluster DNS.
    pub aliases: Vec<IpAddr>,
}

impl NodeIdentity {
    pub fn from_node(node: &Node) -> Self {
        let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        Self {
            labels: node.metadata.labels.clone().unwrap_or_default(),
            addresses: addresses.filter_map(|entry| entry.address.parse().ok()).collect(),
            aliases: [Family::V4, Family::V6]
                .into_iter()
                .filter_map(|family| pod_cidr(node, family))
                .map(|cidr| cidr.network())
                .collect(),
        }
    }
}
