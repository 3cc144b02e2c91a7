//! Addresses and links of pods.
//!
//! - `lease.rs` the address of each pod, on disk
//! - `link.rs` the veth pair between node and pod

mod lease;
mod link;

pub use lease::{Lease, Leases};
pub use link::{NODE_LINK_PREFIX, PodLinkConfig, attach, detach, is_attached, remove_all};
