//! The address that a machine uses while it has no network. It is on `lo`, where only the machine and its pods reach it.
//! Endpoints may have neither a loopback nor a link-local address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::kernel::{Kernel, KernelError};

/// MTU that is assumed for the missing network. Pods keep theirs when it comes up, so it must fit most networks.
pub(crate) const MTU: u32 = 1400;
/// Index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;

/// Returns the placeholder of a family. That of IPv4 is the dummy address of RFC 7600, which no network uses.
pub fn address(is_ipv6: bool) -> IpAddr {
    if is_ipv6 {
        Ipv6Addr::new(0xfd74, 0x7269, 0x7265, 0, 0, 0, 0, 8).into()
    } else {
        Ipv4Addr::new(192, 0, 0, 8).into()
    }
}

pub fn is_placeholder(ip: IpAddr) -> bool {
    ip == address(ip.is_ipv6())
}

/// Adds the placeholder of a family to this network namespace, and sets `lo` up.
pub async fn add(is_ipv6: bool) -> Result<(), KernelError> {
    let kernel = Kernel::open()?;
    kernel.add_address(kernel.set_loopback_up().await?, address(is_ipv6), true).await
}

/// Removes the placeholder of a family; succeeds if it does not exist.
pub async fn remove(is_ipv6: bool) -> Result<(), KernelError> {
    Kernel::open()?.delete_address(LOOPBACK, address(is_ipv6)).await
}
