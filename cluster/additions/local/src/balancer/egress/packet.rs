//! Reads the IPv4 packets that open a flow, and writes the answers. No I/O.
//!
//! The kernel completes the length and the checksum of each IP header that is sent.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

pub const BYTES_MAX: usize = 65_535;
pub const ECHO_REPLY: u8 = 0;
const ECHO_REQUEST: u8 = 8;
const DESTINATION_UNREACHABLE: u8 = 3;
const ICMP: u8 = 1;
pub const TCP: u8 = 6;
const UDP: u8 = 17;
const HEADER_BYTES: usize = 20;
/// Payload of a fragment on a link with an MTU of 1,500.
const FRAGMENT_BYTES: usize = 1480;
const MORE_FRAGMENTS: u16 = 0x2000;

/// Addresses and ports of a flow. A ping has the ports 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ends {
    pub client: SocketAddrV4,
    pub server: SocketAddrV4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload {
    Syn { sequence: u32 },
    Udp,
    Ping,
}

/// Codes of ICMP's "destination unreachable".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreachable {
    Network = 0,
    Host = 1,
    Port = 3,
}

impl Unreachable {
    /// Returns the code with which a client gets the same error.
    pub fn from_error(error: &io::Error) -> Unreachable {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Unreachable::Port,
            io::ErrorKind::NetworkUnreachable => Unreachable::Network,
            _ => Unreachable::Host,
        }
    }
}

/// A packet of a client.
#[derive(Debug)]
pub struct Packet {
    pub ends: Ends,
    pub payload: Payload,
    bytes: Vec<u8>,
    header_bytes: usize,
}

/// A message to a client, before it is split into fragments.
pub struct Message {
    from: Ipv4Addr,
    pub to: Ipv4Addr,
    protocol: u8,
    body: Vec<u8>,
}

impl Packet {
    /// Returns `None` for a malformed packet, and for one that opens no flow.
    pub fn parse(bytes: &[u8]) -> Option<Packet> {
        let header: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        let bytes = bytes.get(..usize::from(u16::from_be_bytes([header[2], header[3]])))?;
        let header_bytes = usize::from(header[0] & 0xf) * 4;
        let body =
            bytes.get(header_bytes..).filter(|body| header_bytes >= HEADER_BYTES && body.len() >= 8)?;
        let payload = match header[9] {
            TCP if body.len() >= 20 => {
                Payload::Syn { sequence: u32::from_be_bytes(*body[4..].first_chunk()?) }
            }
            UDP => Payload::Udp,
            ICMP if body[0] == ECHO_REQUEST => Payload::Ping,
            _ => return None,
        };
        let end = |address: usize, port: usize| {
            let port =
                if payload == Payload::Ping { 0 } else { u16::from_be_bytes([body[port], body[port + 1]]) };
            Some(SocketAddrV4::new(Ipv4Addr::from(*header[address..].first_chunk::<4>()?), port))
        };
        let ends = Ends { client: end(12, 0)?, server: end(16, 2)? };
        Some(Packet { ends, payload, bytes: bytes.to_vec(), header_bytes })
    }

    /// Returns the TCP, UDP or ICMP message with its header.
    pub fn body(&self) -> &[u8] {
        &self.bytes[self.header_bytes..]
    }

    /// Returns the data of a datagram or a ping.
    pub fn data(&self) -> &[u8] {
        &self.body()[8..]
    }

    /// Returns a SYN with its checksum, which the sender leaves to the network card.
    pub fn with_tcp_checksum(&self) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        let at = self.header_bytes + 16;
        bytes[at..at + 2].fill(0);
        let length = (self.body().len() as u16).to_be_bytes();
        let sum = checksum(&[&bytes[12..20], &[0, TCP], &length, &bytes[self.header_bytes..]].concat());
        bytes[at..at + 2].copy_from_slice(&sum);
        bytes
    }

    /// Returns a datagram from the packet's destination. It has no checksum, which is optional.
    pub fn udp_reply(&self, data: &[u8]) -> Message {
        let header = [self.ends.server.port(), self.ends.client.port(), (8 + data.len()) as u16, 0];
        self.reply(*self.ends.server.ip(), UDP, [header.map(u16::to_be_bytes).as_flattened(), data].concat())
    }

    /// Returns the answer to a ping.
    pub fn echo_reply(&self) -> Message {
        self.icmp(*self.ends.server.ip(), [ECHO_REPLY, 0], &self.body()[4..])
    }

    /// Returns the error that the router `from` sends for this packet.
    pub fn unreachable(&self, from: Ipv4Addr, reason: Unreachable) -> Message {
        let quoted = [&[0; 4], &self.bytes[..self.header_bytes + 8]].concat();
        self.icmp(from, [DESTINATION_UNREACHABLE, reason as u8], &quoted)
    }

    fn icmp(&self, from: Ipv4Addr, kind: [u8; 2], rest: &[u8]) -> Message {
        let sum = checksum(&[&kind, rest].concat());
        self.reply(from, ICMP, [&kind, &sum, rest].concat())
    }

    fn reply(&self, from: Ipv4Addr, protocol: u8, body: Vec<u8>) -> Message {
        Message { from, to: *self.ends.client.ip(), protocol, body }
    }
}

impl Message {
    /// Returns the IP packets. The kernel would replace the identification 0 in each of them by another one.
    pub fn fragments(&self, identification: std::num::NonZeroU16) -> impl Iterator<Item = Vec<u8>> {
        self.body.chunks(FRAGMENT_BYTES).enumerate().map(move |(index, part)| {
            let offset = index * FRAGMENT_BYTES;
            let more = if offset + part.len() < self.body.len() { MORE_FRAGMENTS } else { 0 };
            let fields = [0x4500, 0, identification.get(), more | (offset / 8) as u16].map(u16::to_be_bytes);
            let rest = [64, self.protocol, 0, 0];
            [fields.as_flattened(), &rest, &self.from.octets(), &self.to.octets(), part].concat()
        })
    }
}

/// Returns the Internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or(0));
    let mut sum: u32 = bytes.chunks(2).map(word).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    (!(sum as u16)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A privileged pod can send any bytes, and a panic would end the balancer.
    #[test]
    fn no_header_makes_the_relay_panic() {
        let mut parsed = 0;
        for protocol in [ICMP, TCP, UDP] {
            for (words, length) in (0..16).flat_map(|words| (0..100).map(move |length| (words, length))) {
                let mut bytes = [ECHO_REQUEST; 90];
                [bytes[0], bytes[2], bytes[3], bytes[9]] = [0x40 | words, 0, length, protocol];
                let Some(packet) = Packet::parse(&bytes) else { continue };
                let error = packet.unreachable(Ipv4Addr::LOCALHOST, Unreachable::Port);
                assert_eq!([checksum(&error.body), checksum(&packet.echo_reply().body)], [[0, 0]; 2]);
                assert_eq!(packet.udp_reply(packet.data()).body.len(), packet.body().len());
                assert!(protocol != TCP || packet.with_tcp_checksum().len() == usize::from(length));
                parsed += 1;
            }
        }
        assert!(parsed > 1000, "{parsed}");
    }
}
