//! Overlay network between nodes: one VXLAN link, and a route, a neighbour entry and a forwarding entry for
//! each other node.
//!
//! All three are functions of a Node object. For example, pod CIDR 10.244.7.0/24 of node 192.0.2.7 is reached
//! through the node's overlay address 10.244.7.0, whose MAC address is derived from that IP address, behind
//! 192.0.2.7. There is no address learning, no ARP, and nothing to publish besides the Node. Frames travel between
//! the node addresses of the first family, and carry packets of both.
//!
//! With encryption, the routes to nodes that have published a key lead to a WireGuard link instead.
//! - `peers.rs` pure: computes the peers from the Nodes; `plan.rs` pure: chooses their links
//! - `sites.rs` pure: the address at which one node reaches another, with NAT between them
//! - `controller.rs` applies the plan
//! - `link.rs` the VXLAN link, and the routes to peers; `wireguard.rs` the WireGuard link; `keys.rs` its keys
//! - `firewall.rs` drops frames that do not come from a node

mod controller;
mod firewall;
mod keys;
mod link;
mod peers;
mod plan;
pub(crate) mod sites;
mod wireguard;

pub use controller::OverlayController;
pub use firewall::{TABLE, VXLAN_PORT};
pub use keys::{KEY_ANNOTATION, KEY_FILE, PrivateKey};
pub use link::{INTERFACE, Overlay, OverlayConfig, remove};
pub use peers::{node_ip, pod_cidr};
pub use plan::LocalNode;
pub use wireguard::WIREGUARD_PORT;
