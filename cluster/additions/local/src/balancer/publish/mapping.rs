//! Host ports that the user chooses with `trireme local up --publish`.

use std::net::IpAddr;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

const FORM: &str =
    "it must be [IP:]HOST_PORT:[NODE:]PORT or HOST_PORT:NAMESPACE/SERVICE:PORT, with /udp for UDP";

/// A port of the host, and the port of the cluster to which it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortMapping {
    /// `None` for the listen addresses of the cluster.
    pub address: Option<IpAddr>,
    pub host_port: u16,
    pub target: Target,
    pub port: u16,
    pub is_udp: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// A node by its name. The balancer gets its address instead.
    Node(String),
    Address(IpAddr),
    /// A Service of type LoadBalancer.
    Service {
        namespace: String,
        name: String,
    },
}

impl FromStr for PortMapping {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<PortMapping> {
        let port = |word: &str| word.parse::<u16>().ok().filter(|port| *port > 0);
        let text = text.to_lowercase();
        let is_udp = text.ends_with("/udp");
        let (rest, last) =
            text.trim_end_matches("/udp").trim_end_matches("/tcp").rsplit_once(':').context(FORM)?;
        let (rest, target) = match rest.rsplit_once(':') {
            Some((before, name)) if port(name).is_none() => (before, name),
            _ => (rest, "node-1"),
        };
        let (address, host_port) = rest.rsplit_once(':').map_or((None, rest), |(ip, port)| (Some(ip), port));
        let address = address.map(|ip| ip.trim_matches(['[', ']']).parse().ok().context(FORM)).transpose()?;
        let target = match target.split_once('/') {
            Some((namespace, name)) => {
                ensure!(address.is_none(), "a Service is published on the address of --listen-address");
                Target::Service { namespace: namespace.to_owned(), name: name.to_owned() }
            }
            None => Target::Node(target.to_owned()),
        };
        let (host_port, port) = port(host_port).zip(port(last)).context(FORM)?;
        Ok(PortMapping { address, host_port, target, port, is_udp })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_docker_are_read_with_an_optional_target() {
        let service = Target::Service { namespace: "shop".into(), name: "db".into() };
        let node = |name: &str| Target::Node(name.into());
        for (text, address, target, is_udp) in [
            ("1:2", None, node("node-1"), false),
            ("1:node-2:2/UDP", None, node("node-2"), true),
            ("0.0.0.0:1:2/tcp", Some("0.0.0.0"), node("node-1"), false),
            ("[::1]:1:node-3:2", Some("::1"), node("node-3"), false),
            ("1:shop/db:2", None, service, false),
        ] {
            let address = address.map(|ip| ip.parse().unwrap());
            let expected = PortMapping { address, host_port: 1, target, port: 2, is_udp };
            assert_eq!(text.parse::<PortMapping>().unwrap(), expected);
        }
        for text in ["80", "0:80", "80:70000", "a:80", "1:2:3", "1:2/sctp", "::1:1:shop/db:2", "80-81:80-81"]
        {
            assert!(text.parse::<PortMapping>().is_err(), "{text}");
        }
    }
}
