//! Data that the servers of a cluster exchange.
//!
//! - `messages`: messages to all servers; `heartbeats`: relays the heartbeats of nodes in them
//! - `server_heartbeats`: renews the Leases and registrations of servers without writes
//! - `running_servers`, `key_reports`: the registration and the key report that each server stores

pub(crate) mod heartbeats;
pub(crate) mod key_reports;
pub(crate) mod messages;
pub(crate) mod running_servers;
pub(crate) mod server_heartbeats;
