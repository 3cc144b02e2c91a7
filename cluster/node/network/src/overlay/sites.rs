//! Chooses the address at which one node reaches another. Pure.
//!
//! Nodes that the servers see without NAT are one site, and so are nodes behind NAT that have the same external address, or none.
//! Within a site, nodes use their internal addresses. Between sites, each end tries the best address of the other, and WireGuard
//! keeps the one from which packets arrive. So one reachable end is enough, and the other may change its address.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use rules::nodes::{is_behind_nat, is_private};

use super::peers::address;
use crate::addresses::family::Family;

/// Addresses of a node, and its NAT status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    pub internal: IpAddr,
    pub external: Option<IpAddr>,
    pub is_behind_nat: bool,
}

/// The other end of a WireGuard tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remote {
    pub address: IpAddr,
    /// This node is behind NAT, which must stay open for the other.
    pub needs_keepalive: bool,
    /// The other node connects first, from an address that only the kernel knows.
    pub is_learned: bool,
}

impl Location {
    pub fn from_node(node: &Node, family: Family) -> Option<Location> {
        let (internal, external) =
            (address(node, "InternalIP", family)?, address(node, "ExternalIP", family));
        Some(Location { internal, external, is_behind_nat: is_behind_nat(node) })
    }

    pub fn shares_site(&self, other: &Location) -> bool {
        self.is_behind_nat == other.is_behind_nat && (!self.is_behind_nat || self.external == other.external)
    }

    /// Returns whether `other` sees this node through NAT. That includes a machine in a cloud, seen from a public address.
    fn is_translated_for(&self, other: &Location) -> bool {
        let is_in_cloud = self.external.is_some() && is_private(self.internal) && !is_private(other.internal);
        self.is_behind_nat || is_in_cloud
    }

    /// Returns the address at which other sites reach this node.
    pub fn outer_address(&self) -> IpAddr {
        self.external.unwrap_or(self.internal)
    }

    pub fn wireguard_to(&self, other: &Location) -> Remote {
        let is_near = self.shares_site(other);
        let is_own_guess_better = self.is_behind_nat && (is_near || other.external.is_some());
        Remote {
            address: if is_near { other.internal } else { other.outer_address() },
            needs_keepalive: self.is_translated_for(other),
            is_learned: other.is_translated_for(self) && !is_own_guess_better,
        }
    }

    /// Returns `None` if frames would cross NAT without the user's consent.
    pub fn vxlan_to(&self, other: &Location, allows_external: bool) -> Option<IpAddr> {
        if self.shares_site(other) {
            Some(other.internal)
        } else {
            allows_external.then(|| other.outer_address())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `[nat ]INTERNAL[ EXTERNAL]`.
    fn location(text: &str) -> Location {
        let mut addresses = text.trim_start_matches("nat ").split(' ').map(|part| part.parse().unwrap());
        Location {
            internal: addresses.next().unwrap(),
            external: addresses.next(),
            is_behind_nat: text.starts_with("nat"),
        }
    }

    #[test]
    fn external_addresses_are_used_only_between_sites_and_unencrypted_only_with_consent() {
        let (public, cloud, cloud_2) = ("192.0.2.1", "10.0.0.2 192.0.2.2", "10.0.0.3 192.0.2.3");
        let (home, home_2) = ("nat 192.168.1.4", "nat 192.168.1.5");
        let (shop, shop_2) = ("nat 192.168.1.6 192.0.2.6", "nat 192.168.1.7 192.0.2.6");
        // WireGuard's address, with `k` for a keepalive and `l` if it is learned; VXLAN's without and with consent.
        for (own, other, expected) in [
            (cloud, cloud_2, "10.0.0.3 10.0.0.3 10.0.0.3"),
            (cloud, public, "192.0.2.1k 192.0.2.1 192.0.2.1"),
            (public, cloud, "10.0.0.2l 10.0.0.2 10.0.0.2"),
            (home, public, "192.0.2.1k none 192.0.2.1"),
            (public, home, "192.168.1.4l none 192.168.1.4"),
            (home, cloud, "192.0.2.2k none 192.0.2.2"),
            (cloud, shop, "192.0.2.6l none 192.0.2.6"),
            (home, home_2, "192.168.1.5k 192.168.1.5 192.168.1.5"),
            (shop, shop_2, "192.168.1.7k 192.168.1.7 192.168.1.7"),
            (home, shop, "192.0.2.6k none 192.0.2.6"),
            (shop, home, "192.168.1.4kl none 192.168.1.4"),
        ] {
            let (from, to) = (location(own), location(other));
            let Remote { address, needs_keepalive, is_learned } = from.wireguard_to(&to);
            let flags = ["k".repeat(needs_keepalive.into()), "l".repeat(is_learned.into())].concat();
            let vxlan = [false, true]
                .map(|consent| from.vxlan_to(&to, consent).map_or("none".into(), |at| at.to_string()));
            assert_eq!(format!("{address}{flags} {}", vxlan.join(" ")), expected, "{own} to {other}");
        }
    }
}
