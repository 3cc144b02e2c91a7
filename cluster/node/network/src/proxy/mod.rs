//! Service proxy: implements Services and EndpointSlices in one nftables table for each address family.
//!
//! - `service.rs` pure: computes the frontends of one Service and their targets from its EndpointSlices
//! - `endpoints.rs` pure: selects the endpoints of a Service port
//! - `state.rs` pure: all frontends; computes the delta for the kernel when an owner's rules change
//! - `ruleset.rs` the table: its fixed chains, and the batch for a delta; `changes.rs` the changes of its sets;
//!   `encoding.rs` encodes keys and values; `random.rs` draws the number of an endpoint
//! - `conntrack.rs` deletes UDP flows and unanswered TCP flows to removed endpoints; `removals.rs` collects those of TCP
//! - `sync.rs` applies changes to the kernel
//!
//! The table has no chain per Service. A frontend (address, protocol, port) is an element of a verdict map
//! that leads to the balancing chain for its *number* of endpoints; that chain draws a random number and
//! finds the endpoint in one map of (frontend, number). A change therefore costs only the elements that
//! differ, independent of the number of Services.

mod changes;
mod conntrack;
mod encoding;
mod endpoints;
mod random;
mod removals;
mod ruleset;
mod service;
mod state;
mod sync;

pub use ruleset::{RulesetConfig, TABLE};
pub use service::{
    Frontend, NodeContext, Reserved, ServiceRules, host_port_rules, local_pod_rules, service_rules,
};
pub use service::{Masquerade, PROXY_NAME_LABEL, Target};
pub use state::Owner;
pub use sync::{Change, Proxy, ProxyStatus, SyncError, remove_table, try_conntrack, try_table};

#[cfg(test)]
mod tests;
