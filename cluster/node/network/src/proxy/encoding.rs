//! Encodes keys and values of the kernel's sets: every part occupies whole words of four bytes.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::service::Frontend;
use super::state::Slot;
use crate::addresses::family::Address;

/// Encodes a number or mark in the byte order of the kernel's registers.
pub(super) fn number(number: u32) -> Vec<u8> {
    number.to_ne_bytes().to_vec()
}

/// Encodes an interface name as the kernel compares it: all sixteen bytes.
pub(super) fn interface(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(libc::IFNAMSIZ, 0);
    bytes
}

/// Encodes the key of a frontend.
pub(super) fn frontend_bytes(frontend: Frontend) -> Vec<u8> {
    let mut key = Vec::with_capacity(24);
    key.extend_from_slice(&frontend.address.bytes());
    key.extend_from_slice(&[frontend.protocol.number(), 0, 0, 0]);
    key.extend_from_slice(&frontend.port.to_be_bytes());
    key.extend_from_slice(&[0; 2]);
    key
}

/// Encodes the key of the endpoint with this index.
pub(super) fn endpoint_key_bytes(slot: Slot, index: usize) -> Vec<u8> {
    let mut key = frontend_bytes(slot.frontend);
    key.extend_from_slice(&number(index as u32));
    key
}

/// Encodes the first and the last key for clients of a frontend from this network.
pub(super) fn source_bytes(frontend: Frontend, network: IpNet) -> [Vec<u8>; 2] {
    [network.network(), network.broadcast()]
        .map(|client| [&frontend_bytes(frontend)[..], &client.bytes()].concat())
}

pub(super) fn endpoint_bytes(endpoint: SocketAddr) -> Vec<u8> {
    let mut bytes = endpoint.ip().bytes();
    bytes.extend_from_slice(&endpoint.port().to_be_bytes());
    bytes.extend_from_slice(&[0; 2]);
    bytes
}

/// Encodes the source and destination of a pod that connects to itself.
pub(super) fn hairpin_bytes(address: IpAddr) -> Vec<u8> {
    [address.bytes(), address.bytes()].concat()
}
