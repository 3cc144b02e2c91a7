//! Firewall that accepts VXLAN packets from nodes only. The VXLAN link itself accepts frames from any sender,
//! so that a pod or another machine could send packets with spoofed source addresses into the pod network.
//!
//! ```text
//! table trireme-overlay
//! filter input:   udp to the VXLAN port, not from an address in @nodes           -> drop
//! filter forward: from a pod, udp to the VXLAN port, leaving the cluster's pods  -> drop
//!                 between addresses of pods, to a link of the machine            -> drop
//! ```
//!
//! The second rule is needed because such packets leave with the node's own address, which the other nodes
//! accept. Pods may use the port for traffic among themselves. The third keeps packets for an address that no pod has
//! from following the default route, without encryption.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::addresses::family::Address;
use crate::kernel::NODE_LINK_PREFIX;
use crate::kernel::netlink::{RequestError, Socket};
use crate::kernel::nft::{
    Batch, Comparison, Element, Expression as E, Field, Hook, Part, Register, SetKind, Value, Verdict, hook,
    remove_tables,
};

/// UDP port of the overlay.
pub const VXLAN_PORT: u16 = 8472;
pub const TABLE: &str = "trireme-overlay";
/// Start of the names of the VXLAN and the WireGuard link.
const OVERLAY_LINK_PREFIX: &str = "trireme-";
const NODES: &str = "nodes";

/// The firewall of this network namespace, for one address family.
pub struct Firewall {
    socket: Socket,
    cluster_cidr: IpNet,
    /// Addresses in the kernel's set; `None` if unknown.
    nodes: Option<BTreeSet<IpAddr>>,
}

impl Firewall {
    /// Opens the current network namespace. The table of an earlier process stays in force until
    /// [`Self::set_nodes`].
    pub fn open(cluster_cidr: IpNet) -> io::Result<Self> {
        Ok(Self { socket: Socket::open()?, cluster_cidr, nodes: None })
    }

    /// Accepts frames from exactly those of these addresses that have its family. Blocks until the kernel has applied the change.
    pub fn set_nodes(&mut self, nodes: &[IpAddr]) -> Result<(), RequestError> {
        let nodes = BTreeSet::from_iter(
            nodes.iter().copied().filter(|node| node.family() == self.cluster_cidr.family()),
        );
        let mut batch = Batch::new(self.cluster_cidr.family(), TABLE);
        let current = match self.nodes.take() {
            Some(current) if current == nodes => {
                self.nodes = Some(current);
                return Ok(());
            }
            Some(current) => current,
            None => {
                self.write_rules(&mut batch);
                BTreeSet::new()
            }
        };
        batch.delete_elements(NODES, current.difference(&nodes).map(|node| node.bytes()));
        let element = |node: &IpAddr| Element { key: node.bytes(), value: Value::Nothing };
        batch.add_elements(NODES, nodes.difference(&current).map(element));
        batch.commit(&self.socket)?;
        self.nodes = Some(nodes);
        Ok(())
    }

    /// Replaces the whole table, with an empty set of nodes.
    fn write_rules(&self, batch: &mut Batch) {
        batch.add_table();
        batch.delete_table();
        batch.add_table();
        batch.add_set(NODES, &[Part::Address], SetKind::Set);
        let r = Register(0);
        let to_vxlan = [
            E::L4Protocol { into: r },
            E::equal(r, [libc::IPPROTO_UDP as u8]),
            E::Payload { field: Field::DestinationPort, into: r },
            E::equal(r, VXLAN_PORT.to_be_bytes()),
        ];
        let from_node =
            [E::Payload { field: Field::SourceAddress, into: r }, E::Contains { set: NODES.into(), key: r }];
        batch.add_chain("input", Some(Hook { kind: "filter", number: hook::INPUT, priority: 0 }));
        let accept = E::Verdict(Verdict::Accept);
        batch.add_rule("input", &[&to_vxlan[..], &from_node, &[accept]].concat());
        batch.add_rule("input", &[&to_vxlan[..], &[E::Verdict(Verdict::Drop)]].concat());
        // The kernel compares as many bytes as are given: a prefix of the interface name.
        let from_pod = [E::InputInterface { into: r }, E::equal(r, NODE_LINK_PREFIX)];
        let leaving = E::within(Field::DestinationAddress, self.cluster_cidr, Comparison::NotEqual);
        batch.add_chain("forward", Some(Hook { kind: "filter", number: hook::FORWARD, priority: 0 }));
        let drop = E::Verdict(Verdict::Drop);
        batch.add_rule("forward", &[&to_vxlan[..], &from_pod, &leaving, &[drop]].concat());
        let [from, to] = [Field::SourceAddress, Field::DestinationAddress]
            .map(|field| E::within(field, self.cluster_cidr, Comparison::Equal));
        let outside = [
            E::OutputInterface { into: r },
            E::not_equal(r, NODE_LINK_PREFIX),
            E::not_equal(r, OVERLAY_LINK_PREFIX),
        ];
        batch.add_rule("forward", &[&from[..], &to, &outside, &[E::Verdict(Verdict::Drop)]].concat());
    }
}

/// Removes the table from the current network namespace.
pub fn remove() -> Result<(), RequestError> {
    remove_tables(&Socket::open()?, |_, name| name == TABLE)
}
