//! Ethernet payloads: ARP for IPv4 (RFC 826), and advertisements. Pure.
//!
//! ```text
//! advertisement: "trlb" | version 1 | 0: claim, 1: release | count (2) | node IP (4) | interface IP (4)
//!                | count times: address (4), term (4)
//! ```

use std::net::Ipv4Addr;

pub type Mac = [u8; 6];

pub const BROADCAST: Mac = [0xff; 6];
pub const ETHERTYPE_ARP: u16 = 0x0806;
/// IEEE 802 local experimental EtherType 1. Routers do not forward such frames, so pods cannot send them to other nodes.
pub const ETHERTYPE_ADVERTISEMENT: u16 = 0x88b5;
/// Number of claims in one advertisement, which then has 1,216 bytes.
pub const MAX_CLAIMS: usize = 150;
/// Ethernet, IPv4, and the lengths of their addresses.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ADVERTISEMENT_HEADER: [u8; 5] = *b"trlb\x01";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    Arp(Arp),
    Advertisement(Advertisement),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arp {
    pub is_reply: bool,
    pub sender: (Mac, Ipv4Addr),
    pub target: (Mac, Ipv4Addr),
}

/// Addresses that a node owns, or gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertisement {
    pub is_release: bool,
    pub node_ip: Ipv4Addr,
    /// Address of the node on this segment.
    pub interface_ip: Ipv4Addr,
    /// Addresses with their terms. A node that takes an address over raises its term.
    pub claims: Vec<(Ipv4Addr, u32)>,
}

impl Payload {
    /// Decodes a payload, which may be padded; `None` if it is invalid.
    pub fn decode(ethertype: u16, bytes: &[u8]) -> Option<Payload> {
        let address = |bytes: &[u8], at: usize| Some(Ipv4Addr::from(*bytes.get(at..)?.first_chunk::<4>()?));
        if ethertype == ETHERTYPE_ARP {
            let [0, operation @ (1 | 2), rest @ ..] = bytes.strip_prefix(&ARP_HEADER)? else { return None };
            let host = |at: usize| Some((*rest.get(at..)?.first_chunk::<6>()?, address(rest, at + 6)?));
            return Some(Payload::Arp(Arp {
                is_reply: *operation == 2,
                sender: host(0)?,
                target: host(10)?,
            }));
        }
        let [kind @ (0 | 1), high, low, rest @ ..] = bytes.strip_prefix(&ADVERTISEMENT_HEADER)? else {
            return None;
        };
        let claim =
            |index: usize| Some((address(rest, 8 + 8 * index)?, address(rest, 12 + 8 * index)?.to_bits()));
        Some(Payload::Advertisement(Advertisement {
            is_release: *kind == 1,
            node_ip: address(rest, 0)?,
            interface_ip: address(rest, 4)?,
            claims: (0..u16::from_be_bytes([*high, *low]).into()).map(claim).collect::<Option<_>>()?,
        }))
    }

    pub fn encode(&self) -> Vec<u8> {
        match self {
            Payload::Arp(Arp { is_reply, sender, target }) => {
                let operation = [0, 1 + u8::from(*is_reply)];
                [&ARP_HEADER[..], &operation, &sender.0, &sender.1.octets(), &target.0, &target.1.octets()]
                    .concat()
            }
            Payload::Advertisement(Advertisement { is_release, node_ip, interface_ip, claims }) => {
                let mut bytes = ADVERTISEMENT_HEADER.to_vec();
                bytes.push(u8::from(*is_release));
                bytes.extend((claims.len() as u16).to_be_bytes());
                bytes.extend([node_ip.octets(), interface_ip.octets()].concat());
                bytes.extend(
                    claims
                        .iter()
                        .flat_map(|(address, term)| [address.octets(), term.to_be_bytes()])
                        .flatten(),
                );
                bytes
            }
        }
    }
}
