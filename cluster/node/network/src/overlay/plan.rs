//! Decides through which link each other node is reached. Pure.

use std::collections::BTreeSet;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::keys::PublicKey;
use super::peers::{Peer, peers, pod_cidrs};
use super::sites::Location;
use super::wireguard::{Tunnel, Tunnels};
use crate::addresses::family::Family;
use crate::pod_network::Encryption;

/// This node.
pub struct LocalNode {
    pub name: String,
    pub families: Vec<Family>,
    pub encryption: Encryption,
    /// VXLAN may cross NAT, to external addresses.
    pub allows_unencrypted_external: bool,
    /// `None` without encryption.
    pub key: Option<PublicKey>,
}

/// Desired state of the overlay.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Pod CIDRs of this node.
    pub own: Vec<IpNet>,
    /// Peers whose VXLAN frames are accepted. Until both ends of a tunnel have changed their routes, they use both links.
    pub vxlan: BTreeSet<Peer>,
    pub tunnels: Tunnels,
    /// Pod CIDRs that are routed to the WireGuard link. It drops the packets for those without a tunnel.
    pub encrypted: BTreeSet<IpNet>,
    /// Pod CIDRs that VXLAN must not reach. Their routes lead to its link, which has no entry for them: the default route would leak them.
    pub withheld: BTreeSet<IpNet>,
    /// Number of other nodes that have no usable key, if this one has a key.
    pub without_key: usize,
}

pub fn plan(local: &LocalNode, nodes: &[&Node]) -> Plan {
    let (own, mut others): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().partition(|node| node.metadata.name.as_ref() == Some(&local.name));
    let own_cidrs = own.first().map(|node| pod_cidrs(node, &local.families));
    let mut plan = Plan { own: own_cidrs.unwrap_or_default(), ..Plan::default() };
    let location = |node: &Node| Location::from_node(node, local.families[0]);
    let here = own.first().and_then(|node| location(node));
    // Other nodes can decrypt only after they have this node's key.
    let is_published = own.first().and_then(|node| PublicKey::from_node(node)) == local.key;
    // Of nodes with the same key, as after cloning a disk, the oldest keeps it.
    others.sort_by_key(|node| &node.metadata.creation_timestamp);
    for node in others {
        let mut peers = peers(node, &local.families);
        peers.retain(|peer| !plan.own.contains(&peer.pod_cidr));
        let Some(there) = peers.first().and(location(node)) else { continue };
        // A cloud controller may not have set the addresses of this node yet.
        let here = here.unwrap_or(Location { is_behind_nat: false, ..there });
        let pod_cidrs: Vec<IpNet> = peers.iter().map(|peer| peer.pod_cidr).collect();
        let is_usable =
            |key: &PublicKey| local.key.is_some_and(|own| own != *key) && !plan.tunnels.contains_key(key);
        let key = PublicKey::from_node(node).filter(is_usable);
        plan.without_key += usize::from(local.key.is_some() && key.is_none());
        if local.encryption == Encryption::Required || (is_published && key.is_some()) {
            plan.encrypted.extend(&pod_cidrs);
        }
        if local.encryption != Encryption::Required {
            match here.vxlan_to(&there, local.allows_unencrypted_external) {
                Some(node_ip) => plan.vxlan.extend(peers.into_iter().map(|peer| Peer { node_ip, ..peer })),
                None => plan.withheld.extend(&pod_cidrs),
            }
        }
        plan.tunnels.extend(key.map(|key| (key, Tunnel { remote: here.wireguard_to(&there), pod_cidrs })));
    }
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::keys::KEY_ANNOTATION;
    use super::*;

    /// Returns the node `nNUMBER`; those with higher numbers are older. The key 0 stands for none.
    fn node(number: u8, key: u8) -> Node {
        let annotations = (key > 0).then(|| json!({KEY_ANNOTATION: PublicKey([key; 32]).to_string()}));
        let metadata = json!({"name": format!("n{number}"), "annotations": annotations,
            "creationTimestamp": format!("2026-01-0{}T00:00:00Z", 9 - number)});
        let status = json!({"addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}]});
        let spec = json!({"podCIDR": format!("10.244.{number}.0/24")});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).unwrap()
    }

    #[test]
    fn nodes_with_keys_are_reached_through_tunnels() {
        use Encryption::*;
        let number = |cidr: &IpNet| cidr.to_string().split('.').nth(2).unwrap().to_owned();
        // The published keys of n1 to n3; then the nodes with VXLAN, with a tunnel, and with encrypted routes.
        for (encryption, keys, expected, without_key) in [
            (Off, [0, 2, 0], ["23", "", ""], 0),
            (Off, [1, 2, 3], ["23", "", ""], 0),
            (Preferred, [1, 2, 0], ["23", "2", "2"], 1),
            (Preferred, [0, 2, 3], ["23", "23", ""], 0),
            (Preferred, [9, 2, 3], ["23", "23", ""], 0),
            (Preferred, [1, 2, 2], ["23", "3", "3"], 1),
            (Preferred, [1, 1, 3], ["23", "3", "3"], 1),
            (Required, [1, 2, 0], ["", "2", "23"], 1),
            (Required, [0, 2, 3], ["", "23", "23"], 0),
        ] {
            let key = (encryption != Off).then_some(PublicKey([1; 32]));
            let local = LocalNode {
                name: "n1".into(),
                families: vec![Family::V4],
                encryption,
                allows_unencrypted_external: false,
                key,
            };
            let nodes = [1, 2, 3].map(|own| node(own, keys[usize::from(own) - 1]));
            let plan = plan(&local, &nodes.each_ref());
            let found: [String; 3] = [
                plan.vxlan.iter().map(|peer| number(&peer.pod_cidr)).collect(),
                plan.tunnels.values().map(|tunnel| number(&tunnel.pod_cidrs[0])).collect(),
                plan.encrypted.iter().map(number).collect(),
            ];
            assert_eq!(
                (found, plan.without_key),
                (expected.map(String::from), without_key),
                "{encryption:?} {keys:?}"
            );
        }
    }
}
