//! Configuration of the BGP speaker.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use base::Secret;

const BGP_PORT: u16 = 179;

/// BGP sessions of a node.
#[derive(Clone, Debug)]
pub struct BgpConfig {
    /// Autonomous system of this node.
    pub asn: u32,
    pub peers: Vec<BgpPeer>,
    /// Time after which a silent peer is considered down, in seconds; at least 3.
    pub hold_seconds: u16,
    pub password: Option<BgpPassword>,
}

/// A router. Its text is `ASN@IP` or `ASN@IP:PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct BgpPeer {
    pub asn: u32,
    pub address: SocketAddr,
}

impl FromStr for BgpPeer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (asn, address) = text.split_once('@')?;
            let with_port = || address.parse().ok().map(|ip: IpAddr| SocketAddr::new(ip, BGP_PORT));
            let address = address.parse().ok().or_else(with_port)?;
            Some(BgpPeer { asn: asn.parse().ok().filter(|asn| *asn > 0)?, address })
        };
        parse().ok_or_else(|| {
            format!("invalid BGP peer {text:?}: must be ASN@IP or ASN@IP:PORT, such as 64500@192.0.2.1")
        })
    }
}

impl TryFrom<String> for BgpPeer {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// Key of TCP MD5 signatures (RFC 2385).
#[derive(Clone, Debug)]
pub struct BgpPassword(Secret);

impl BgpPassword {
    /// Maximum length in bytes: the kernel's `TCP_MD5SIG_MAXKEYLEN`.
    pub const MAX_LEN: usize = 80;

    /// Returns `None` if the text is empty or too long.
    pub fn new(text: &str) -> Option<Self> {
        (1..=Self::MAX_LEN).contains(&text.len()).then(|| Self(text.into()))
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.expose().as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_parsed() {
        for (text, expected) in [
            ("64500@192.0.2.1", Some((64500, "192.0.2.1:179"))),
            ("4200000000@fd00::1", Some((4_200_000_000, "[fd00::1]:179"))),
            ("1@[fd00::1]:1179", Some((1, "[fd00::1]:1179"))),
            ("0@192.0.2.1", None),
            ("192.0.2.1", None),
            ("64500@router", None),
        ] {
            let expected = expected.map(|(asn, address)| BgpPeer { asn, address: address.parse().unwrap() });
            assert_eq!(text.parse().ok(), expected, "{text}");
        }
    }
}
