//! Looks up a destination in the proxy rules of a node, in the order of the chain `services`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{ContainerPort, Service};
use kube::ResourceExt;

use super::objects::{Objects, addresses, node_of, uses_host_network};
use crate::addresses::family::Address;
use crate::addresses::ports::{HostPort, Protocol, REDIRECTED_DNS_PORT};
use crate::proxy::{
    Frontend, Masquerade, NodeContext, PROXY_NAME_LABEL, Reserved, ServiceRules, Target, host_port_rules,
    service_rules,
};

/// Sender of a packet, as the node that translates it sees it.
#[derive(Clone, Copy)]
pub struct Client<'a> {
    pub node: &'a str,
    pub address: IpAddr,
    /// The sender is this node itself.
    pub is_host: bool,
}

/// Reason why a Service passes a connection to no endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    NoSuchPort,
    NoEndpoints,
    /// A traffic policy is `Local`, and all usable endpoints are on other nodes than this one.
    NoLocalEndpoints(String),
    /// The client is not in `loadBalancerSourceRanges`.
    SourceRanges,
    /// Its label names another service proxy.
    OtherProxy,
    /// It exceeds the proxy's limit of ports and endpoints.
    TooLarge,
}

/// Destinations that a node may choose.
pub struct Translation<'a> {
    pub service: Option<&'a Service>,
    pub endpoints: Vec<SocketAddr>,
    pub is_masqueraded: bool,
}

/// Returns the endpoints for a destination, or the destination itself if no rule has it. `is_outside`: the packet comes from
/// another machine.
pub fn translate<'a>(
    objects: &'a Objects,
    client: Client,
    is_outside: bool,
    destination: SocketAddr,
    protocol: Protocol,
) -> Result<Translation<'a>, (&'a Service, Obstacle)> {
    let exact = Frontend { address: destination.ip(), protocol, port: destination.port() };
    let is_own = objects.node_at(exact.address) == Some(client.node);
    let on_node = is_own.then_some(Frontend { address: exact.address.family().unspecified(), ..exact });
    let target = |rules: &ServiceRules| {
        let mut scopes =
            is_outside.then_some(&rules.outside).into_iter().chain([&rules.inside, &rules.host_ports]);
        let find =
            |scope: &BTreeMap<Frontend, Target>| scope.get(&exact).or_else(|| scope.get(&on_node?)).cloned();
        scopes.find_map(find)
    };
    let context = context(objects, client);
    let rules_of = |service: &Service| service_rules(service, &objects.slices(service), &context);
    let candidates = objects.services.iter().filter(|service| may_serve(service, exact, is_own));
    let mut candidates: Vec<_> = candidates.map(|service| (service, rules_of(service))).collect();
    candidates.sort_by_key(|(_, rules)| (!rules.assigned_ips.contains(&exact.address), rules.created_s));
    let of_service = candidates.iter().find_map(|(service, rules)| Some((Some(*service), target(rules)?)));
    let of_pod =
        || Some((None, host_ports(objects, client.node).filter(|_| is_own).find_map(|r| target(&r))?));
    match of_service.or_else(of_pod) {
        Some((Some(service), Target::Drop)) => {
            Err((service, Obstacle::NoLocalEndpoints(client.node.to_owned())))
        }
        Some((Some(service), Target::Reject)) => Err((service, Obstacle::NoEndpoints)),
        Some((service, Target::Balance(backend))) => {
            let sources = &backend.sources;
            let is_refused =
                !sources.is_empty() && !sources.iter().any(|range| range.contains(&client.address));
            if let Some(service) = service.filter(|_| is_refused) {
                return Err((service, Obstacle::SourceRanges));
            }
            let is_masqueraded = backend.masquerade == Masquerade::Always;
            Ok(Translation { service, endpoints: backend.endpoints, is_masqueraded })
        }
        _ => {
            // Packets to other external addresses than these leave the node unchanged.
            let is_addressed =
                |service: &Service| has_cluster_ip(service, exact) || is_own && has_node_port(service, exact);
            match candidates.iter().find(|(service, _)| is_addressed(service)) {
                Some((service, rules)) => {
                    Err((*service, obstacle(service, rules, exact, &rules_of, client.node)))
                }
                None => {
                    Ok(Translation { service: None, endpoints: vec![destination], is_masqueraded: false })
                }
            }
        }
    }
}

/// Explains why the rules of a Service lack the frontend of its cluster IP or node port.
fn obstacle(
    service: &Service,
    rules: &ServiceRules,
    frontend: Frontend,
    rules_of: &dyn Fn(&Service) -> ServiceRules,
    node: &str,
) -> Obstacle {
    let mut for_cluster = service.clone();
    for_cluster.spec.get_or_insert_default().internal_traffic_policy = None;
    if !has_port(service, frontend) && has_cluster_ip(service, frontend) {
        Obstacle::NoSuchPort
    } else if service.labels().contains_key(PROXY_NAME_LABEL) {
        Obstacle::OtherProxy
    } else if rules_of(&for_cluster).inside.contains_key(&frontend) {
        Obstacle::NoLocalEndpoints(node.to_owned())
    } else if rules.omitted > 0 {
        Obstacle::TooLarge
    } else {
        Obstacle::NoEndpoints
    }
}

fn context(objects: &Objects, client: Client) -> NodeContext {
    let network = objects.network(client.node);
    let (pod_cidrs, service_ranges) =
        network.map(|own| (own.cluster_cidrs, own.service_cidrs)).unwrap_or_default();
    let labels = objects.node(client.node).map(|node| node.labels());
    NodeContext {
        node_name: client.node.to_owned(),
        node_ips: vec![objects.node_address(client.node, client.address.family()).unwrap_or(client.address)],
        zone: labels.and_then(|labels| labels.get("topology.kubernetes.io/zone").cloned()),
        dns: objects.dns(client.node).map(|(address, _)| SocketAddr::new(address, REDIRECTED_DNS_PORT)),
        service_ranges,
        reserved: Reserved::new(objects.api_servers(), &objects.all_nodes(), &pod_cidrs),
    }
}

/// Returns the rules for the host ports of each pod of a node.
fn host_ports<'a>(objects: &'a Objects, node: &'a str) -> impl Iterator<Item = ServiceRules> + 'a {
    let host_port = |port: &ContainerPort| {
        Some(HostPort {
            protocol: Protocol::from_api(port.protocol.as_deref())?,
            host_ip: port.host_ip.as_ref().and_then(|ip| ip.parse().ok()),
            host_port: port.host_port?.try_into().ok()?,
            container_port: port.container_port.try_into().ok()?,
        })
    };
    objects.pods.iter().filter(move |pod| node_of(pod) == node && !uses_host_network(pod)).map(move |pod| {
        let containers = pod
            .spec
            .iter()
            .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let ports: Vec<_> = containers.flat_map(|c| c.ports.iter().flatten()).filter_map(host_port).collect();
        host_port_rules(addresses(pod), &ports)
    })
}

/// Returns whether it is worth computing the rules of a Service for this destination.
fn may_serve(service: &Service, frontend: Frontend, is_node: bool) -> bool {
    let is_external = crate::services::reserved::depends_on_reserved(service);
    has_cluster_ip(service, frontend)
        || (is_external && has_port(service, frontend))
        || (is_node && has_node_port(service, frontend))
}

fn has_cluster_ip(service: &Service, frontend: Frontend) -> bool {
    let mut all = service.spec.iter().flat_map(|spec| spec.cluster_ips.iter().flatten());
    all.any(|text| text.parse() == Ok(frontend.address))
}

fn has_port(service: &Service, frontend: Frontend) -> bool {
    ports(service, frontend.protocol).any(|(port, _)| port == i32::from(frontend.port))
}

fn has_node_port(service: &Service, frontend: Frontend) -> bool {
    ports(service, frontend.protocol).any(|(_, node_port)| node_port == Some(frontend.port.into()))
}

/// Returns the ports of a protocol, each with its node port.
fn ports(service: &Service, protocol: Protocol) -> impl Iterator<Item = (i32, Option<i32>)> {
    let all = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let own = all.filter(move |port| Protocol::from_api(port.protocol.as_deref()) == Some(protocol));
    own.map(|port| (port.port, port.node_port))
}
