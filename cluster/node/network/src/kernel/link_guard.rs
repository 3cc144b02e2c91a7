//! The rules that protect a host from the local cluster to which it has a link.

use crate::RequestError;
use crate::addresses::family::Family;
use crate::kernel::netlink::Socket;
use crate::kernel::nft::{Batch, Expression, Field, Hook, Register, Verdict, hook};

/// `NF_IP_PRI_MANGLE`: after connection tracking, and before the NAT of the ports that Docker publishes.
const PRIORITY: i32 = -150;

/// Drops the new connections that arrive from `interface`, except pings and those to `ports`. The tables have its name.
pub fn install(interface: &str, ports: &[u16]) -> Result<(), RequestError> {
    let register = Register(0);
    let mut name = interface.as_bytes().to_vec();
    name.resize(libc::IFNAMSIZ, 0);
    let arriving = [Expression::InputInterface { into: register }, Expression::equal(register, name)];
    let protocol = |number: i32| {
        [Expression::L4Protocol { into: register }, Expression::equal(register, [number as u8])]
    };
    for (family, icmp) in [(Family::V4, libc::IPPROTO_ICMP), (Family::V6, libc::IPPROTO_ICMPV6)] {
        let mut batch = without_table(family, interface);
        batch.add_table();
        batch.add_chain("guard", Some(Hook { kind: "filter", number: hook::PREROUTING, priority: PRIORITY }));
        let mut add = |condition: &[Expression], verdict| {
            batch.add_rule("guard", &[&arriving, condition, &[Expression::Verdict(verdict)]].concat());
        };
        add(&protocol(icmp), Verdict::Accept);
        for port in ports {
            let load = Expression::Payload { field: Field::DestinationPort, into: register };
            add(&[load, Expression::equal(register, port.to_be_bytes())], Verdict::Accept);
        }
        add(&Expression::is_new(), Verdict::Drop);
        batch.commit(&Socket::open()?)?;
    }
    Ok(())
}

/// Removes the rules; succeeds if there are none.
pub fn remove(interface: &str) -> Result<(), RequestError> {
    [Family::V4, Family::V6]
        .into_iter()
        .try_for_each(|family| without_table(family, interface).commit(&Socket::open()?))
}

fn without_table(family: Family, table: &str) -> Batch {
    let mut batch = Batch::new(family, table);
    batch.add_table();
    batch.delete_table();
    batch
}
