//! The WireGuard link, and its peers in the kernel. They are configured over generic netlink (`linux/wireguard.h`).
//!
//! A node accepts from a tunnel only the pod addresses of its other end.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ipnet::IpNet;
use rtnetlink::{LinkUnspec, LinkWireguard};

use super::keys::{PrivateKey, PublicKey};
use super::sites::Remote;
use crate::addresses::family::Address;
use crate::kernel::netlink::{Attributes, Message, RequestError, Socket};
use crate::kernel::sysctl::Sysctls;
use crate::kernel::{self, Kernel, KernelError};

/// Name of the WireGuard link.
pub const INTERFACE: &str = "trireme-wg";
/// UDP port. It is not WireGuard's usual one, which a VPN of the machine may have.
pub const WIREGUARD_PORT: u16 = 51871;
/// Size of the outer UDP and WireGuard headers.
pub const OVERHEAD_BYTES: u32 = 40;
/// Seconds between the packets that keep a NAT open. The other end also learns a new address from them.
const KEEPALIVE_S: u16 = 10;

/// Length of `struct genlmsghdr`.
const HEADER_LEN: usize = 4;
const REQUEST: u16 = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
const DUMP: u16 = (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16;
const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;
const DEVICE_INDEX: u16 = 1;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_ALLOWED_IPS: u16 = 9;
const REMOVE_PEER: u32 = 1;
const REPLACE_ALLOWED_IPS: u32 = 2;
const ALLOWED_FAMILY: u16 = 1;
const ALLOWED_ADDRESS: u16 = 2;
const ALLOWED_PREFIX_LEN: u16 = 3;

/// Another node. The kernel accepts from it only packets with a source in its pod CIDRs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tunnel {
    pub remote: Remote,
    pub pod_cidrs: Vec<IpNet>,
}

pub type Tunnels = BTreeMap<PublicKey, Tunnel>;

/// The WireGuard link of this network namespace.
pub struct WireGuard {
    pub index: u32,
    socket: Socket,
    /// Number of WireGuard's family in generic netlink.
    family: u16,
    own_key: PublicKey,
    /// Peers configured in the kernel; `None` if unknown.
    applied: Option<Tunnels>,
}

impl WireGuard {
    /// Creates the link, or reuses an existing one with its peers and their sessions.
    pub async fn open(
        kernel: &Kernel,
        key: &PrivateKey,
        mtu: u32,
        has_ipv6: bool,
    ) -> Result<Self, KernelError> {
        if kernel.link(INTERFACE).await?.is_none() {
            match kernel.add_link(LinkWireguard::new(INTERFACE).build()).await {
                Err(KernelError::Missing(_)) => {
                    return Err(KernelError::NoWireGuard);
                }
                result => result?,
            }
        }
        let index =
            kernel.link(INTERFACE).await?.ok_or(KernelError::NoInterface(INTERFACE.into()))?.header.index;
        let socket = Socket::open_generic()?;
        let family = family_number(&socket, b"wireguard\0").map_err(KernelError::WireGuard)?;
        let family = family.ok_or(KernelError::NoWireGuard)?;
        let request = device_request((family, index), SET_DEVICE, |message| {
            message.attribute(DEVICE_PRIVATE_KEY, key.as_bytes());
            message.attribute(DEVICE_PORT, &WIREGUARD_PORT.to_ne_bytes());
        });
        socket.transact(&request).map_err(KernelError::WireGuard)?;
        Sysctls::overlay_link(INTERFACE, has_ipv6).write()?;
        kernel.set_link(LinkUnspec::new_with_ifindex(index).mtu(mtu).up().build()).await?;
        Ok(Self { index, socket, family, own_key: key.public_key(), applied: None })
    }

    /// Configures exactly these peers. Those that remain keep their sessions, and the addresses that the kernel has learned.
    pub fn set_tunnels(&mut self, desired: &Tunnels) -> Result<(), RequestError> {
        let applied = self.applied.take();
        let present: BTreeSet<PublicKey> = match &applied {
            Some(applied) => applied.keys().copied().collect(),
            None => self.read()?.peers,
        };
        let removed = present.iter().filter(|key| !desired.contains_key(key)).map(|key| (key, None));
        let applied = applied.unwrap_or_default();
        let changed = desired.iter().filter(|(key, tunnel)| applied.get(key) != Some(tunnel));
        for (key, tunnel) in removed.chain(changed.map(|(key, tunnel)| (key, Some(tunnel)))) {
            self.socket.transact(&peer_request(
                (self.family, self.index),
                key,
                tunnel,
                present.contains(key),
            ))?;
        }
        self.applied = Some(desired.clone());
        Ok(())
    }

    /// Describes how the kernel differs from the last configuration. WireGuard has no events.
    pub fn drift(&self) -> Result<Option<String>, RequestError> {
        let Some(applied) = &self.applied else { return Ok(None) };
        let cidrs = applied.values().flat_map(|tunnel| &tunnel.pod_cidrs);
        let desired = Device {
            key: Some(self.own_key),
            port: Some(WIREGUARD_PORT),
            peers: applied.keys().copied().collect(),
            allowed: cidrs.map(|cidr| (cidr.bytes(), cidr.prefix_len())).collect(),
        };
        Ok((self.read()? != desired).then(|| format!("the key, port or peers of {INTERFACE} have changed")))
    }

    fn read(&self) -> Result<Device, RequestError> {
        let mut device = Device::default();
        let request = device_request((self.family, self.index), GET_DEVICE, |_| ());
        self.socket.dump(&request, |body| device.add(attributes(body)))?;
        Ok(device)
    }
}

/// Configuration of the link, without the endpoints of its peers, which may roam.
#[derive(Debug, Default, PartialEq)]
struct Device {
    key: Option<PublicKey>,
    port: Option<u16>,
    peers: BTreeSet<PublicKey>,
    /// Addresses and prefix lengths.
    allowed: BTreeSet<(Vec<u8>, u8)>,
}

impl Device {
    /// Adds one message of a dump.
    fn add(&mut self, message: Attributes<'_>) {
        let key = |bytes: &[u8]| bytes.try_into().ok().map(PublicKey);
        self.key = self.key.or(message.find(DEVICE_PUBLIC_KEY).and_then(key));
        let port = message.find(DEVICE_PORT).and_then(|bytes| bytes.try_into().ok());
        self.port = self.port.or(port.map(u16::from_ne_bytes));
        for (_, peer) in message.nested(DEVICE_PEERS).into_iter().flatten() {
            self.peers.extend(Attributes(peer).find(PEER_KEY).and_then(key));
            let allowed = Attributes(peer).nested(PEER_ALLOWED_IPS).into_iter().flatten();
            self.allowed.extend(allowed.map(|(_, item)| Attributes(item)).filter_map(|item| {
                Some((item.find(ALLOWED_ADDRESS)?.to_vec(), *item.find(ALLOWED_PREFIX_LEN)?.first()?))
            }));
        }
    }
}

/// Removes the link, and with it its routes and peers.
pub async fn remove(kernel: &Kernel) -> Result<(), KernelError> {
    match kernel.link(INTERFACE).await? {
        Some(link) => kernel.delete_link(link.header.index).await,
        None => Ok(()),
    }
}

/// Returns the number of a family of generic netlink, if the kernel has it.
fn family_number(socket: &Socket, name: &[u8]) -> Result<Option<u16>, RequestError> {
    let mut request = Message::default();
    let mut found = None;
    request.push(libc::GENL_ID_CTRL as u16, DUMP, 1, |body| {
        body.raw(&[libc::CTRL_CMD_GETFAMILY as u8, 1, 0, 0])
    });
    socket.dump(&request, |body| {
        if attributes(body).find(libc::CTRL_ATTR_FAMILY_NAME as u16) == Some(name) {
            let number = attributes(body).find(libc::CTRL_ATTR_FAMILY_ID as u16);
            found = number.and_then(|bytes| bytes.try_into().ok()).map(u16::from_ne_bytes);
        }
    })?;
    Ok(found)
}

fn attributes(body: &[u8]) -> Attributes<'_> {
    Attributes(body.get(HEADER_LEN..).unwrap_or_default())
}

fn device_request((family, index): (u16, u32), command: u8, body: impl FnOnce(&mut Message)) -> Message {
    let mut request = Message::default();
    request.push(family, if command == GET_DEVICE { DUMP } else { REQUEST }, 1, |message| {
        message.raw(&[command, 1, 0, 0]);
        message.attribute(DEVICE_INDEX, &index.to_ne_bytes());
        body(message);
    });
    request
}

/// Returns the request that sets a peer, or removes it.
fn peer_request(device: (u16, u32), key: &PublicKey, tunnel: Option<&Tunnel>, exists: bool) -> Message {
    let allowed = |message: &mut Message, cidr: &IpNet| {
        message.attribute(ALLOWED_FAMILY, &u16::from(cidr.family().number()).to_ne_bytes());
        message.attribute(ALLOWED_ADDRESS, &cidr.bytes());
        message.attribute(ALLOWED_PREFIX_LEN, &[cidr.prefix_len()]);
    };
    let peer = |message: &mut Message| {
        message.attribute(PEER_KEY, &key.0);
        let Some(tunnel) = tunnel else { return message.attribute(PEER_FLAGS, &REMOVE_PEER.to_ne_bytes()) };
        message.attribute(PEER_FLAGS, &REPLACE_ALLOWED_IPS.to_ne_bytes());
        let Remote { address, needs_keepalive, is_learned } = tunnel.remote;
        if !(exists && is_learned) {
            message
                .attribute(PEER_ENDPOINT, &kernel::socket_address(SocketAddr::new(address, WIREGUARD_PORT)));
        }
        message.attribute(PEER_KEEPALIVE, &(KEEPALIVE_S * u16::from(needs_keepalive)).to_ne_bytes());
        message.nested(PEER_ALLOWED_IPS, |list| {
            tunnel.pod_cidrs.iter().for_each(|cidr| list.nested(0, |item| allowed(item, cidr)));
        });
    };
    device_request(device, SET_DEVICE, |message| message.nested(DEVICE_PEERS, |list| list.nested(0, peer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_encoded_for_the_kernel() {
        let tunnel = Tunnel {
            remote: Remote { address: "192.0.2.7".parse().unwrap(), needs_keepalive: true, is_learned: true },
            pod_cidrs: vec!["10.244.7.0/24".parse().unwrap()],
        };
        let key = PublicKey([7; 32]);
        #[rustfmt::skip]
        let expected = [
            &[140, 0, 0, 0, 30, 0, 5, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 0][..],
            &[8, 0, 1, 0, 9, 0, 0, 0],
            &[112, 0, 8, 0x80, 108, 0, 0, 0x80, 36, 0, 1, 0], &key.0,
            &[8, 0, 3, 0, 2, 0, 0, 0],
            &[20, 0, 4, 0, 2, 0, 0xca, 0x9f, 192, 0, 2, 7, 0, 0, 0, 0, 0, 0, 0, 0],
            &[6, 0, 5, 0, 10, 0, 0, 0],
            &[32, 0, 9, 0x80, 28, 0, 0, 0x80, 6, 0, 1, 0, 2, 0, 0, 0, 8, 0, 2, 0, 10, 244, 7, 0, 5, 0, 3, 0, 24, 0, 0, 0],
        ];
        assert_eq!(peer_request((30, 9), &key, Some(&tunnel), false).as_bytes(), expected.concat());
        let without_address = peer_request((30, 9), &key, Some(&tunnel), true);
        assert_eq!(without_address.as_bytes().len(), expected.concat().len() - 20);
        assert!(peer_request((30, 9), &key, None, true).as_bytes().ends_with(&[8, 0, 3, 0, 1, 0, 0, 0]));

        let mut device = Device::default();
        device.add(attributes(&expected.concat()[16..]));
        let allowed = [(vec![10, 244, 7, 0], 24)].into();
        assert_eq!(device, Device { key: None, port: None, peers: [key].into(), allowed });
    }

    #[test]
    fn families_of_generic_netlink_are_found_by_name() {
        let socket = Socket::open_generic().unwrap();
        assert_eq!(family_number(&socket, b"nlctrl\0").unwrap(), Some(libc::GENL_ID_CTRL as u16));
        assert_eq!(family_number(&socket, b"other\0").unwrap(), None);
    }
}
