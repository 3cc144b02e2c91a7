//! The rules of the network namespace in which a local cluster's egress relay answers for all outside addresses.

use std::net::Ipv4Addr;

use crate::RequestError;
use crate::addresses::family::Family;
use crate::kernel::netlink::Socket;
use crate::kernel::nft::{Batch, Expression, Hook, Register, Verdict, hook};

/// `NF_IP_PRI_NAT_DST`.
const PRIORITY_DESTINATION_NAT: i32 = -100;
const TABLE: &str = "trireme-egress";

/// Returns the packet mark with which the first packet of a TCP connection is sent to `port`.
pub fn mark_for_port(port: u16) -> u32 {
    let [high, low] = port.to_be_bytes();
    u32::from_ne_bytes([high, low, 0, 0])
}

/// Lets a connection in only if this namespace has sent its first packet itself, with a [mark](mark_for_port). The
/// connection then leads to that port of `address`. Other packets from `interface` are dropped.
pub fn redirect_marked(interface: &str, address: Ipv4Addr) -> Result<(), RequestError> {
    let (first, second) = (Register(0), Register(1));
    let tcp = [libc::IPPROTO_TCP as u8];
    let mut batch = Batch::new(Family::V4, TABLE);
    batch.add_table();
    batch.delete_table();
    batch.add_table();
    let output = Hook { kind: "nat", number: hook::OUTPUT, priority: PRIORITY_DESTINATION_NAT };
    batch.add_chain("output", Some(output));
    let redirect = [
        Expression::L4Protocol { into: first },
        Expression::equal(first, tcp),
        Expression::Mark { into: second },
        Expression::not_equal(second, [0; 4]),
        Expression::Immediate { into: first, value: address.octets().into() },
        Expression::Dnat { address: first, port: second },
    ];
    batch.add_rule("output", &redirect);
    batch.add_chain("input", Some(Hook { kind: "filter", number: hook::INPUT, priority: 0 }));
    let arriving = [Expression::InputInterface { into: first }, Expression::equal(first, interface)];
    let is_not_tcp = [Expression::L4Protocol { into: first }, Expression::not_equal(first, tcp)];
    for condition in [&is_not_tcp[..], &Expression::is_new()] {
        batch.add_rule("input", &[&arriving, condition, &[Expression::Verdict(Verdict::Drop)]].concat());
    }
    batch.commit(&Socket::open()?)
}
