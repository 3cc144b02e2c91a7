//! The `nameserver` lines of resolv.conf(5), in all forms that the C library accepts.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;

const PORT: u16 = 53;

/// Returns the name servers, and warns of unusable lines. Text after an address is ignored.
pub fn parse_all(text: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let rest = line.trim().strip_prefix("nameserver")?.trim_start();
        let found = rest.split([' ', '\t', '#', ';']).next().and_then(address);
        if found.is_none() {
            tracing::warn!(line, "line of resolv.conf ignored: invalid address or unknown interface");
        }
        found
    };
    text.lines().filter_map(server).collect()
}

fn address(word: &str) -> Option<SocketAddr> {
    if let Some(ip) = ipv4(word) {
        return Some((ip, PORT).into());
    }
    let (ip, zone) = word.split_once('%').unwrap_or((word, "0"));
    let by_name = || rustix::net::netdevice::name_to_index(UnixDatagram::unbound().ok()?, zone).ok();
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, zone.parse().ok().or_else(by_name)?).into())
}

/// Parses as inet_aton(3) does: numbers may be octal or hexadecimal, and the last one fills the remaining bytes.
fn ipv4(word: &str) -> Option<Ipv4Addr> {
    let number = |part: &str| match part.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => u32::from_str_radix(part, if part.starts_with('0') { 8 } else { 10 }).ok(),
    };
    let mut parts = word.split('.');
    let mut bytes = number(parts.next_back()?)?.to_be_bytes();
    for (index, part) in parts.enumerate() {
        let byte = bytes[..3].get_mut(index).filter(|byte| **byte == 0)?;
        *byte = u8::try_from(number(part)?).ok()?;
    }
    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_by_the_c_library() {
        for (rest, expected) in [
            ("10.0.0.2 # office", "10.0.0.2:53"),
            ("10.0.0.2\t10.0.0.3", "10.0.0.2:53"),
            ("192.168.001.010;old", "192.168.1.8:53"),
            ("127.1", "127.0.0.1:53"),
            ("2001:db8::1", "[2001:db8::1]:53"),
            ("fe80::1%lo", "[fe80::1%1]:53"),
            ("fe80::1%7", "[fe80::1%7]:53"),
            ("10.0.0.256", ""),
            ("1.2.3.4.0", ""),
        ] {
            let found: String =
                parse_all(&format!("nameserver\t{rest}")).iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{rest}");
        }
    }
}
