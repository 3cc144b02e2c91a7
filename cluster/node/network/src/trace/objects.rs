//! API objects that a connection depends on, with indexes by address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use client::FromJson;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt;
use serde_json::Value;

use crate::addresses::family::{Address, Family};
use crate::overlay::{node_ip, pod_cidr};
use crate::pod_network::identity::PodAttributes;
use crate::pod_network::node_network::{AddOn, NodeNetwork};
use crate::pods::Lease;
use crate::policy::{CLUSTER_POLICY_KINDS, ClusterPolicy, Directory, Inputs, NodeIdentity, Plan, plan};

/// Owner of the destination address.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Server<'a> {
    Pod(&'a Pod),
    /// With its name. Pods with `hostNetwork` have this address, too.
    Node(&'a str),
    ClusterDns,
    /// An address of the pod network or of Services that none of the objects has.
    Unassigned,
    Outside,
}

/// A part of a cluster: at least the namespaces of both ends of a connection.
#[derive(Default)]
pub struct Objects {
    pub pods: Vec<Pod>,
    pub services: Vec<Service>,
    slices: Vec<EndpointSlice>,
    nodes: BTreeMap<String, Arc<Node>>,
    namespaces: Vec<Namespace>,
    policies: Vec<Arc<NetworkPolicy>>,
    cluster_policies: Vec<ClusterPolicy>,
    /// Positions in `pods`, of those in the pod network.
    pods_by_address: BTreeMap<IpAddr, usize>,
    nodes_by_address: BTreeMap<IpAddr, String>,
}

impl Objects {
    /// Reads objects, each with its `kind`. Other kinds are ignored.
    pub fn new(all: impl IntoIterator<Item = Value>) -> Result<Self, serde_json::Error> {
        let mut objects = Self::default();
        for object in all {
            let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            match object["kind"].as_str().unwrap_or_default().to_owned().as_str() {
                "Pod" => objects.add_pod(Pod::from_value(&object)?),
                "Node" => objects.add_node(name, Arc::new(Node::from_value(&object)?)),
                "Service" => objects.services.push(Service::from_value(&object)?),
                "EndpointSlice" => objects.slices.push(EndpointSlice::from_value(&object)?),
                "Namespace" => objects.namespaces.push(Namespace::from_value(&object)?),
                "NetworkPolicy" => objects.policies.push(Arc::new(NetworkPolicy::from_value(&object)?)),
                kind if CLUSTER_POLICY_KINDS.iter().any(|(own, _)| *own == kind) => {
                    objects.cluster_policies.push(ClusterPolicy::read(kind, &name, &object["spec"]));
                }
                _ => {}
            }
        }
        objects.cluster_policies.sort_by_key(|policy| policy.priority);
        Ok(objects)
    }

    fn add_pod(&mut self, pod: Pod) {
        for address in addresses(&pod) {
            if uses_host_network(&pod) {
                // The user may not be allowed to read nodes.
                self.nodes_by_address.insert(address, node_of(&pod).to_owned());
            } else {
                self.pods_by_address.insert(address, self.pods.len());
            }
        }
        self.pods.push(pod);
    }

    fn add_node(&mut self, name: String, node: Arc<Node>) {
        let addresses = NodeIdentity::from_node(&node).addresses;
        self.nodes_by_address.extend(addresses.into_iter().map(|address| (address, name.clone())));
        self.nodes.insert(name, node);
    }

    /// Returns the EndpointSlices of a Service.
    pub fn slices(&self, service: &Service) -> Vec<&EndpointSlice> {
        let belongs = |slice: &&EndpointSlice| {
            slice.metadata.namespace == service.metadata.namespace
                && slice.labels().get("kubernetes.io/service-name") == service.metadata.name.as_ref()
        };
        self.slices.iter().filter(belongs).collect()
    }

    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.get(name).map(|node| &**node)
    }

    /// Returns the published settings of a node.
    pub fn network(&self, node: &str) -> Option<NodeNetwork> {
        NodeNetwork::from_node(self.node(node)?)
    }

    /// Returns the address of a node's built-in cluster DNS, and the pod network of its family.
    pub fn dns(&self, node: &str) -> Option<(IpAddr, IpNet)> {
        if let Some(network) = self.network(node) {
            let is_built_in = !network.add_ons.contains(&AddOn::ClusterDns);
            return is_built_in.then_some((network.dns, *network.cluster_cidrs.first()?));
        }
        let is_dns =
            |s: &&Service| s.name_any() == "kube-dns" && s.namespace().as_deref() == Some("kube-system");
        let spec = self.services.iter().find(is_dns)?.spec.as_ref().filter(|spec| spec.selector.is_none())?;
        let address: IpAddr = spec.cluster_ip.as_ref()?.parse().ok()?;
        Some((address, IpNet::new_assert(address.family().unspecified(), 0)))
    }

    /// Returns the owner of an address, for a client on `node`.
    pub(super) fn server(&self, address: IpAddr, node: &str) -> Server<'_> {
        let is_internal = || {
            let ranges = self.network(node).map(|own| [own.cluster_cidrs, own.service_cidrs].concat());
            ranges.iter().flatten().any(|range| range.contains(&address))
        };
        // A node has the first address of its pod CIDR.
        let in_overlay =
            || self.nodes.keys().find(|name| self.overlay_address(name, address.family()) == Some(address));
        let node = || self.node_at(address).or_else(|| in_overlay().map(String::as_str));
        let known = self.pod_at(address).map(Server::Pod).or_else(|| node().map(Server::Node));
        known.unwrap_or_else(|| if is_internal() { Server::Unassigned } else { Server::Outside })
    }

    pub(super) fn pod_at(&self, address: IpAddr) -> Option<&Pod> {
        self.pods_by_address.get(&address).map(|position| &self.pods[*position])
    }

    pub(super) fn node_at(&self, address: IpAddr) -> Option<&str> {
        self.nodes_by_address.get(&address).map(String::as_str)
    }

    pub(super) fn node_address(&self, node: &str, family: Family) -> Option<IpAddr> {
        node_ip(self.node(node)?, family)
    }

    pub(super) fn overlay_address(&self, node: &str, family: Family) -> Option<IpAddr> {
        Some(pod_cidr(self.node(node)?, family)?.network())
    }

    pub(super) fn all_nodes(&self) -> Vec<Arc<Node>> {
        self.nodes.values().cloned().collect()
    }

    /// Returns the EndpointSlice of the API servers.
    pub(super) fn api_servers(&self) -> Option<&EndpointSlice> {
        self.slices
            .iter()
            .find(|s| s.name_any() == "kubernetes" && s.namespace().as_deref() == Some("default"))
    }

    /// Returns the plan of a node that has all these pods. The chains of a pod do not depend on its node.
    pub(super) fn plan<'a>(
        &self,
        pods: impl Iterator<Item = &'a Pod>,
        family: Family,
        dns: Option<(IpAddr, IpNet)>,
    ) -> Plan {
        let mut directory = Directory::default();
        for namespace in &self.namespaces {
            directory.set_namespace(&namespace.name_any(), Some(namespace.labels().clone()));
        }
        let leases: BTreeMap<IpAddr, Lease> = pods.filter_map(lease).map(|own| (own.address, own)).collect();
        let inputs = Inputs {
            policies: &self.policies,
            cluster_policies: &self.cluster_policies,
            leases: &leases.into_values().map(Arc::new).collect::<Vec<_>>(),
            subjects: None,
            nodes: &self.nodes.values().map(|node| NodeIdentity::from_node(node)).collect::<Vec<_>>(),
            family,
            dns,
        };
        plan(&inputs, &mut directory)
    }
}

/// Returns the addresses of a pod; none after it has ended.
pub fn addresses(pod: &Pod) -> Vec<IpAddr> {
    let status = pod.status.iter().filter(|s| !matches!(s.phase.as_deref(), Some("Succeeded" | "Failed")));
    status.flat_map(|s| s.pod_ips.iter().flatten()).filter_map(|entry| entry.ip.parse().ok()).collect()
}

pub fn uses_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true))
}

/// Returns the name of a pod's node; empty if it has none.
pub fn node_of(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

fn lease(pod: &Pod) -> Option<Lease> {
    let addresses = addresses(pod);
    Some(Lease {
        uid: pod.uid().unwrap_or_default(),
        namespace: pod.namespace().unwrap_or_default(),
        name: pod.name_any(),
        address: *addresses.first().filter(|_| !uses_host_network(pod))?,
        second_address: addresses.get(1).copied(),
        ports: Vec::new(),
        attributes: PodAttributes::from_pod(pod),
    })
}
