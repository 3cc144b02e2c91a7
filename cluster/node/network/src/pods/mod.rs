//! Addresses and links of pods.
//!
//! - `lease.rs` the address of each pod, on disk
//! - `link.rs` the veth pair between node and pod; `repair.rs` keeps it intact

mod lease;
mod link;
mod repair;

pub use lease::{Lease, Leases, check_uid};
pub use link::{PROBE_UID, PodLinkConfig, all_links, attach, detach, is_attached, remove_all};
pub use repair::{AttachedPods, NamespaceRef};
