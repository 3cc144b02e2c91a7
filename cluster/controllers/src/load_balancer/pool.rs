//! Ranges of addresses for LoadBalancer Services.

use ipnet::Ipv4Net;
use std::{fmt, net::Ipv4Addr, str::FromStr};

/// Inclusive range, written as `192.0.2.10-192.0.2.19`, `192.0.2.16/28` or `192.0.2.10`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    first: Ipv4Addr,
    last: Ipv4Addr,
}

impl AddressRange {
    /// Returns whether the range has an address of `network`.
    pub fn overlaps(&self, network: Ipv4Net) -> bool {
        self.first <= network.broadcast() && network.network() <= self.last
    }

    pub(super) fn contains(&self, address: Ipv4Addr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    /// Returns the addresses that are assigned without a request. Those that end in .0 or .255 often belong to the subnet
    /// itself.
    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> + use<> {
        (self.first..=self.last).filter(|address| !matches!(address.octets()[3], 0 | 255))
    }
}

impl FromStr for AddressRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bounds = match (text.split_once('-'), text.parse::<Ipv4Net>()) {
            (Some((first, last)), _) => first.parse().ok().zip(last.parse().ok()),
            (None, Ok(network)) => {
                Some((network.addr(), network.broadcast())).filter(|_| network == network.trunc())
            }
            (None, Err(_)) => text.parse().ok().map(|address| (address, address)),
        };
        let Some((first, last)) = bounds.filter(|(first, last)| first <= last) else {
            return Err(format!(
                "invalid range {text:?}: expected IPv4 addresses such as 192.0.2.10-192.0.2.19, 192.0.2.16/28 or 192.0.2.10"
            ));
        };
        let range = AddressRange { first, last };
        let special = [([0, 0, 0, 0], 8), ([127, 0, 0, 0], 8), ([169, 254, 0, 0], 16), ([224, 0, 0, 0], 3)];
        match special
            .map(|(ip, len)| Ipv4Net::new_assert(ip.into(), len))
            .iter()
            .find(|net| range.overlaps(**net))
        {
            Some(network) => Err(format!("invalid range {text:?}: the addresses of {network} are reserved")),
            None => Ok(range),
        }
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed() {
        for (text, expected) in [
            ("192.0.2.10-192.0.2.19", Some("192.0.2.10-192.0.2.19")),
            ("192.0.2.16/28", Some("192.0.2.16-192.0.2.31")),
            ("192.0.2.10", Some("192.0.2.10-192.0.2.10")),
            ("192.0.2.200/24", None),
            ("192.0.2.19-192.0.2.10", None),
            ("192.0.2.10-19", None),
            ("fd00::/120", None),
            ("126.0.0.0-128.0.0.0", None),
            ("", None),
        ] {
            assert_eq!(
                text.parse::<AddressRange>().ok().map(|r| r.to_string()).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
