//! A virtual IP: an address that one of several machines has at a time. The caller decides which one.

use std::net::IpAddr;
use std::time::Duration;

use super::frames::{Arp, BROADCAST, ETHERTYPE_ARP, ETHERTYPE_IPV6, Payload};
use super::socket::PacketSocket;
use crate::kernel::{Interface, Kernel, KernelError};

/// Time after which the kernel removes the address unless it is renewed, for example after a crash.
const LIFETIME: Duration = Duration::from_secs(3);

/// Reason why a virtual IP cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum VirtualIpError {
    #[error("no Ethernet interface of this machine has a subnet that contains {0}")]
    NoSubnet(IpAddr),
    #[error("{0} is a permanent address of this machine: choose an unused address of its subnet")]
    InUse(IpAddr),
    #[error(transparent)]
    Kernel(#[from] KernelError),
}

/// A virtual IP in the current network namespace.
pub struct VirtualIp {
    address: IpAddr,
    kernel: Kernel,
    /// Interface on which the address was last added or found.
    interface: Interface,
}

impl VirtualIp {
    /// Longest interval between two calls of [`Self::hold`] that keeps the address.
    pub const RENEWAL: Duration = Duration::from_secs(1);

    /// Selects the interface whose subnet contains `address`.
    pub async fn open(address: IpAddr) -> Result<VirtualIp, VirtualIpError> {
        let kernel = Kernel::open().map_err(KernelError::from)?;
        let interface = select(address, &kernel.ethernet_interfaces().await?)?;
        Ok(VirtualIp { address, kernel, interface })
    }

    /// Adds or renews the address, and announces it to the neighbours: a gratuitous ARP request, or an unsolicited
    /// neighbour advertisement.
    pub async fn hold(&mut self) -> Result<(), VirtualIpError> {
        if self.kernel.add_expiring_address(self.interface.index, self.address, LIFETIME).await.is_err() {
            // The interface may have been created again.
            self.interface = select(self.address, &self.kernel.ethernet_interfaces().await?)?;
            self.kernel.add_expiring_address(self.interface.index, self.address, LIFETIME).await?;
        }
        let Interface { index, mac, .. } = self.interface;
        let arp = Arp { is_reply: false, sender: (mac, self.address), target: ([0; 6], self.address) };
        let (to, bytes) = Payload::Arp(arp).encode(BROADCAST);
        let ethertype = if self.address.is_ipv4() { ETHERTYPE_ARP } else { ETHERTYPE_IPV6 };
        let sent = PacketSocket::open(index, ethertype).and_then(|socket| socket.send(to, &bytes));
        Ok(sent.map_err(KernelError::from)?)
    }

    /// Removes the address; succeeds if the machine does not have it.
    pub async fn release(&self) -> Result<(), VirtualIpError> {
        Ok(self.kernel.delete_address(self.interface.index, self.address).await?)
    }
}

/// An address with a lifetime and without a subnet is the virtual IP itself, left by an earlier process.
fn select(address: IpAddr, interfaces: &[Interface]) -> Result<Interface, VirtualIpError> {
    let has_subnet = |one: &Interface| one.address.prefix_len() < one.address.max_prefix_len();
    if interfaces.iter().any(|one| one.address.addr() == address && (one.is_permanent || has_subnet(one))) {
        return Err(VirtualIpError::InUse(address));
    }
    let found = interfaces.iter().find(|one| has_subnet(one) && one.address.contains(&address));
    found.copied().ok_or(VirtualIpError::NoSubnet(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interface_is_selected_by_its_subnet() {
        let interfaces = [(2, "10.0.0.100/32"), (2, "10.0.0.6/32"), (2, "10.0.0.5/24"), (3, "fd00::5/64")]
            .map(|(index, address)| Interface {
                index,
                mac: [0; 6],
                address: address.parse().unwrap(),
                has_carrier: true,
                is_permanent: address != "10.0.0.100/32",
            });
        for (address, expected) in [
            ("10.0.0.100", Ok(2)),
            ("fd00::100", Ok(3)),
            ("10.0.1.100", Err("no Ethernet interface")),
            ("10.0.0.6", Err("permanent address")),
            ("10.0.0.5", Err("permanent address")),
        ] {
            match (select(address.parse().unwrap(), &interfaces), expected) {
                (Ok(interface), Ok(index)) => assert_eq!(interface.index, index),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (found, _) => panic!("{address}: {found:?}"),
            }
        }
    }
}
