//! Cluster DNS, served on every node from the node's own caches.
//!
//! Specification: Kubernetes DNS-Based Service Discovery 1.1.0; where it is silent, the answers of CoreDNS.
//! - `entry.rs` pure: computes the names and addresses of one Service from its EndpointSlices
//! - `zone.rs` pure: the cluster's zone; answers a query from all entries
//! - `routes.rs` pure: applies the Corefile to a query; `reload.rs` follows its ConfigMap
//! - `upstream.rs` forwards queries for names outside the cluster; `cache.rs` caches the responses
//! - `handler.rs` answers requests from the zone and from the upstream servers
//! - `server.rs` the sockets; `tcp.rs` connections over TCP
//! - `limiter.rs` concurrency limits, in total and per client

mod cache;
mod entry;
mod handler;
mod limiter;
mod reload;
mod routes;
mod server;
mod tcp;
mod upstream;
mod zone;

pub use entry::entry;
pub use reload::{COREFILE_COPY, follow_corefile};
pub use routes::NodeDns;
pub use server::{DnsServer, DnsServerConfig};
pub use zone::{Zone, ZoneConfig};

#[cfg(test)]
mod tests;
