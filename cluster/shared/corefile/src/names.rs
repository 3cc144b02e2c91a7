//! Domain names.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::syntax::{Directive, Problem};

/// A fully qualified name in lower case, with its final dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Domain(String);

impl Domain {
    pub fn new(name: &str) -> Domain {
        Domain(format!("{}.", name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()))
    }

    /// Returns the name of an address in `in-addr.arpa` or `ip6.arpa`.
    pub fn reverse(address: IpAddr) -> Domain {
        reverse_zone(address.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether `name` is this domain or below it.
    pub fn contains(&self, name: &Domain) -> bool {
        self.0 == "."
            || name.0.strip_suffix(&self.0).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    }

    /// Returns whether it is the domain of a reverse lookup.
    pub fn is_reverse(&self) -> bool {
        self.0.ends_with(".arpa.")
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns whether one of the zones contains the name; no zones stand for all.
pub fn covers(zones: &[Domain], name: &Domain) -> bool {
    zones.is_empty() || zones.iter().any(|zone| zone.contains(name))
}

/// Parses a name.
pub fn name(line: &Directive, word: &str) -> Result<Domain, Problem> {
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..64).contains(&label.len()) && label.bytes().all(is_letter);
    match word == "." || (word.len() < 255 && word.strip_suffix('.').unwrap_or(word).split('.').all(is_label))
    {
        true => Ok(Domain::new(word)),
        false => Err(line.problem(format!("invalid domain name {word:?}"))),
    }
}

/// Parses names, and networks, which stand for their reverse zones.
pub fn zones(line: &Directive, words: &[&str]) -> Result<Vec<Domain>, Problem> {
    let mut all = Vec::new();
    for word in words {
        match word.parse::<IpNet>() {
            Ok(network) => {
                let length = network.prefix_len().next_multiple_of(label_bits(network));
                all.extend(network.trunc().subnets(length).into_iter().flatten().map(reverse_zone));
            }
            Err(_) => all.push(name(line, word)?),
        }
    }
    Ok(all)
}

fn label_bits(network: IpNet) -> u8 {
    if network.addr().is_ipv4() { 8 } else { 4 }
}

fn reverse_zone(network: IpNet) -> Domain {
    let (mut labels, suffix): (Vec<String>, _) = match network.addr() {
        IpAddr::V4(address) => {
            (address.octets().iter().map(|byte| format!("{byte}.")).collect(), "in-addr.arpa.")
        }
        IpAddr::V6(address) => (
            format!("{:032x}", address.to_bits()).chars().map(|digit| format!("{digit}.")).collect(),
            "ip6.arpa.",
        ),
    };
    labels.truncate((network.prefix_len() / label_bits(network)).into());
    labels.reverse();
    Domain(labels.concat() + suffix)
}
