//! Node filters: whether a node fits a pod, and why not.

use crate::{
    affinity::InterPodAffinity,
    cluster_state::{ClusterState, NodeInfo},
    resources::{Amounts, HostPort, PODS, PodRequests, host_ports, ports_conflict, requests},
    spread::TopologySpread,
    volumes::PodVolumes,
};
use client::placement::{selects_node, taints, untolerated};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, Taint};

/// A pod's requirements, computed once for all nodes.
pub(crate) struct PodRequirements<'a> {
    pub spec: &'a PodSpec,
    pub requests: Amounts,
    /// Requested CPU (millicores) and memory (bytes), with defaults for containers without requests.
    pub nonzero_requests: (i64, i64),
    pub ports: Vec<HostPort>,
    pub affinity: InterPodAffinity,
    pub spread: TopologySpread,
    pub volumes: PodVolumes,
}

impl<'a> PodRequirements<'a> {
    /// # Errors
    /// The reason why the pod cannot run on any node.
    pub fn new(pod: &Pod, spec: &'a PodSpec, cluster: &ClusterState) -> Result<Self, String> {
        let volumes = PodVolumes::new(pod, cluster)?;
        let (affinity, spread) =
            (InterPodAffinity::new(pod, cluster), TopologySpread::new(pod, spec, cluster));
        let PodRequests { amounts: mut requests, nonzero: nonzero_requests } = requests(pod);
        requests.retain(|_, amount| *amount > 0);
        requests.insert(PODS.into(), 1);
        Ok(Self { spec, requests, nonzero_requests, ports: host_ports(pod), affinity, spread, volumes })
    }

    /// Returns why the node does not fit the pod; empty if it fits. Only the first filter that fails is reported, the
    /// resource filter with all insufficient resources.
    pub fn unmet_reasons(&self, node: &Node, info: &NodeInfo) -> Vec<String> {
        let one = |reason: &str| vec![reason.to_owned()];
        if let Some(reason) = self.excludes(node) {
            return one(reason);
        }
        if self.ports.iter().any(|requested| info.ports.iter().any(|used| ports_conflict(requested, used))) {
            return one("node(s) didn't have free ports for the requested pod ports");
        }
        let insufficient = self.insufficient_resources(info);
        if !insufficient.is_empty() {
            return insufficient;
        }
        let volumes = self.volumes.unmet_reasons(node);
        if !volumes.is_empty() {
            return volumes;
        }
        let unmet = self.spread.unmet_reason(node).or_else(|| self.affinity.unmet_reason(node));
        unmet.map(one).unwrap_or_default()
    }

    /// Returns why the node does not fit, whatever runs on it.
    fn excludes(&self, node: &Node) -> Option<&'static str> {
        let name = node.metadata.name.as_deref().unwrap_or("");
        if is_unschedulable(node) && !self.tolerates_unschedulable() {
            return Some("node(s) were unschedulable");
        }
        if self.spec.node_name.as_deref().is_some_and(|requested| !requested.is_empty() && requested != name)
        {
            return Some("node(s) didn't match the requested node name");
        }
        if untolerated(self.spec, taints(node), &["NoSchedule", "NoExecute"]).is_some() {
            return Some("node(s) had untolerated taint(s)");
        }
        if !selects_node(self.spec, node) {
            return Some("node(s) didn't match Pod's node affinity/selector");
        }
        None
    }

    /// Returns false if the removal of other pods certainly does not make the node fit.
    pub fn may_fit_without_pods(&self, node: &Node, info: &NodeInfo) -> bool {
        let is_large_enough =
            self.requests.iter().all(|(name, requested)| info.allocatable.get(name) >= Some(requested));
        is_large_enough && self.excludes(node).is_none() && self.affinity.has_affinity_to(node)
    }

    fn insufficient_resources(&self, info: &NodeInfo) -> Vec<String> {
        let amount = |amounts: &Amounts, name: &str| amounts.get(name).copied().unwrap_or(0);
        let insufficient = |(name, requested): (&String, &i64)| {
            let free = amount(&info.allocatable, name) - amount(&info.used, name);
            let reason =
                if name == PODS { "Too many pods".to_owned() } else { format!("Insufficient {name}") };
            (*requested > free).then_some(reason)
        };
        self.requests.iter().filter_map(insufficient).collect()
    }

    fn tolerates_unschedulable(&self) -> bool {
        let taint = Taint {
            key: "node.kubernetes.io/unschedulable".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        untolerated(self.spec, std::slice::from_ref(&taint), &["NoSchedule"]).is_none()
    }
}

fn is_unschedulable(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or(false)
}
