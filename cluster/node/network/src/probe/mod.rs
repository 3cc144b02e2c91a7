//! Tries the pod network from a network namespace that is connected like that of a pod.
//!
//! The namespace has the last address of the node's pod CIDR, which no lease gets, and ends with the agent. It has no lease, so
//! no NetworkPolicy selects it. Its Service has the first address of the Service range, and leads back to the namespace itself.
//!
//! Invariant: a trial needs no API server, and another node counts as unreachable only while its agent responds.
//!
//! - `endpoint.rs` the namespace and its listener; `packets.rs` connections and queries

mod endpoint;
mod packets;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use client::Cache;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use rand::seq::SliceRandom;
use rules::trials::{DNS, ONE_NODE, OTHER_NODES, SERVICES, Trial};

use crate::addresses::family::{Family, Stack};
use crate::addresses::ports::{DNS_PORT, PROBE_PORT};
use crate::overlay::{self, VXLAN_PORT, WIREGUARD_PORT};
use crate::pod_network::node_network::NodeNetwork;
use crate::pod_network::{Encryption, NetworkConfig};
pub use endpoint::{Endpoint, lease};

/// Number of other nodes that one trial contacts. It passes if it reaches any, so a broken node does not discredit the others.
const PEERS: usize = 3;

/// Destinations of the trials of one node.
pub struct Prober {
    node_name: String,
    nodes: Cache<Node>,
    stack: Stack,
    /// `None` without the built-in cluster DNS.
    dns: Option<SocketAddr>,
    /// `None` without the built-in service proxy.
    pub service: Option<SocketAddr>,
    overlay_ports: String,
}

/// Another node that has an endpoint while its agent runs.
struct Peer {
    name: String,
    endpoint: SocketAddr,
    agent: SocketAddr,
}

impl Peer {
    fn from_node(node: &Node, family: Family) -> Option<Peer> {
        let port = NodeNetwork::from_node(node)?.probe_port.filter(|_| rules::nodes::has_agent(node))?;
        Some(Peer {
            name: node.name_any(),
            endpoint: SocketAddr::new(lease(overlay::pod_cidr(node, family)?).address, port),
            agent: rules::nodes::agent_address(node)?,
        })
    }
}

impl Prober {
    pub fn new(cfg: &NetworkConfig, nodes: Cache<Node>) -> Prober {
        let stack = cfg.stacks[0];
        Prober {
            node_name: cfg.node_name.clone(),
            nodes,
            stack,
            dns: cfg.external_dns.is_none().then_some(SocketAddr::new(cfg.dns_ip, DNS_PORT)),
            service: cfg
                .has_service_proxy
                .then_some(SocketAddr::new(stack.service_cidr.network(), PROBE_PORT)),
            overlay_ports: match cfg.encryption {
                Encryption::Off => VXLAN_PORT.to_string(),
                Encryption::Preferred | Encryption::Required => format!("{VXLAN_PORT},{WIREGUARD_PORT}"),
            },
        }
    }

    /// Runs all trials. Fails if no thread can enter the namespace.
    pub async fn run(&self, from: &Endpoint) -> io::Result<Vec<Trial>> {
        let (dns, service, peers) =
            tokio::join!(self.try_dns(from), self.try_service(from), self.try_peers(from));
        Ok(vec![dns?, service?, peers?])
    }

    async fn try_dns(&self, from: &Endpoint) -> io::Result<Trial> {
        let Some(server) = self.dns else {
            return Ok(Trial::skipped(DNS, "another program is the cluster DNS"));
        };
        Ok(match from.query(server).await? {
            Ok(()) => Trial::passed(DNS, format!("{server} responds")),
            Err(error) => Trial::failed(
                DNS,
                format!("pods do not reach the cluster DNS at {server}: {error}"),
                self.remedy(
                    "Accept incoming packets from pods",
                    &format!("INPUT -s {} -d {}", self.stack.cluster_cidr, server.ip()),
                ),
            ),
        })
    }

    async fn try_service(&self, from: &Endpoint) -> io::Result<Trial> {
        let Some(service) = self.service else {
            return Ok(Trial::skipped(SERVICES, "another program implements Services"));
        };
        Ok(match from.connect(vec![service]).await? {
            Ok(_) => Trial::passed(SERVICES, format!("{service} is translated and forwarded")),
            Err(error) => Trial::failed(
                SERVICES,
                format!("pods do not reach Services: {error}"),
                self.remedy(
                    "Forward the packets of pods",
                    &format!("FORWARD -s {}", self.stack.cluster_cidr),
                ),
            ),
        })
    }

    async fn try_peers(&self, from: &Endpoint) -> io::Result<Trial> {
        let mut peers = self.choose_peers();
        let mut result = from.connect(endpoints(&peers)).await?;
        if result.is_err() {
            let responses = join_all(peers.iter().map(|peer| packets::is_served(peer.agent))).await;
            peers =
                peers.into_iter().zip(responses).filter_map(|(peer, runs)| runs.then_some(peer)).collect();
            // An agent may have started since the first attempt.
            result = from.connect(endpoints(&peers)).await?;
        }
        let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
        let ports = &self.overlay_ports;
        Ok(match result {
            Ok(index) => Trial::passed(OTHER_NODES, format!("the pod network of {} responds", names[index])),
            Err(_) if peers.is_empty() => {
                Trial::skipped(OTHER_NODES, "no other node with a probe endpoint responds")
            }
            Err(error) => Trial::failed(
                if peers.len() == 1 { ONE_NODE } else { OTHER_NODES },
                format!("pods do not reach the pods of other nodes ({}): {error}", names.join(", ")),
                self.remedy(
                    &format!(
                        "On and between the nodes, forward the packets of pods and open UDP port {ports}"
                    ),
                    &format!("INPUT -p udp -m multiport --dports {ports}"),
                ),
            ),
        })
    }

    fn choose_peers(&self) -> Vec<Peer> {
        let mut nodes: Vec<Arc<Node>> = self.nodes.list();
        nodes.shuffle(&mut rand::rng());
        let all = nodes.iter().filter_map(|node| Peer::from_node(node, self.stack.family()));
        all.filter(|peer| peer.name != self.node_name).take(PEERS).collect()
    }

    fn remedy(&self, advice: &str, rule: &str) -> String {
        let program = if self.stack.family() == Family::V4 { "iptables" } else { "ip6tables" };
        format!(
            "{advice}: `{program} -I {rule} -j ACCEPT`, or see `trireme check` and `nft list ruleset` for other firewalls"
        )
    }
}

fn endpoints(peers: &[Peer]) -> Vec<SocketAddr> {
    peers.iter().map(|peer| peer.endpoint).collect()
}
