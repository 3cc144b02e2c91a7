//! Classifies the addresses of registries: this machine itself, and addresses that cannot be a registry.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The metadata services that are not link-local: of Alibaba Cloud, and of AWS with IPv6.
const METADATA: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// Parses a host, with or without port, as an IP address.
fn parse(host: &str) -> Option<IpAddr> {
    let bare = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    bare.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// Returns whether the host, with or without port, is this machine itself.
pub fn is_loopback(host: &str) -> bool {
    let name = host.split(':').next().unwrap_or_default().trim_end_matches('.');
    let named = name == "localhost" || name.ends_with(".localhost");
    named || parse(host).is_some_and(|address| address.is_loopback() || address.is_unspecified())
}

/// Returns whether the host, with or without port, is an address that cannot be a registry, such as a
/// link-local one: cloud providers serve this machine's secrets there.
pub fn is_never_a_registry(host: &str) -> bool {
    parse(host).is_some_and(|address| {
        let link_local = match address {
            IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        link_local || METADATA.contains(&address) || address.is_unspecified() || address.is_multicast()
    })
}
