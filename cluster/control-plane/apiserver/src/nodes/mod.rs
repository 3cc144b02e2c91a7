//! Connections to agents of nodes, and to servers in pods.
//!
//! - `endpoint`: an address; `target`: resolves the agent of a node, the address of a pod, an endpoint of a service;
//!   `address`: addresses that users may reach
//! - `dial`: connects; `get`: requests to agents; `routes`: agents through which pods are reached
//! - `tunnels`: the connections that nodes keep to this server; `reach`: checks whether a node needs its tunnel
//! - `resource_metrics`: `metrics.k8s.io`

mod address;
mod dial;
mod endpoint;
mod get;
mod reach;
pub(crate) mod resource_metrics;
mod routes;
mod target;
mod tunnels;

pub use dial::Agents;
pub use endpoint::Endpoint;
pub use target::own_agent_of_node;
pub(crate) use target::{
    ProxyName, agent_of_node, agent_of_pod, node_target, pod_target, reachable_agent, service_target,
};
