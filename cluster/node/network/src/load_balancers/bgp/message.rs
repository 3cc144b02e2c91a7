//! Messages of BGP-4 (RFC 4271), with IPv6 routes (RFC 4760), graceful restart (RFC 4724) and AS numbers of four bytes
//! (RFC 6793). Pure. Received UPDATE messages are not parsed.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use crate::addresses::family::{Address, Family};

const MARKER: [u8; 16] = [0xff; 16];
const HEADER_LEN: usize = 19;
const MAX_LEN: usize = 4096;
/// Addresses in one UPDATE. With IPv6 they take 3,400 bytes.
const ADDRESSES_PER_UPDATE: usize = 200;
const VERSION: u8 = 4;
/// Stands for an AS number that does not fit in two bytes.
const AS_TRANS: u16 = 23456;
const UNICAST: u8 = 1;

// Types of messages.
const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;
const ROUTE_REFRESH: u8 = 5;

// The optional parameter of OPEN, and its codes.
const CAPABILITIES: u8 = 2;
const MULTIPROTOCOL: u8 = 1;
const GRACEFUL_RESTART: u8 = 64;
const FOUR_BYTE_ASN: u8 = 65;

// Flags and types of path attributes.
const WELL_KNOWN: u8 = 0x40;
const OPTIONAL: u8 = 0x80;
const EXTENDED_LENGTH: u8 = 0x10;
const ORIGIN: u8 = 1;
const AS_PATH: u8 = 2;
const NEXT_HOP: u8 = 3;
const LOCAL_PREF: u8 = 5;
const MP_REACH_NLRI: u8 = 14;
const MP_UNREACH_NLRI: u8 = 15;

/// A received message.
#[derive(Debug, PartialEq)]
pub enum Message {
    Open(Open),
    Notification(Notification),
    /// KEEPALIVE, or a message that only counts as one.
    Keepalive,
}

/// Parameters of a peer.
#[derive(Debug, PartialEq)]
pub struct Open {
    pub asn: u32,
    pub hold_seconds: u16,
    pub has_four_byte_asn: bool,
    /// Families of the unicast routes that it accepts.
    pub families: Vec<Family>,
}

/// Error code and subcode of a NOTIFICATION.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notification(u8, u8);

impl Notification {
    const NOT_SYNCHRONIZED: Self = Self(1, 1);
    const BAD_LENGTH: Self = Self(1, 2);
    const BAD_TYPE: Self = Self(1, 3);
    const MALFORMED_OPEN: Self = Self(2, 0);
    const UNSUPPORTED_VERSION: Self = Self(2, 1);
    pub const BAD_PEER_AS: Self = Self(2, 2);
    pub const UNACCEPTABLE_HOLD_TIME: Self = Self(2, 6);
    pub const UNSUPPORTED_CAPABILITY: Self = Self(2, 7);
    pub const HOLD_TIMER_EXPIRED: Self = Self(4, 0);
    pub const UNEXPECTED_MESSAGE: Self = Self(5, 0);

    pub fn encode(self) -> Vec<u8> {
        frame(NOTIFICATION, &[self.0, self.1])
    }
}

impl fmt::Display for Notification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match *self {
            Self::BAD_PEER_AS => "bad peer AS",
            Self::UNACCEPTABLE_HOLD_TIME => "unacceptable hold time",
            Self::UNSUPPORTED_CAPABILITY => "unsupported capability",
            Self(1, _) => "message header error",
            Self(2, _) => "OPEN message error",
            Self(3, _) => "UPDATE message error",
            Self(4, _) => "hold timer expired",
            Self(5, _) => "finite state machine error",
            Self(6, 1) => "maximum number of prefixes reached",
            Self(6, _) => "cease",
            _ => "unknown error",
        };
        write!(f, "{name} (code {}, subcode {})", self.0, self.1)
    }
}

/// Removes the first message from `buffer` and parses it; `None` while it is incomplete.
///
/// # Errors
/// The notification to send for a malformed message.
pub fn take(buffer: &mut Vec<u8>) -> Result<Option<Message>, Notification> {
    let Some(&[ref marker @ .., high, low, kind]) = buffer.first_chunk::<HEADER_LEN>() else {
        return Ok(None);
    };
    let len = usize::from(u16::from_be_bytes([high, low]));
    if *marker != MARKER {
        return Err(Notification::NOT_SYNCHRONIZED);
    }
    if !(HEADER_LEN..=MAX_LEN).contains(&len) {
        return Err(Notification::BAD_LENGTH);
    }
    let Some(body) = buffer.get(HEADER_LEN..len) else { return Ok(None) };
    let message = match (kind, body) {
        (OPEN, [VERSION, rest @ ..]) => Message::Open(parse_open(rest).ok_or(Notification::MALFORMED_OPEN)?),
        (OPEN, _) => return Err(Notification::UNSUPPORTED_VERSION),
        (NOTIFICATION, [code, subcode, ..]) => Message::Notification(Notification(*code, *subcode)),
        (NOTIFICATION, _) => return Err(Notification::BAD_LENGTH),
        (KEEPALIVE | UPDATE | ROUTE_REFRESH, _) => Message::Keepalive,
        _ => return Err(Notification::BAD_TYPE),
    };
    buffer.drain(..len);
    Ok(Some(message))
}

/// Parses the body of an OPEN after its version.
fn parse_open(body: &[u8]) -> Option<Open> {
    let (&[asn_high, asn_low, hold_high, hold_low, .., len], parameters) = body.split_first_chunk::<9>()?;
    let mut open = Open {
        asn: u16::from_be_bytes([asn_high, asn_low]).into(),
        hold_seconds: u16::from_be_bytes([hold_high, hold_low]),
        has_four_byte_asn: false,
        families: Vec::new(),
    };
    let mut is_multiprotocol = false;
    let parameters = options(parameters.get(..len.into())?)?;
    for (_, capabilities) in parameters.into_iter().filter(|(kind, _)| *kind == CAPABILITIES) {
        for (code, value) in options(capabilities)? {
            is_multiprotocol |= code == MULTIPROTOCOL;
            match (code, value) {
                (MULTIPROTOCOL, [0, 1, _, UNICAST]) => open.families.push(Family::V4),
                (MULTIPROTOCOL, [0, 2, _, UNICAST]) => open.families.push(Family::V6),
                (FOUR_BYTE_ASN, asn) => {
                    (open.asn, open.has_four_byte_asn) = (u32::from_be_bytes(asn.try_into().ok()?), true);
                }
                _ => {}
            }
        }
    }
    open.families.extend((!is_multiprotocol).then_some(Family::V4));
    Some(open)
}

/// Splits a list of types, lengths and values.
fn options(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut found = Vec::new();
    while let [kind, len, rest @ ..] = bytes {
        let (value, rest) = rest.split_at_checked((*len).into())?;
        found.push((*kind, value));
        bytes = rest;
    }
    bytes.is_empty().then_some(found)
}

/// Parameters of this node in one session.
#[derive(Clone, Copy, Debug)]
pub struct Speaker {
    pub asn: u32,
    pub router_id: Ipv4Addr,
    pub hold_seconds: u16,
    /// Time for which the peer keeps the routes after the connection was closed; at most 4,095.
    pub restart_seconds: u16,
}

impl Speaker {
    pub fn open(&self, family: Family) -> Vec<u8> {
        const RESTARTED: u16 = 0x8000;
        const FORWARDING_PRESERVED: u8 = 0x80;
        let (afi, [high, low]) = (afi(family), (RESTARTED | self.restart_seconds).to_be_bytes());
        let capabilities = [
            option(MULTIPROTOCOL, &[0, afi, 0, UNICAST]),
            option(GRACEFUL_RESTART, &[high, low, 0, afi, UNICAST, FORWARDING_PRESERVED]),
            option(FOUR_BYTE_ASN, &self.asn.to_be_bytes()),
        ];
        let parameters = option(CAPABILITIES, &capabilities.concat());
        let asn = u16::try_from(self.asn).unwrap_or(AS_TRANS).to_be_bytes();
        let hold = self.hold_seconds.to_be_bytes();
        let id = self.router_id.octets();
        frame(OPEN, &[&[VERSION][..], &asn, &hold, &id, &[parameters.len() as u8], &parameters].concat())
    }

    /// Returns the messages that announce routes to single addresses of the family of `next_hop`.
    pub fn announce(&self, peer: &Open, next_hop: IpAddr, addresses: &[IpAddr]) -> Vec<u8> {
        const IGP: u8 = 0;
        const AS_SEQUENCE: u8 = 2;
        const DEFAULT_PREFERENCE: u32 = 100;
        let is_internal = peer.asn == self.asn;
        let asn = &self.asn.to_be_bytes()[if peer.has_four_byte_asn { 0 } else { 2 }..];
        let path = if is_internal { Vec::new() } else { [&[AS_SEQUENCE, 1], asn].concat() };
        let mut common =
            [attribute(WELL_KNOWN, ORIGIN, &[IGP]), attribute(WELL_KNOWN, AS_PATH, &path)].concat();
        if next_hop.is_ipv4() {
            common.extend(attribute(WELL_KNOWN, NEXT_HOP, &next_hop.bytes()));
        }
        if is_internal {
            common.extend(attribute(WELL_KNOWN, LOCAL_PREF, &DEFAULT_PREFERENCE.to_be_bytes()));
        }
        let message = |routes: Vec<u8>| match next_hop.family() {
            Family::V4 => update(&[], &common, &routes),
            Family::V6 => {
                let value =
                    [&[0, afi(Family::V6), UNICAST, 16][..], &next_hop.bytes(), &[0], &routes].concat();
                update(&[], &[&common[..], &attribute(OPTIONAL, MP_REACH_NLRI, &value)].concat(), &[])
            }
        };
        addresses.chunks(ADDRESSES_PER_UPDATE).map(prefixes).flat_map(message).collect()
    }
}

/// Returns the messages that withdraw routes.
pub fn withdraw(family: Family, addresses: &[IpAddr]) -> Vec<u8> {
    addresses.chunks(ADDRESSES_PER_UPDATE).flat_map(|some| withdrawal(family, &prefixes(some))).collect()
}

/// Returns the End-of-RIB marker, after which the peer removes the routes of an earlier session.
pub fn end_of_routes(family: Family) -> Vec<u8> {
    withdrawal(family, &[])
}

pub fn keepalive() -> Vec<u8> {
    frame(KEEPALIVE, &[])
}

fn withdrawal(family: Family, routes: &[u8]) -> Vec<u8> {
    match family {
        Family::V4 => update(routes, &[], &[]),
        Family::V6 => {
            let value = [&[0, afi(family), UNICAST], routes].concat();
            update(&[], &attribute(OPTIONAL, MP_UNREACH_NLRI, &value), &[])
        }
    }
}

/// Returns the address family identifier.
fn afi(family: Family) -> u8 {
    match family {
        Family::V4 => 1,
        Family::V6 => 2,
    }
}

fn prefixes(addresses: &[IpAddr]) -> Vec<u8> {
    addresses.iter().flat_map(|ip| [vec![8 * ip.family().address_len()], ip.bytes()].concat()).collect()
}

fn option(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}

fn attribute(flags: u8, kind: u8, value: &[u8]) -> Vec<u8> {
    match u8::try_from(value.len()) {
        Ok(len) => [&[flags, kind, len], value].concat(),
        Err(_) => [&[flags | EXTENDED_LENGTH, kind][..], &with_length(value)].concat(),
    }
}

fn with_length(value: &[u8]) -> Vec<u8> {
    [&(value.len() as u16).to_be_bytes(), value].concat()
}

fn update(withdrawn: &[u8], attributes: &[u8], routes: &[u8]) -> Vec<u8> {
    frame(UPDATE, &[&with_length(withdrawn), &with_length(attributes), routes].concat())
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    [&MARKER[..], &((HEADER_LEN + body.len()) as u16).to_be_bytes(), &[kind], body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEAKER: Speaker =
        Speaker { asn: 64512, router_id: Ipv4Addr::new(192, 0, 2, 1), hold_seconds: 9, restart_seconds: 20 };

    fn peer(asn: u32, has_four_byte_asn: bool) -> Open {
        Open { asn, hold_seconds: 9, has_four_byte_asn, families: vec![Family::V4] }
    }

    #[test]
    fn received_messages_are_parsed_or_refused() {
        let plain = [VERSION, 0xfb, 0xf4, 0, 9, 1, 2, 3, 4];
        let own = Speaker { asn: 4_200_000_000, ..SPEAKER }.open(Family::V6);
        let of_own = Open { families: vec![Family::V6], ..peer(4_200_000_000, true) };
        for (bytes, expected) in [
            (own.clone(), Ok(Some(Message::Open(of_own)))),
            (own[..own.len() - 1].to_vec(), Ok(None)),
            (frame(OPEN, &[&plain[..], &[0]].concat()), Ok(Some(Message::Open(peer(64500, false))))),
            (frame(OPEN, &[&plain[..], &[3, 2, 9, 0]].concat()), Err(Notification::MALFORMED_OPEN)),
            (frame(OPEN, &plain), Err(Notification::MALFORMED_OPEN)),
            (frame(OPEN, &[3]), Err(Notification::UNSUPPORTED_VERSION)),
            (frame(NOTIFICATION, &[6, 2, 0]), Ok(Some(Message::Notification(Notification(6, 2))))),
            (frame(NOTIFICATION, &[6]), Err(Notification::BAD_LENGTH)),
            (end_of_routes(Family::V4), Ok(Some(Message::Keepalive))),
            (frame(9, &[]), Err(Notification::BAD_TYPE)),
            ([&MARKER[..], &[0, 18, KEEPALIVE]].concat(), Err(Notification::BAD_LENGTH)),
            (b"SSH-2.0-OpenSSH_9.2p1".to_vec(), Err(Notification::NOT_SYNCHRONIZED)),
        ] {
            let mut buffer = bytes.clone();
            assert_eq!(take(&mut buffer), expected, "{bytes:?}");
            assert_eq!(buffer.is_empty(), matches!(expected, Ok(Some(_))));
        }
    }

    #[test]
    fn the_path_depends_on_the_peer() {
        let next_hop = "192.0.2.1".parse().unwrap();
        let address = "198.51.100.7".parse().unwrap();
        let origin = [0x40, 1, 1, 0];
        let hop = [0x40, 3, 4, 192, 0, 2, 1];
        for (peer, path, preference) in [
            (peer(64500, true), &[0x40, 2, 6, 2, 1, 0, 0, 0xfc, 0][..], &[][..]),
            (peer(64500, false), &[0x40, 2, 4, 2, 1, 0xfc, 0], &[]),
            (peer(64512, true), &[0x40, 2, 0], &[0x40, 5, 4, 0, 0, 0, 100]),
        ] {
            let attributes = [&origin[..], path, &hop, preference].concat();
            let body = [&[0, 0, 0, attributes.len() as u8][..], &attributes, &[32, 198, 51, 100, 7]].concat();
            assert_eq!(SPEAKER.announce(&peer, next_hop, &[address])[HEADER_LEN..], body, "{peer:?}");
        }
    }

    #[test]
    fn many_routes_are_split_into_messages_of_a_valid_length() {
        let addresses: Vec<IpAddr> = (0..1000).map(|number| Family::V6.address(number)).collect();
        let announced = SPEAKER.announce(&peer(64512, true), addresses[1], &addresses);
        for mut buffer in [announced, withdraw(Family::V6, &addresses)] {
            assert_eq!(std::iter::from_fn(|| take(&mut buffer).unwrap()).count(), 5);
        }
    }
}
