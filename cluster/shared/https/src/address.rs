//! Addresses to which users may direct a server or proxy: neither its own nor those that trust every client, such as
//! cloud metadata services.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Metadata services of cloud providers outside of the link-local range.
const METADATA_SERVICES: [IpAddr; 5] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// Returns whether users may direct connections to this address.
pub fn is_remote(address: IpAddr) -> bool {
    let special = match address {
        IpAddr::V4(v4) => {
            v4.octets()[0] == 0
                || v4.is_loopback()
                || v4.is_link_local()
                || v4.is_multicast()
                || v4.is_broadcast()
        }
        IpAddr::V6(v6) => {
            v6.is_unspecified()
                || v6.is_loopback()
                || v6.is_unicast_link_local()
                || v6.is_multicast()
                || embedded_ipv4(v6).is_some_and(|v4| !is_remote(v4.into()))
        }
    };
    !special && !METADATA_SERVICES.contains(&address)
}

/// Returns the IPv4 address to which packets for an IPv6 address are finally sent: IPv4-mapped, IPv4-compatible,
/// translated or 6to4.
fn embedded_ipv4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let last = |s: [u16; 8]| Ipv4Addr::from_bits(u32::from(s[6]) << 16 | u32::from(s[7]));
    match address.segments() {
        s @ ([0, 0, 0, 0, 0, 0 | 0xffff, _, _] | [0, 0, 0, 0, 0xffff, 0, _, _]) => Some(last(s)),
        s @ [0x64, 0xff9b, 0 | 1, ..] => Some(last(s)),
        [0x2002, high, low, ..] => Some(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_metadata_addresses_are_forbidden() {
        let table = [
            ("10.244.1.7", true),
            ("192.168.0.1", true),
            ("100.64.3.2", true),
            ("240.0.0.1", true),
            ("2001:db8::1", true),
            ("fd00::1", true),
            ("::ffff:10.244.1.7", true),
            ("64:ff9b::8.8.8.8", true),
            ("0.0.0.0", false),
            ("0.1.2.3", false),
            ("127.0.0.1", false),
            ("127.255.0.9", false),
            ("169.254.169.254", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
            ("100.100.100.200", false),
            ("168.63.129.16", false),
            ("::", false),
            ("::1", false),
            ("fe80::1", false),
            ("febf::1", false),
            ("ff02::1", false),
            ("fd00:ec2::254", false),
            ("::ffff:127.0.0.1", false),
            ("::ffff:0.0.0.0", false),
            ("::ffff:169.254.169.254", false),
            ("::127.0.0.1", false),
            ("::ffff:0:127.0.0.1", false),
            ("64:ff9b::127.0.0.1", false),
            ("64:ff9b:1::169.254.169.254", false),
            ("2002:7f00:1::", false),
            ("2002:a9fe:a9fe::1", false),
        ];
        for (address, allowed) in table {
            assert_eq!(is_remote(address.parse().unwrap()), allowed, "{address}");
        }
    }
}
