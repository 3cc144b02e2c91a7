//! Decides which ports of Services are published. No I/O.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::options::Options;

/// Limits of published ports. Older Services come first.
pub const PORTS_MAX: usize = 256;
pub const NAMESPACE_PORTS_MAX: usize = 64;
/// Further source ranges of a Service admit no client.
const SOURCES_MAX: usize = 256;
/// Reason of events.
pub const NOT_PUBLISHED: &str = "PortNotPublished";

/// Namespace and name of a Service. One that is created again gets the host ports of its predecessor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceName {
    pub namespace: String,
    pub name: String,
}

impl ServiceName {
    pub fn from_service(service: &Service) -> Self {
        Self { namespace: service.namespace().unwrap_or_default(), name: service.name_any() }
    }

    /// Returns whether it is the proxy of the IngressClass `trireme`.
    pub fn is_ingress(&self) -> bool {
        self.namespace == "kube-system" && self.name == "trireme-ingress"
    }
}

/// One port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortKey {
    pub service: ServiceName,
    pub port: u16,
    pub is_udp: bool,
}

/// Address of a load balancer, and its `loadBalancerSourceRanges`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    pub address: IpAddr,
    pub sources: Option<Arc<[IpNet]>>,
}

impl Destination {
    /// Checks a client on another machine. Nodes cannot do so: they see only the address of the switch.
    pub fn admits(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        client.is_loopback()
            || self.sources.as_ref().is_none_or(|ranges| ranges.iter().any(|range| range.contains(&client)))
    }
}

/// An event for a Service.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    pub service: ServiceName,
    pub reason: &'static str,
    pub message: String,
}

/// Returns the ports to publish, in the order of precedence, and a warning for each Service that has others.
pub fn plan(services: &[Arc<Service>], options: &Options) -> (Vec<(PortKey, Destination)>, Vec<Warning>) {
    let balancers = services.iter().filter_map(|service| Some((service, destination(service, options)?)));
    let mut balancers: Vec<_> = balancers.collect();
    balancers.sort_by_cached_key(|(service, _)| {
        (!ServiceName::from_service(service).is_ingress(), service.creation_timestamp().map(|time| time.0))
    });
    let mut wanted = Vec::new();
    let mut warnings = Vec::new();
    let mut counts = HashMap::<String, usize>::new();
    for (service, destination) in balancers {
        let name = ServiceName::from_service(service);
        let count = counts.entry(name.namespace.clone()).or_default();
        let mut refusal = None;
        for entry in service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
            let Ok(port) = u16::try_from(entry.port) else { continue };
            let protocol = entry.protocol.as_deref().unwrap_or("TCP");
            if !matches!(protocol, "TCP" | "UDP") {
                refusal = Some(format!(
                    "Port {port}/{protocol} is not published on the host: only TCP and UDP are"
                ));
            } else if *count == NAMESPACE_PORTS_MAX || wanted.len() == PORTS_MAX {
                refusal = Some(format!(
                    "Port {port}/{protocol} and later ones are not published on the host: the limit is \
                     {NAMESPACE_PORTS_MAX} ports for a namespace, and {PORTS_MAX} for the cluster"
                ));
                break;
            } else {
                *count += 1;
                wanted.push((
                    PortKey { service: name.clone(), port, is_udp: protocol == "UDP" },
                    destination.clone(),
                ));
            }
        }
        warnings.extend(refusal.map(|message| Warning { service: name, reason: NOT_PUBLISHED, message }));
    }
    (wanted, warnings)
}

fn destination(service: &Service, options: &Options) -> Option<Destination> {
    let spec = service.spec.as_ref().filter(|spec| spec.type_.as_deref() == Some("LoadBalancer"))?;
    let mut addresses = rules::published::addresses(service).filter_map(|text| text.parse::<IpAddr>().ok());
    let address = addresses.find(|address| options.is_in_pool(*address))?;
    let ranges = spec.load_balancer_source_ranges.as_ref();
    let ranges = ranges.filter(|ranges| !ranges.is_empty());
    let sources = ranges.map(|ranges| {
        ranges.iter().take(SOURCES_MAX).filter_map(|text| text.trim().parse::<IpNet>().ok()).collect()
    });
    Some(Destination { address, sources })
}
