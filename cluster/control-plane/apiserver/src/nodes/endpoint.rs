//! Address of an agent or of a server in a pod.

/// Endpoint to connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
    pub tls: bool,
    /// Description for error messages: "the agent of node n1".
    pub what: String,
    /// Node whose certificate the agent must present; none if the target is not an agent.
    pub agent_node: Option<String>,
    /// The node's agent is a kubelet.
    pub is_kubelet: bool,
    /// Node on which the target runs, if it is no agent.
    pub pod_node: Option<String>,
}

impl Endpoint {
    pub(super) fn of_agent(node: &str, host: String, port: u16) -> Endpoint {
        let what = format!("the agent of node {node}");
        Endpoint { host, port, tls: true, what, agent_node: Some(node.to_owned()), ..Endpoint::default() }
    }
}
