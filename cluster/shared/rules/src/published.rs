//! Ports of LoadBalancer Services that a local cluster publishes on its host.
//!
//! The balancer lists them in a condition of the Service, since tenants cannot write a status. Its message is, for example,
//! `80/TCP at 127.0.0.1:18080, 443/TCP at 127.0.0.1:18443`. An Ingress or a Gateway has the ports of the Service with the same
//! address in its status.

use api::accessors::Conditions;
use k8s_openapi::{api::core::v1::Service, apimachinery::pkg::apis::meta::v1::Condition};
use std::{fmt, net::SocketAddr};

/// Type of the condition. It is true or absent.
pub const CONDITION: &str = "trireme.io/Published";

/// A port of a Service, and its address on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishedPort {
    pub port: u16,
    pub is_udp: bool,
    pub host: SocketAddr,
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} at {}", self.port, if self.is_udp { "UDP" } else { "TCP" }, self.host)
    }
}

/// Returns the condition of a Service with published ports.
pub fn condition(service: &Service) -> Option<&Condition> {
    service.condition(CONDITION)
}

/// Returns the message of the condition.
pub fn message(ports: &[PublishedPort]) -> String {
    Vec::from_iter(ports.iter().map(ToString::to_string)).join(", ")
}

/// Returns the ports that the condition of a Service lists.
pub fn ports(service: &Service) -> Vec<PublishedPort> {
    let parse = |text: &str| {
        let (port, rest) = text.split_once('/')?;
        let (protocol, host) = rest.split_once(" at ")?;
        Some(PublishedPort { port: port.parse().ok()?, is_udp: protocol == "UDP", host: host.parse().ok()? })
    };
    condition(service).into_iter().flat_map(|found| found.message.split(", ")).filter_map(parse).collect()
}

/// Returns the IP addresses of the load balancer of a Service.
pub fn addresses(service: &Service) -> impl Iterator<Item = &str> {
    let entries = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    entries.into_iter().flatten().filter_map(|entry| entry.ip.as_deref())
}
