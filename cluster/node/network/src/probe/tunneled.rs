//! The trials of a tunneled node. With NAT, one pair of nodes can fail while all others work, so it tries each of its peers.
//! A server tells it whether the agent of a peer responds.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use rules::nodes::{is_behind_nat, is_private, is_tunneled};
use rules::trials::{API, ONE_NODE, OTHER_NODES, Trial};

use super::{Peer, Prober, packets};
use crate::caches::SLICES_BY_SERVICE;
use crate::overlay::sites::Location;
use crate::overlay::{KEY_ANNOTATION, VXLAN_PORT, WIREGUARD_PORT};

/// Number of peers that are tried, the tunneled ones first.
const MAX_PEERS: usize = 32;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

impl Prober {
    pub(super) async fn try_as_tunneled(&self, from: &File, own: &Node) -> io::Result<Vec<Trial>> {
        let (pairs, api) = tokio::join!(self.try_pairs(from, own), self.try_api(from, own));
        Ok([pairs?].into_iter().chain(api?).collect())
    }

    async fn try_pairs(&self, from: &File, own: &Node) -> io::Result<Trial> {
        let mut peers = Vec::from_iter(self.peers());
        // The same peers in each round, so that the result does not change by chance.
        peers.sort_by_cached_key(|peer| {
            let mut hasher = DefaultHasher::new();
            (&self.node_name, &peer.name).hash(&mut hasher);
            (!is_tunneled(&peer.node), hasher.finish())
        });
        peers.truncate(MAX_PEERS);
        peers.sort_by(|a, b| a.name.cmp(&b.name));
        let suspects = unreached(from, peers.iter().collect()).await?;
        let silent = suspects.len();
        let responses = join_all(suspects.iter().map(|peer| self.responds(&peer.name))).await;
        let running = Vec::from_iter(
            suspects.into_iter().zip(responses).filter_map(|(peer, runs)| runs.then_some(peer)),
        );
        let reached = peers.len() - silent + running.len();
        // An agent may have started since the first attempt.
        let failed = unreached(from, running).await?;
        let reached = reached - failed.len();
        if failed.is_empty() {
            return Ok(match reached {
                0 => Trial::skipped(OTHER_NODES, "no other node with a probe endpoint responds"),
                _ => Trial::passed(
                    OTHER_NODES,
                    format!("the pod networks of {reached} of {} nodes respond", peers.len()),
                ),
            });
        }
        let names = Vec::from_iter(failed.iter().map(|peer| peer.name.as_str())).join(", ");
        let name = if reached == 0 && failed.len() > 1 {
            OTHER_NODES.to_owned()
        } else {
            format!("{ONE_NODE} {names}")
        };
        let mut remedies = Vec::from_iter(failed.iter().map(|peer| self.pair_remedy(own, &peer.node)));
        remedies.sort();
        remedies.dedup();
        let message = format!("the pods of {} do not reach the pods of {names}", self.node_name);
        Ok(Trial::failed(&name, message, remedies.join(". ")))
    }

    /// Tries the endpoints of the Service `kubernetes`. The agent itself may use other addresses, those of `--join`.
    async fn try_api(&self, from: &File, own: &Node) -> io::Result<Option<Trial>> {
        let mut servers = Vec::new();
        for slice in self.slices.by_index(SLICES_BY_SERVICE, "default/kubernetes") {
            let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
            let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
            servers.extend(
                addresses.filter_map(|ip| Some(SocketAddr::new(self.stack.family().parse(ip)?, port?))),
            );
        }
        // A policy may keep the DNS pod from the API.
        if self.uses_cni || servers.is_empty() || !is_behind_nat(own) {
            return Ok(None);
        }
        let connects = async || packets::connect(from, servers.clone()).await.map(|outcome| outcome.is_ok());
        let is_cut_off = !connects().await? && self.responds(&self.node_name).await && !connects().await?;
        let addresses = Vec::from_iter(servers.iter().map(ToString::to_string)).join(", ");
        Ok(is_cut_off.then(|| {
            Trial::failed(
                API,
                format!("pods do not reach the API servers at {addresses}"),
                "Give each server an --advertise-address that this node reaches",
            )
        }))
    }

    /// Returns whether a server reaches the agent of a node through its tunnel.
    async fn responds(&self, node: &str) -> bool {
        let Ok(request) = http::Request::get(format!("{}/{node}", tunnel::PATH)).body(Vec::new()) else {
            return false;
        };
        matches!(tokio::time::timeout(RESPONSE_TIMEOUT, self.client.request_text(request)).await, Ok(Ok(_)))
    }

    fn pair_remedy(&self, own: &Node, other: &Node) -> String {
        let locations = [own, other].map(|node| Location::from_node(node, self.stack.family()));
        let has_keys = [own, other].iter().all(|node| node.annotations().contains_key(KEY_ANNOTATION));
        let across_nat = match locations {
            [Some(here), Some(there)] if !self.uses_cni => {
                nat_remedy((&here, &there), has_keys, self.allows_unencrypted_external)
            }
            _ => None,
        };
        across_nat.unwrap_or_else(|| self.open_overlay_ports())
    }
}

async fn unreached<'p>(from: &File, peers: Vec<&'p Peer>) -> io::Result<Vec<&'p Peer>> {
    let connected = packets::connect_each(from, peers.iter().map(|peer| peer.endpoint).collect()).await?;
    Ok(peers.into_iter().zip(connected).filter_map(|(peer, connects)| (!connects).then_some(peer)).collect())
}

/// Returns the advice for a pair of nodes; `None` if neither is behind NAT.
fn nat_remedy(
    (here, there): (&Location, &Location),
    has_keys: bool,
    allows_unencrypted: bool,
) -> Option<String> {
    let port = if has_keys { WIREGUARD_PORT } else { VXLAN_PORT };
    let is_hidden = |node: &Location| is_private(node.outer_address());
    Some(match (here.is_behind_nat, there.is_behind_nat) {
        (false, false) => return None,
        (true, true) if is_hidden(here) && is_hidden(there) || here.shares_site(there) => format!(
            "Nodes behind two different NATs need a VPN, with its addresses as their --node-ip. Behind the same one, or in a VPN that runs, open UDP port {port}"
        ),
        _ if !has_keys && !allows_unencrypted => {
            "Pod traffic crosses NAT only encrypted: run `modprobe wireguard` on all nodes, and if that works, give their agents --wireguard preferred. \
             If there is no NAT between the nodes, open port 10250 of both to the servers".to_owned()
        }
        (true, true) => format!(
            "Nodes behind two different NATs need a VPN, with its addresses as their --node-ip, or a router that forwards UDP port {port}"
        ),
        _ if is_hidden(if here.is_behind_nat { there } else { here }) => {
            "Give the nodes that are not behind NAT their public addresses as --node-external-ip".to_owned()
        }
        _ if has_keys => format!("Open UDP port {port} of the nodes with a public address"),
        _ => format!(
            "Without WireGuard, both nodes need --allow-unencrypted-external-traffic and a public address that receives UDP port {port}"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_what_a_pair_lacks() {
        let at = |internal: &str, external: &str, is_behind_nat| Location {
            internal: internal.parse().unwrap(),
            external: external.parse().ok(),
            is_behind_nat,
        };
        let (home, shop) = (at("192.168.1.4", "", true), at("192.168.1.4", "192.0.2.4", true));
        let (public, cloud) = (at("192.0.2.1", "", false), at("10.0.0.1", "", false));
        for (here, there, has_keys, allows_unencrypted, expected) in [
            (home, public, false, false, "--wireguard"),
            (home, public, true, false, "Open UDP port 51871"),
            (home, public, false, true, "receives UDP port 8472"),
            (home, cloud, true, false, "--node-external-ip"),
            (home, home, true, false, "need a VPN"),
            (home, shop, true, false, "forwards UDP port 51871"),
        ] {
            let advice = nat_remedy((&here, &there), has_keys, allows_unencrypted).unwrap();
            assert!(advice.contains(expected), "{here:?} {there:?}: {advice}");
        }
        assert_eq!(nat_remedy((&public, &cloud), false, false), None);
    }
}
