//! Agents of nodes: how to tell them from kubelets, their addresses, their intervals and their stalls.

use api::accessors::Conditions;
use k8s_openapi::api::core::v1::Node;
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// Label of the nodes with a kubelet. A controller sets it.
pub const KUBELET_LABEL: &str = "trireme.io/kubelet";
/// Label of the nodes whose cluster DNS needs a pod, which their agents set, and of these pods in `kube-system`.
pub const DNS_POD_LABEL: &str = "trireme.io/dns-pod";
/// Name of the DaemonSet of these pods.
pub const DNS_DAEMON_SET: &str = "trireme-dns";
/// Label of the nodes that a server reaches only through their tunnels. Their agents set it.
pub const TUNNELED_LABEL: &str = "trireme.io/tunneled";
/// Label of those among them whose connections arrive from another address than their own.
pub const BEHIND_NAT_LABEL: &str = "trireme.io/behind-nat";
/// Port of an agent whose Node names none.
const AGENT_PORT: u16 = 10250;
/// Number of nodes from which agents send fewer pings, and standby schedulers keep their state current.
pub const LARGE_CLUSTER_NODES: usize = 100;
/// Interval at which a node's Lease is renewed, as by a kubelet. An agent writes it that often while its heartbeats do not renew it.
pub const LEASE_INTERVAL: Duration = Duration::from_secs(10);
/// Reason of the condition Ready while the node's disk, agent or runtime does not work. The status is True at first.
pub const STALLED: &str = "Stalled";

/// Returns the interval at which an agent writes an unchanged status in a cluster of this size. It is a kubelet's 5 minutes in
/// a small cluster. A large one gets one such write in 2 s on average, whatever its size.
pub fn status_interval(nodes: usize) -> Duration {
    Duration::from_secs((2 * nodes as u64).max(300))
}

/// Returns whether the node reports that it cannot start pods.
pub fn is_stalled(node: &Node) -> bool {
    node.condition("Ready").is_some_and(|ready| ready.reason.as_deref() == Some(STALLED))
}

/// Returns whether the node runs `trireme agent`, which sends a heartbeat every second and answers other agents.
/// A kubelet does neither.
pub fn has_agent(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| info.container_runtime_version.starts_with("trireme://"))
}

/// See [`TUNNELED_LABEL`].
pub fn is_tunneled(node: &Node) -> bool {
    has_label(node, TUNNELED_LABEL)
}

/// See [`BEHIND_NAT_LABEL`].
pub fn is_behind_nat(node: &Node) -> bool {
    has_label(node, BEHIND_NAT_LABEL)
}

fn has_label(node: &Node, key: &str) -> bool {
    node.metadata.labels.as_ref().and_then(|labels| labels.get(key)).is_some_and(|value| value == "true")
}

/// Returns whether probes can show within seconds that the node's machine is gone. All other nodes get Kubernetes' times.
pub fn can_be_probed(node: &Node) -> bool {
    has_agent(node) && !is_tunneled(node)
}

/// Returns whether an address belongs to a range that the internet does not route: that of a LAN, or of a VPN.
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_shared = matches!(v4.octets(), [100, 64..=127, ..]);
            v4.is_private() || is_shared || v4.is_loopback() || v4.is_link_local()
        }
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local(),
    }
}

/// Returns whether the node has reported another runtime than that of the agent.
pub fn has_kubelet(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| !info.container_runtime_version.is_empty()) && !has_agent(node)
}

/// Returns the address of the node's agent; `None` without an internal address.
pub fn agent_address(node: &Node) -> Option<SocketAddr> {
    let status = node.status.as_ref()?;
    let internal = status.addresses.iter().flatten().find(|address| address.type_ == "InternalIP")?;
    let ip: IpAddr = internal.address.parse().ok()?;
    let endpoint = status.daemon_endpoints.as_ref().and_then(|all| all.kubelet_endpoint.as_ref());
    let port = endpoint.and_then(|agent| u16::try_from(agent.port).ok()).filter(|port| *port != 0);
    Some(SocketAddr::new(ip, port.unwrap_or(AGENT_PORT)))
}

/// Returns whether the node has the condition Ready=True.
pub fn is_ready(node: &Node) -> bool {
    node.is_true("Ready")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_statuses_are_rarer_in_large_clusters() {
        assert_eq!(
            [0, 3, 150, 151, 5_000].map(|nodes| status_interval(nodes).as_secs()),
            [300, 300, 300, 302, 10_000]
        );
    }
}
