//! DNS entry of one Service: its names, addresses and ports. Pure.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use serde::{Deserialize, Serialize};

/// A named port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortName {
    /// Empty for the only port of a Service with an unnamed port, which has no SRV record of its own.
    pub name: String,
    /// Lower case: `tcp`.
    pub protocol: String,
    pub number: u16,
}

/// DNS name of one endpoint, below the name of its Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EndpointName {
    /// The pod's hostname, or its address with dashes.
    pub host: String,
    pub address: IpAddr,
    pub ports: Vec<PortName>,
}

/// DNS data of one Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Empty for a headless service.
    pub cluster_ips: Vec<IpAddr>,
    /// Target of the CNAME record, in lower case; only for a Service of type ExternalName.
    pub external_name: Option<String>,
    pub ports: Vec<PortName>,
    /// Ready endpoints.
    pub endpoints: Vec<EndpointName>,
}

impl Entry {
    pub fn is_headless(&self) -> bool {
        self.cluster_ips.is_empty() && self.external_name.is_none()
    }
}

/// Computes the entry of `service` from its EndpointSlices.
pub fn entry(service: &Service, slices: &[&EndpointSlice]) -> Entry {
    let spec = service.spec.clone().unwrap_or_default();
    let is_external_name = spec.type_.as_deref() == Some("ExternalName");
    let external_name =
        spec.external_name.filter(|_| is_external_name).map(|n| n.trim_end_matches('.').to_lowercase());
    let mut cluster_ips: Vec<IpAddr> = spec
        .cluster_ip
        .iter()
        .chain(spec.cluster_ips.iter().flatten())
        .filter_map(|a| a.parse().ok())
        .collect();
    cluster_ips.sort();
    cluster_ips.dedup();
    let ports = spec.ports.iter().flatten();
    let ports = ports.map(|p| port_name(p.name.as_deref(), p.protocol.as_deref(), p.port)).collect();
    let mut endpoints: Vec<EndpointName> = slices
        .iter()
        .flat_map(|s| s.endpoints.iter().flatten().filter_map(|e| endpoint_name(s, e)))
        .collect();
    endpoints.sort();
    endpoints.dedup();
    Entry { cluster_ips, external_name, ports, endpoints }
}

fn endpoint_name(slice: &EndpointSlice, endpoint: &Endpoint) -> Option<EndpointName> {
    if endpoint.conditions.as_ref().and_then(|c| c.ready) == Some(false) {
        return None;
    }
    let address: IpAddr = endpoint.addresses.first()?.parse().ok()?;
    let host = match endpoint.hostname.as_deref() {
        Some(host) if !host.is_empty() => host.to_lowercase(),
        _ => dashed_address(address),
    };
    let ports = slice.ports.iter().flatten();
    let ports =
        ports.filter_map(|p| Some(port_name(p.name.as_deref(), p.protocol.as_deref(), p.port?))).collect();
    Some(EndpointName { host, address, ports })
}

fn port_name(name: Option<&str>, protocol: Option<&str>, number: i32) -> PortName {
    PortName {
        name: name.unwrap_or_default().to_lowercase(),
        protocol: protocol.unwrap_or("TCP").to_lowercase(),
        number: u16::try_from(number).unwrap_or_default(),
    }
}

/// Formats an address as a DNS label: `10-244-1-2`.
fn dashed_address(address: IpAddr) -> String {
    address.to_string().replace(['.', ':'], "-")
}
