//! Selects the endpoints of a Service port by readiness and topology hints. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::Protocol;
use crate::addresses::family::{Address, Family};
use crate::addresses::ports::DNS_PORT;

/// Endpoint of a Service port, ready or not.
#[derive(Clone, Debug)]
pub(super) struct Candidate<'a> {
    pub address: SocketAddr,
    endpoint: &'a Endpoint,
    pub is_local: bool,
}

/// Slices by the name and protocol of their ports, each with the number of that port.
type SlicesByPort<'a> = BTreeMap<(&'a str, Protocol), Vec<(&'a EndpointSlice, u16)>>;

/// Indexes slices by their ports.
pub(super) fn index_ports<'a>(slices: &[&'a EndpointSlice]) -> SlicesByPort<'a> {
    let mut index = SlicesByPort::new();
    for &slice in slices {
        for port in slice.ports.iter().flatten() {
            let number = port.port.and_then(|number| u16::try_from(number).ok());
            if let Some((protocol, number)) = Protocol::from_api(port.protocol.as_deref()).zip(number) {
                index
                    .entry((port.name.as_deref().unwrap_or(""), protocol))
                    .or_default()
                    .push((slice, number));
            }
        }
    }
    index
}

/// Returns all endpoints of a Service port, ready or not, by address.
pub(super) fn candidates<'a>(
    slices: &[(&'a EndpointSlice, u16)],
    node_name: &str,
) -> BTreeMap<SocketAddr, Candidate<'a>> {
    let mut found = BTreeMap::new();
    for &(slice, number) in slices {
        for endpoint in slice.endpoints.iter().flatten() {
            let is_local = endpoint.node_name.as_deref() == Some(node_name);
            // The addresses of an endpoint are fungible; according to the API documentation, clients use the
            // first.
            let address = endpoint.addresses.first().and_then(|a| a.parse::<IpAddr>().ok());
            let Some(address) = address.filter(|a| a.family().name() == slice.address_type) else { continue };
            let address = SocketAddr::new(address, number);
            let candidate = Candidate { address, endpoint, is_local };
            // An address may be in two slices while it is moved between them: a ready entry takes precedence.
            match found.get(&address) {
                Some(known) if is_ready(known) || !is_ready(&candidate) => {}
                _ => {
                    found.insert(address, candidate);
                }
            }
        }
    }
    found
}

fn is_ready(candidate: &Candidate) -> bool {
    candidate.endpoint.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true)
}

fn is_serving_while_terminating(candidate: &Candidate) -> bool {
    let Some(conditions) = &candidate.endpoint.conditions else { return false };
    let serving = conditions.serving.or(conditions.ready).unwrap_or(true);
    serving && conditions.terminating == Some(true)
}

/// Returns the eligible endpoints that are ready, or else those that serve while terminating.
pub(super) fn usable(
    candidates: &BTreeMap<SocketAddr, Candidate>,
    is_eligible: impl Fn(&Candidate) -> bool,
) -> Vec<SocketAddr> {
    let select = |condition: fn(&Candidate) -> bool| -> Vec<SocketAddr> {
        candidates.values().filter(|c| is_eligible(c) && condition(c)).map(|c| c.address).collect()
    };
    let ready = select(is_ready);
    if ready.is_empty() { select(is_serving_while_terminating) } else { ready }
}

/// Applies topology hints: returns the endpoints for this node, else for this zone, else all. Hints are
/// ignored unless every ready endpoint has them.
pub(super) fn apply_topology_hints(
    candidates: &BTreeMap<SocketAddr, Candidate>,
    cluster_endpoints: &[SocketAddr],
    node_name: &str,
    zone: Option<&str>,
) -> Vec<SocketAddr> {
    let ready: Vec<&Candidate> = candidates.values().filter(|c| is_ready(c)).collect();
    let select = |is_hinted: &dyn Fn(&Candidate) -> Option<bool>| -> Option<Vec<SocketAddr>> {
        let hinted: Option<Vec<bool>> = ready.iter().map(|c| is_hinted(c)).collect();
        let selected = ready
            .iter()
            .zip(hinted?)
            .filter_map(|(c, hinted)| hinted.then_some(c.address))
            .collect::<Vec<_>>();
        (!selected.is_empty()).then_some(selected)
    };
    let for_node = |c: &Candidate| {
        let nodes = c.endpoint.hints.as_ref()?.for_nodes.as_ref().filter(|n| !n.is_empty())?;
        Some(nodes.iter().any(|n| n.name == node_name))
    };
    let for_zone = |c: &Candidate| {
        let zones = c.endpoint.hints.as_ref()?.for_zones.as_ref().filter(|z| !z.is_empty())?;
        Some(zones.iter().any(|z| Some(z.name.as_str()) == zone))
    };
    select(&for_node).or_else(|| select(&for_zone)).unwrap_or_else(|| cluster_endpoints.to_vec())
}

/// Returns the socket address `dns` of the cluster DNS if the port of this Service would lead to the pods of CoreDNS.
pub(super) fn dns_endpoint(
    service: &Service,
    port: &ServicePort,
    family: Family,
    dns: Option<SocketAddr>,
) -> Option<SocketAddr> {
    let metadata = Some(&service.metadata).filter(|m| m.namespace.as_deref() == Some("kube-system"))?;
    let is_selected = match service.spec.as_ref()?.selector.as_ref().filter(|labels| !labels.is_empty()) {
        Some(labels) => labels.iter().all(|(key, value)| key == "k8s-app" && value == "kube-dns"),
        None => metadata.name.as_deref() == Some("kube-dns"),
    };
    let is_dns_port = match port.target_port.as_ref().unwrap_or(&IntOrString::Int(port.port)) {
        IntOrString::Int(number) => *number == i32::from(DNS_PORT),
        IntOrString::String(name) => name == "dns" || name == "dns-tcp",
    };
    // Responses from port 53 bypass connection tracking, and would not be translated back.
    dns.filter(|dns| is_selected && is_dns_port && dns.ip().family() == family && dns.port() != DNS_PORT)
}

/// Returns the number of endpoints in the slices, ready or not.
pub(super) fn count_endpoints(slices: &[(&EndpointSlice, u16)]) -> usize {
    slices.iter().map(|(slice, _)| slice.endpoints.as_ref().map_or(0, Vec::len)).sum()
}
