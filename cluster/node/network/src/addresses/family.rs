//! Address families. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    /// Returns the length of an address in bytes.
    pub fn address_len(self) -> u8 {
        match self {
            Family::V4 => 4,
            Family::V6 => 16,
        }
    }

    /// Returns the number of 32-bit words of an address.
    pub fn words(self) -> u8 {
        self.address_len() / 4
    }

    /// Returns the address with these bits; for IPv4, with the lower 32.
    pub fn address(self, bits: u128) -> IpAddr {
        match self {
            Family::V4 => Ipv4Addr::from_bits(bits as u32).into(),
            Family::V6 => Ipv6Addr::from_bits(bits).into(),
        }
    }

    pub fn unspecified(self) -> IpAddr {
        self.address(0)
    }

    /// Returns the number of the family in sockets (`AF_*`), which netfilter uses, too.
    pub fn number(self) -> u8 {
        match self {
            Family::V4 => libc::AF_INET as u8,
            Family::V6 => libc::AF_INET6 as u8,
        }
    }

    /// Returns its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Family::V4 => "IPv4",
            Family::V6 => "IPv6",
        }
    }

    /// Returns its name in `nft`.
    pub fn nft_name(self) -> &'static str {
        match self {
            Family::V4 => "ip",
            Family::V6 => "ip6",
        }
    }

    /// Parses an address; `None` if it is of the other family.
    pub fn parse(self, text: &str) -> Option<IpAddr> {
        text.parse().ok().filter(|address: &IpAddr| address.family() == self)
    }
}

/// Properties of an address, or of the address of a network.
pub trait Address: Copy {
    fn family(self) -> Family;

    fn bits(self) -> u128;

    /// Returns the bytes in network order.
    fn bytes(self) -> Vec<u8> {
        self.bits().to_be_bytes()[usize::from(16 - self.family().address_len())..].to_vec()
    }
}

impl Address for IpAddr {
    fn family(self) -> Family {
        if self.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    fn bits(self) -> u128 {
        match self {
            IpAddr::V4(address) => address.to_bits().into(),
            IpAddr::V6(address) => address.to_bits(),
        }
    }
}

impl Address for IpNet {
    fn family(self) -> Family {
        self.addr().family()
    }

    fn bits(self) -> u128 {
        self.network().bits()
    }
}

/// Addresses of a node and its cluster in one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stack {
    /// Address of this node: its `InternalIP`.
    pub node_ip: IpAddr,
    pub service_cidr: IpNet,
    pub cluster_cidr: IpNet,
}

impl Stack {
    pub(crate) fn family(&self) -> Family {
        self.node_ip.family()
    }
}
