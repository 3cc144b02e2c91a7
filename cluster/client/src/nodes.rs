//! Agents of nodes: their addresses, and whether their machines answer.

use k8s_openapi::api::core::v1::Node;
use std::{
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::net::TcpStream;

/// Label of the nodes with a kubelet. A controller sets it.
pub const KUBELET_LABEL: &str = "trireme.io/kubelet";
/// Port of an agent whose Node names none.
const AGENT_PORT: u16 = 10250;
/// Time limit of [`machine_answers`]. Allows for one lost packet.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of nodes from which agents send fewer pings, and standby schedulers keep their state current.
pub const LARGE_CLUSTER_NODES: usize = 100;
/// Interval at which an agent writes its Lease, as a kubelet does. The heartbeats in between need not be stored.
pub const LEASE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns whether the node runs `trireme agent`, which sends a heartbeat every second and answers other agents.
/// A kubelet does neither.
pub fn has_agent(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| info.container_runtime_version.starts_with("trireme://"))
}

/// Returns whether the node has reported another runtime than that of the agent.
pub fn has_kubelet(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| !info.container_runtime_version.is_empty()) && !has_agent(node)
}

/// Returns whether the machine accepts or refuses a connection to its agent's port. The kernel does that also while
/// the agent is dead or hangs.
pub async fn machine_answers(agent: SocketAddr) -> bool {
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(agent)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_machine_answers_if_it_accepts_or_refuses_connections() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(machine_answers(address).await, "the agent hangs");
        drop(listener);
        assert!(machine_answers(address).await, "the agent is dead");
    }
}
