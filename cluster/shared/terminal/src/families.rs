//! Options with a value for each address family, and their defaults.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use anyhow::{Result, bail};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Default ranges of pods and of Services, for IPv4 and IPv6.
pub const CLUSTER_CIDRS: [&str; 2] = ["10.244.0.0/16", "fd00:10:244::/56"];
pub const SERVICE_CIDRS: [&str; 2] = ["10.96.0.0/16", "fd00:10:96::/112"];

/// One network or address, or one of each family, separated by a comma.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String", bound = "T: Member")]
pub struct PerFamily<T>(pub Vec<T>);

/// An address or a network.
pub trait Member: Copy + FromStr + ToString {
    const EXAMPLE: &str;

    fn is_ipv6(self) -> bool;
}

impl Member for IpAddr {
    const EXAMPLE: &str = "192.0.2.1, 2001:db8::1";

    fn is_ipv6(self) -> bool {
        matches!(self, IpAddr::V6(_))
    }
}

impl Member for IpNet {
    const EXAMPLE: &str = "10.0.0.0/16, fd00::/56";

    fn is_ipv6(self) -> bool {
        matches!(self, IpNet::V6(_))
    }
}

impl<T: Member> FromStr for PerFamily<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed: Option<Vec<T>> = text.split(',').map(|part| part.trim().parse().ok()).collect();
        match parsed.as_deref() {
            Some(&[only]) => Ok(Self(vec![only])),
            Some(&[first, second]) if first.is_ipv6() != second.is_ipv6() => Ok(Self(vec![first, second])),
            _ => Err(format!(
                "invalid value {text:?}: expected one like {}, or one of each family",
                T::EXAMPLE
            )),
        }
    }
}

impl<T: Member> TryFrom<String> for PerFamily<T> {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl<T: Member> From<PerFamily<T>> for String {
    fn from(values: PerFamily<T>) -> String {
        values.0.iter().map(T::to_string).collect::<Vec<_>>().join(",")
    }
}

/// Returns the value of `--cluster-cidr`, whose families are those of the cluster.
pub fn cluster_cidrs(given: Option<PerFamily<IpNet>>) -> Result<Vec<IpNet>> {
    Ok(given.map_or_else(|| CLUSTER_CIDRS[0].parse().map(|cidr| vec![cidr]), |given| Ok(given.0))?)
}

/// Returns for each family of the cluster the value in `given`, or else the default. `option`: the origin of `given`.
pub fn for_each_family<T: Member>(
    cluster_cidrs: &[IpNet],
    (option, given): (&str, &[T]),
    mut default: impl FnMut(bool) -> Result<T>,
) -> Result<Vec<T>> {
    if let Some(other) =
        given.iter().find(|value| cluster_cidrs.iter().all(|c| c.is_ipv6() != value.is_ipv6()))
    {
        bail!(
            "{option} {}: --cluster-cidr has no range of this address family. Add one there",
            other.to_string()
        );
    }
    let mut of_family =
        |is_ipv6| given.iter().copied().find(|v| v.is_ipv6() == is_ipv6).map_or_else(|| default(is_ipv6), Ok);
    cluster_cidrs.iter().map(|cidr| of_family(cidr.is_ipv6())).collect()
}

/// Returns the ranges of Services: those of `--service-cidr`, and defaults for the other families of the cluster.
pub fn service_cidrs(cluster_cidrs: &[IpNet], given: &[IpNet]) -> Result<Vec<IpNet>> {
    let ranges = for_each_family(cluster_cidrs, ("--service-cidr", given), |is_ipv6| {
        Ok(SERVICE_CIDRS[usize::from(is_ipv6)].parse::<IpNet>()?)
    })?;
    // Nodes get the parts of the range of pods that are outside of the range of Services.
    if let Some((services, pods)) =
        ranges.iter().zip(cluster_cidrs).find(|(services, pods)| services.contains(*pods))
    {
        bail!(
            "--service-cidr {services} leaves no address of --cluster-cidr {pods} for pods: change one of them"
        );
    }
    Ok(ranges)
}

/// Returns the address of the cluster DNS: the tenth in the first range of Services.
pub fn dns_address(service_cidr: IpNet) -> Result<IpAddr> {
    let longest = service_cidr.max_prefix_len() - 8;
    if service_cidr.prefix_len() > longest {
        bail!("--service-cidr {service_cidr} is too small: the prefix length must be at most {longest}");
    }
    Ok(match service_cidr.network() {
        IpAddr::V4(network) => Ipv4Addr::from(network.to_bits() + 10).into(),
        IpAddr::V6(network) => Ipv6Addr::from(network.to_bits() + 10).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dns_address_is_the_tenth() {
        for (range, expected) in [
            ("10.96.0.0/16", Some("10.96.0.10")),
            ("fd00::/112", Some("fd00::a")),
            ("10.0.0.0/30", None),
            ("fd00::/124", None),
        ] {
            let found = dns_address(range.parse().unwrap()).ok().map(|address| address.to_string());
            assert_eq!(found.as_deref(), expected);
        }
    }

    #[test]
    fn services_have_the_families_of_pods_in_their_order() {
        let ranges = |text: &str| text.parse::<PerFamily<IpNet>>().map(|ranges| ranges.0);
        for (pods, services, expected) in [
            ("10.1.0.0/16", "10.2.0.0/16", Some("10.2.0.0/16")),
            ("fd01::/56,10.1.0.0/16", "10.2.0.0/16, fd02::/112", Some("fd02::/112,10.2.0.0/16")),
            ("10.1.0.0/16,fd01::/56", "10.2.0.0/16", Some("10.2.0.0/16,fd00:10:96::/112")),
            ("10.1.0.0/16", "10.2.0.0/16,fd02::/112", None),
        ] {
            let found = service_cidrs(&ranges(pods).unwrap(), &ranges(services).unwrap());
            assert_eq!(
                found.ok().map(|all| String::from(PerFamily(all))).as_deref(),
                expected,
                "{pods} {services}"
            );
        }
        assert!(["", "10.1.0.0/16,10.2.0.0/16", "10.1.0.0"].iter().all(|text| ranges(text).is_err()));
    }
}
