//! Pod network of one node: addresses and links of pods, routes to the other nodes, the service proxy,
//! NetworkPolicies and the cluster DNS.
//!
//! It owns the node's pod addresses (one lease file per pod in the state directory), the links and routes
//! that it creates, its nftables tables, the cluster DNS address on `lo`, and the process that answers there.
//!
//! Invariants:
//! - all work happens in the network namespace in which [`start`] was called; a tokio worker never enters
//!   another one (dedicated threads do, see `kernel/netns.rs`);
//! - the state in the kernel is a function of the caches and the leases: it is repaired after a restart and after changes
//!   by other programs, and running pods keep their addresses;
//! - decisions are pure (Services to frontends, frontends to deltas, Nodes to peers, queries to answers);
//!   only the controllers use netlink.
//!
//! A node has one address family or both. The first one is used between nodes and for the cluster DNS; each has its own
//! nftables tables, which the same code writes (`addresses/family.rs`).
//!
//! Map:
//! - `pod_network/` the interface for the agent, and the settings of a node
//! - `node.rs` starts all parts: `built_in.rs` the pod network, or `cni/` plugins in its place; `services/` the others
//! - `pods/` address leases and veth pairs; `overlay/` VXLAN and WireGuard between nodes; `policy/` NetworkPolicies in nftables
//! - `proxy/` Services in nftables; `load_balancers/` ARP and BGP for their addresses; `dns/` the cluster DNS
//! - `probe/` tries DNS, a Service and other nodes as a pod would; `trace/` follows one connection through the rules, for `trireme why`
//! - `kernel/` netlink, nftables, sysctls, and changes by other programs; `host_firewall/` rules in the machine's firewall;
//!   `requirements.rs` trials of kernel features before the first start
//! - `caches.rs` the API objects, persisted on disk; `addresses/` families, ports and ranges; `backoff.rs`; `metrics.rs`

mod addresses;
mod backoff;
mod built_in;
mod caches;
mod cni;
mod dns;
mod host_firewall;
pub mod kernel;
mod load_balancers;
mod metrics;
mod node;
mod overlay;
mod pod_network;
mod pods;
mod policy;
mod probe;
mod proxy;
pub mod requirements;
mod services;
pub mod trace;

#[cfg(test)]
test_support::sandbox!(
    "kernel::drift::tests::a_part_is_damaged_from" => "use the kernel's netlink interfaces",
    "kernel::nft::features::tests::the_kernel" => "create a network namespace",
    "proxy::random::tests" => "create a network namespace",
    "overlay::wireguard::tests::families_of_generic_netlink" => "use the kernel's netlink interfaces",
);

pub use addresses::family::Stack;
pub use addresses::ports::{HEALTHZ_PORT, HostPort, PROBE_PORT, Protocol};
pub use caches::Caches;
pub use cni::check_plugins as check_cni_plugins;
pub use dns::run_process as run_dns_process;
pub use kernel::netlink::RequestError;
pub use kernel::netns::unpin as unpin_namespace;
pub use kernel::{KernelError, NODE_LINK_PREFIX as POD_LINK_PREFIX};
pub use load_balancers::announce::{Candidacy, Candidate, VirtualIp, VirtualIpError};
pub use node::{cleanup, start};
pub use pod_network::bgp_config::{BgpConfig, BgpPassword, BgpPeer};
pub use pod_network::cni_config::{CniConfig, CniError, first_file as first_cni_file};
pub use pod_network::identity::{NamedPort, PodAttributes};
pub use pod_network::{
    DnsCommand, DnsSettings, Encryption, NetworkConfig, NetworkError, PodAddress, PodNetwork, PodRef,
};
pub use proxy::SyncError;
