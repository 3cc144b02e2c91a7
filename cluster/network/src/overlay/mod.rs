//! Overlay network between nodes: one VXLAN link, and a route, a neighbour entry and a forwarding entry for
//! each other node.
//!
//! All three are functions of a Node object. For example, pod CIDR 10.244.7.0/24 of node 192.0.2.7 is reached
//! through the node's overlay address 10.244.7.0, whose MAC address is derived from that IP address, behind
//! 192.0.2.7. There is no address learning, no ARP, and nothing to publish besides the Node. Frames travel between
//! the node addresses of the first family, and carry packets of both.
//! - `peers.rs` pure: computes the peers from the Nodes
//! - `link.rs` the link, and its peers in the kernel
//! - `firewall.rs` drops frames that do not come from a node

mod firewall;
mod link;
mod peers;

pub use firewall::VXLAN_PORT;
pub use link::{Overlay, remove};
pub use peers::{Peer, node_ip, peers, pod_cidr, pod_cidrs};
