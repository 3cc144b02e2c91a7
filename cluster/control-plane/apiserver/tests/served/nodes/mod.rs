//! Requests of nodes, and requests that the server passes on to them.

mod lease_renewals;
mod node_agents;
mod proxy_waits;
mod resource_metrics;
pub(crate) mod tunnels;
mod watch_batches;
