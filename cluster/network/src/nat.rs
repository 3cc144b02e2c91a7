//! Source NAT for traffic that leaves a network: a local cluster needs it to reach other hosts.

use ipnet::Ipv4Net;

use crate::RequestError;
use crate::family::Family;
use crate::netlink::Socket;
use crate::nft::{Batch, Comparison, Expression, Field, Hook, hook};

/// `NF_IP_PRI_NAT_SRC`.
const PRIORITY_SOURCE_NAT: i32 = 100;
const CHAIN: &str = "postrouting";

/// Masquerades packets from `source` to all other destinations as the address of this network namespace.
///
/// Creates the nftables table `table`, which contains nothing else; an existing one is replaced.
pub fn masquerade(table: &'static str, source: Ipv4Net) -> Result<(), RequestError> {
    let socket = Socket::open()?;
    let mut batch = Batch::new(Family::V4, table);
    batch.add_table();
    batch.delete_table();
    batch.add_table();
    batch.add_chain(
        CHAIN,
        Some(Hook { kind: "nat", number: hook::POSTROUTING, priority: PRIORITY_SOURCE_NAT }),
    );
    let mut rule = Vec::new();
    rule.extend(Expression::within(Field::SourceAddress, source.into(), Comparison::Equal));
    rule.extend(Expression::within(Field::DestinationAddress, source.into(), Comparison::NotEqual));
    rule.push(Expression::Masquerade);
    batch.add_rule(CHAIN, &rule);
    batch.commit(&socket)
}

/// Removes a table created by [`masquerade`]; succeeds if it does not exist.
pub fn remove(table: &'static str) -> Result<(), RequestError> {
    let socket = Socket::open()?;
    let mut batch = Batch::new(Family::V4, table);
    batch.add_table();
    batch.delete_table();
    batch.commit(&socket)
}
