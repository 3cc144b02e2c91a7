//! Cluster DNS, served on every node from the node's own caches.
//!
//! A separate process answers the queries, so that names resolve while the agent is away. The agent sends it the Services
//! and the Corefile, and starts another one if it fails. Each new agent takes over the sockets, and replaces the process
//! as soon as it has all Services. The sockets stay open throughout.
//!
//! With CNI plugins, the process also listens in the network namespace of the node's DNS pod (`cni/dns_pod.rs`).
//!
//! Specification: Kubernetes DNS-Based Service Discovery 1.1.0; where it is silent, the answers of CoreDNS.
//!
//! In the agent:
//! - `setup.rs` the address and the sockets; `supervisor.rs` starts and updates the process
//! - `entry.rs` pure: computes the names and addresses of one Service from its EndpointSlices
//! - `reload.rs` follows the ConfigMap with the Corefile
//!
//! Between both: `protocol.rs`, `remote_metrics.rs`.
//!
//! In the process:
//! - `process.rs` applies the updates
//! - `zone.rs` pure: the cluster's zone; answers a query from all entries
//! - `routes.rs` pure: applies the Corefile to a query
//! - `message.rs` pure: decodes and encodes messages
//! - `upstream.rs` forwards queries for names outside the cluster; `cache.rs` caches the responses
//! - `handler.rs` answers requests from the zone and from the upstream servers
//! - `server.rs` queries over UDP; `tcp.rs` connections over TCP
//! - `limiter.rs` concurrency limits, in total and per client

mod cache;
mod entry;
mod handler;
mod limiter;
mod message;
mod process;
mod protocol;
mod reload;
mod remote_metrics;
mod routes;
mod server;
mod setup;
mod supervisor;
mod tcp;
mod upstream;
mod zone;

pub use process::run_process;
pub use setup::{remove, start};

#[cfg(test)]
mod differential;
#[cfg(test)]
mod tests;
