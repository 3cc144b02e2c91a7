//! Tries the pod network from a network namespace that is connected like that of a pod.
//!
//! The namespace has the last address of the node's pod CIDR, which no lease gets, and ends with the agent. It has no lease, so
//! no NetworkPolicy selects it. Its Service has the first address of the Service range, and leads back to the namespace itself.
//!
//! With CNI plugins, the trials run in the node's DNS pod instead, and lead to the Service `kube-dns` and to other DNS pods.
//!
//! Invariant: another node counts as unreachable only while its agent responds. Only tunneled nodes need an API server for a trial.
//!
//! - `endpoint.rs` the namespace and its listener; `packets.rs` connections and queries
//! - `tunneled.rs` the trials of a node that the servers reach only through its tunnel

mod endpoint;
mod packets;
mod tunneled;

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use client::Cache;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use rand::seq::SliceRandom;
use rules::nodes::is_tunneled;
use rules::trials::{DNS, ONE_NODE, OTHER_NODES, Outcome, SERVICES, Trial};

use crate::addresses::family::{Family, Stack};
use crate::addresses::ports::{DNS_PORT, PROBE_PORT};
use crate::caches::{Caches, SLICES_BY_SERVICE};
use crate::overlay::{self, VXLAN_PORT, WIREGUARD_PORT};
use crate::pod_network::node_network::NodeNetwork;
use crate::pod_network::{Encryption, NetworkConfig};
pub use endpoint::{Endpoint, lease};

/// Number of other nodes that one trial contacts. It passes if it reaches any, so a broken node does not discredit the others.
const PEERS: usize = 3;
/// Remedy for all failures with CNI plugins.
const PLUGIN_REMEDY: &str = "Check the pods of the network add-on, and open its ports between the nodes. Policies must let the pods \
    `k8s-app: kube-dns` reach each other on port 53. A bridge needs `hairpinMode` and the module br_netfilter";

/// Destinations of the trials of one node.
pub struct Prober {
    node_name: String,
    nodes: Cache<Node>,
    slices: Cache<EndpointSlice>,
    client: kube::Client,
    uses_cni: bool,
    stack: Stack,
    /// `None` without the built-in cluster DNS.
    dns: Option<SocketAddr>,
    /// `None` if another program implements the Services of the built-in pod network.
    pub service: Option<SocketAddr>,
    overlay_ports: String,
    /// VXLAN may cross NAT.
    allows_unencrypted_external: bool,
}

/// Another node that has an endpoint while its agent runs.
struct Peer {
    name: String,
    endpoint: SocketAddr,
    agent: SocketAddr,
    node: Arc<Node>,
}

impl Peer {
    fn new(node: &Arc<Node>, endpoint: SocketAddr) -> Option<Peer> {
        let agent = rules::nodes::agent_address(node)?;
        rules::nodes::has_agent(node).then(|| Peer {
            name: node.name_any(),
            endpoint,
            agent,
            node: node.clone(),
        })
    }

    fn from_node(node: &Arc<Node>, family: Family) -> Option<Peer> {
        let port = NodeNetwork::from_node(node)?.probe_port?;
        Peer::new(node, SocketAddr::new(lease(overlay::pod_cidr(node, family)?).address, port))
    }
}

impl Prober {
    pub fn new(cfg: &NetworkConfig, caches: &Caches) -> Prober {
        let stack = cfg.stacks[0];
        let dns = SocketAddr::new(cfg.dns_ip, DNS_PORT);
        let probe_service = SocketAddr::new(stack.service_cidr.network(), PROBE_PORT);
        Prober {
            node_name: cfg.node_name.clone(),
            nodes: caches.nodes.clone(),
            slices: caches.slices.clone(),
            client: caches.client.clone(),
            uses_cni: cfg.uses_cni,
            allows_unencrypted_external: cfg.allows_unencrypted_external,
            stack,
            dns: cfg.external_dns.is_none().then_some(dns),
            service: if cfg.uses_cni { Some(dns) } else { cfg.has_service_proxy.then_some(probe_service) },
            overlay_ports: match cfg.encryption {
                Encryption::Off => VXLAN_PORT.to_string(),
                Encryption::Preferred | Encryption::Required => format!("{VXLAN_PORT},{WIREGUARD_PORT}"),
            },
        }
    }

    /// Runs all trials. Fails if no thread can enter the namespace.
    pub async fn run(&self, from: &File) -> io::Result<Vec<Trial>> {
        let peers = async {
            match self.nodes.get("", &self.node_name).filter(|node| is_tunneled(node)) {
                Some(own) => self.try_as_tunneled(from, &own).await,
                None => self.try_peers(from).await.map(|trial| vec![trial]),
            }
        };
        let (dns, service, peers) = tokio::join!(self.try_dns(from), self.try_service(from), peers);
        Ok([dns?, service?].into_iter().chain(peers?).collect())
    }

    /// Like [`Self::run`], in the DNS pod with this address.
    pub async fn run_in_dns_pod(&self, from: &File, address: IpAddr) -> io::Result<Vec<Trial>> {
        // Until then, other service proxies may have no endpoint.
        if !self.dns_pods().iter().any(|pod| pod.endpoint.ip() == address) {
            return Ok(without_dns_pod("is no ready endpoint of the Service kube-dns"));
        }
        let mut trials = self.run(from).await?;
        let range = self.stack.cluster_cidr;
        if !range.contains(&address) {
            let message = format!(
                "{address} is outside of clusterCidr {range}: `externalIPs` of Services can take the addresses of pods"
            );
            let remedy =
                "Let the network add-on take its addresses from that range. For Cilium: ipam.mode=kubernetes";
            trials.push(warning("pod addresses", message, remedy));
        }
        Ok(trials)
    }

    /// Returns the ready DNS pods.
    fn dns_pods(&self) -> Vec<Peer> {
        let slices = self.slices.by_index(SLICES_BY_SERVICE, "kube-system/kube-dns");
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let ready =
            endpoints.filter(|pod| pod.conditions.as_ref().and_then(|state| state.ready) != Some(false));
        Vec::from_iter(ready.filter_map(|pod| {
            let address = self.stack.family().parse(pod.addresses.first()?)?;
            Peer::new(&self.nodes.get("", pod.node_name.as_ref()?)?, SocketAddr::new(address, DNS_PORT))
        }))
    }

    async fn try_dns(&self, from: &File) -> io::Result<Trial> {
        let Some(server) = self.dns else {
            return Ok(Trial::skipped(DNS, "another program is the cluster DNS"));
        };
        Ok(match packets::query(from, server).await? {
            Ok(()) if self.uses_cni => {
                Trial::passed(DNS, format!("{server} responds to the DNS pod. Policies may deny other pods"))
            }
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

    async fn try_service(&self, from: &File) -> io::Result<Trial> {
        let Some(service) = self.service else {
            return Ok(Trial::skipped(SERVICES, "another program implements Services"));
        };
        Ok(match packets::connect(from, vec![service]).await? {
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

    async fn try_peers(&self, from: &File) -> io::Result<Trial> {
        // Tunneled nodes try their pairs themselves.
        let mut peers = Vec::from_iter(self.peers().filter(|peer| !is_tunneled(&peer.node)).take(PEERS));
        let mut result = packets::connect(from, endpoints(&peers)).await?;
        if result.is_err() {
            let responses = join_all(peers.iter().map(|peer| packets::is_served(peer.agent))).await;
            peers =
                peers.into_iter().zip(responses).filter_map(|(peer, runs)| runs.then_some(peer)).collect();
            // An agent may have started since the first attempt.
            result = packets::connect(from, endpoints(&peers)).await?;
        }
        let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
        Ok(match result {
            Ok(index) => Trial::passed(OTHER_NODES, format!("the pod network of {} responds", names[index])),
            Err(_) if peers.is_empty() => {
                Trial::skipped(OTHER_NODES, "no other node with a probe endpoint responds")
            }
            Err(error) => Trial::failed(
                if peers.len() == 1 { ONE_NODE } else { OTHER_NODES },
                format!("pods do not reach the pods of other nodes ({}): {error}", names.join(", ")),
                self.open_overlay_ports(),
            ),
        })
    }

    /// Returns the other nodes in a random order.
    fn peers(&self) -> impl Iterator<Item = Peer> {
        let dns_pods = shuffled(if self.uses_cni { self.dns_pods() } else { Vec::new() });
        let nodes = shuffled(if self.uses_cni { Vec::new() } else { self.nodes.list() });
        let endpoints = nodes.filter_map(|node| Peer::from_node(&node, self.stack.family()));
        dns_pods.chain(endpoints).filter(|peer| peer.name != self.node_name)
    }

    fn open_overlay_ports(&self) -> String {
        let ports = &self.overlay_ports;
        self.remedy(
            &format!("On and between the nodes, forward the packets of pods and open UDP port {ports}"),
            &format!("INPUT -p udp -m multiport --dports {ports}"),
        )
    }

    fn remedy(&self, advice: &str, rule: &str) -> String {
        if self.uses_cni {
            return PLUGIN_REMEDY.to_owned();
        }
        let program = if self.stack.family() == Family::V4 { "iptables" } else { "ip6tables" };
        format!(
            "{advice}: `{program} -I {rule} -j ACCEPT`, or see `trireme check` and `nft list ruleset` for other firewalls"
        )
    }
}

/// Returns the results while the DNS pod is in this state. That is no failure: it is normal at each start.
pub fn without_dns_pod(state: &str) -> Vec<Trial> {
    let remedy = "If this lasts, run `trireme why -n kube-system service/kube-dns`. A server creates that Service when it starts";
    let dns = warning(DNS, format!("the DNS pod of this node {state}"), remedy);
    vec![
        dns,
        Trial::skipped(SERVICES, "it needs the DNS pod"),
        Trial::skipped(OTHER_NODES, "it needs the DNS pod"),
    ]
}

fn warning(name: &str, message: String, remedy: &str) -> Trial {
    Trial { outcome: Outcome::Limited, ..Trial::failed(name, message, remedy) }
}

fn shuffled<T>(mut all: Vec<T>) -> impl Iterator<Item = T> {
    all.shuffle(&mut rand::rng());
    all.into_iter()
}

fn endpoints(peers: &[Peer]) -> Vec<SocketAddr> {
    peers.iter().map(|peer| peer.endpoint).collect()
}
