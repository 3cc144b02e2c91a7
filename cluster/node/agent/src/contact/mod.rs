//! Connectivity of this node to the API servers, and to the agents of other nodes.
//!
//! API servers come from the endpoints of `default/kubernetes`, other nodes from the Node objects; both caches have
//! copies on disk.
//!
//! - `servers`: list of API servers; `record`: acknowledged heartbeats
//! - `tunnels`: connections to all servers, through which they reach this agent
//! - `neighbours`: agents of other nodes, and the relay through them; `transport`: requests to them
//! - `credentials`: certificates and their renewal; `service_account_token`: tokens of pods
//! - `caches`: pods and Services; `offline`: copies on disk, for the start of pods without a server

pub(crate) mod caches;
pub mod credentials;
pub mod neighbours;
pub(crate) mod offline;
mod record;
pub mod servers;
pub(crate) mod service_account_token;
mod transport;
pub(crate) mod tunnels;

pub use record::{ContactRecord, Report};
pub use transport::NeighbourTransport;
