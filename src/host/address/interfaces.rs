//! Reads the addresses and routes of this machine. It sends no packet.

use std::ffi::CStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use network::placeholder::is_placeholder;

use super::choice::Observation;

/// Name prefix of the links of the overlay.
const OVERLAY: &str = "trireme-";
/// Name prefixes of links that lead to the machine's own containers and virtual machines.
const INTERNAL: [&str; 10] =
    ["docker", "br-", "podman", "virbr", "lxcbr", "lxdbr", "incusbr", "cni", "kube-", "trireme"];

/// An address of an interface.
pub struct InterfaceAddress {
    interface: String,
    ip: IpAddr,
    is_up: bool,
    /// Virtual IPs and the addresses of most tunnels have none.
    has_subnet: bool,
}

impl InterfaceAddress {
    /// Returns whether it is an address of the overlay or of the cluster DNS. The kernel takes these as the source of a
    /// route whose interface has no address.
    fn is_of_cluster(&self) -> bool {
        self.interface.starts_with(OVERLAY)
            || (self.interface == "lo" && matches!(self.ip, IpAddr::V6(ip) if ip.is_unique_local()))
    }

    fn is_candidate(&self) -> bool {
        let is_internal =
            self.interface == "lo" || INTERNAL.iter().any(|prefix| self.interface.starts_with(prefix));
        // The bind fails during duplicate address detection.
        self.is_up && self.has_subnet && !is_internal && UdpSocket::bind((self.ip, 0)).is_ok()
    }
}

/// Returns the addresses of one family among `all`, and the source addresses of the default route and of those to `servers`.
pub fn observe(all: &[InterfaceAddress], servers: &[IpAddr], is_ipv6: bool) -> Observation {
    let is_usable = |ip: &IpAddr| {
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_special = is_link_local || ip.is_loopback() || ip.is_unspecified() || is_placeholder(*ip);
        ip.is_ipv6() == is_ipv6 && !is_special && !all.iter().any(|own| own.ip == *ip && own.is_of_cluster())
    };
    let far = if is_ipv6 {
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))
    } else {
        IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1))
    };
    let others = all.iter().filter(|own| own.is_candidate()).map(|own| own.ip);
    Observation {
        routed: source_for(far).filter(is_usable),
        assigned: all.iter().map(|own| own.ip).collect(),
        candidates: servers.iter().copied().filter_map(source_for).chain(others).filter(is_usable).collect(),
    }
}

/// Returns the source address of the route to `destination`, if there is a route.
pub fn source_for(destination: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if destination.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).ok()?;
    socket.connect((destination, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the addresses of all interfaces.
pub fn list() -> io::Result<Vec<InterfaceAddress>> {
    let mut first: *mut libc::ifaddrs = std::ptr::null_mut();
    let mut all = Vec::new();
    // SAFETY: the list, with its names and addresses, is valid until it is freed. Only copies leave this block.
    unsafe {
        if libc::getifaddrs(&raw mut first) != 0 {
            return Err(io::Error::last_os_error());
        }
        let mut next = first;
        while let Some(entry) = next.as_ref() {
            next = entry.ifa_next;
            let Some(ip) = read_ip(entry.ifa_addr) else { continue };
            all.push(InterfaceAddress {
                interface: CStr::from_ptr(entry.ifa_name).to_string_lossy().into_owned(),
                ip,
                is_up: entry.ifa_flags & libc::IFF_UP as u32 != 0,
                has_subnet: read_ip(entry.ifa_netmask).is_some_and(|mask| {
                    mask != Ipv4Addr::BROADCAST && mask != Ipv6Addr::from_bits(u128::MAX)
                }),
            });
        }
        libc::freeifaddrs(first);
    }
    Ok(all)
}

/// Returns the IP address in a socket address.
///
/// # Safety
/// `address` is null, or points to a socket address with the size of its family.
unsafe fn read_ip(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        match i32::from(address.as_ref()?.sa_family) {
            libc::AF_INET => Some(
                address.cast::<libc::sockaddr_in>().read_unaligned().sin_addr.s_addr.to_ne_bytes().into(),
            ),
            libc::AF_INET6 => {
                Some(address.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr.into())
            }
            _ => None,
        }
    }
}
