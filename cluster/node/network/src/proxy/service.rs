//! Computes the proxy rules of one Service. Pure.
//!
//! Implements these rules of Kubernetes: ready endpoints are used, and serving terminating endpoints only if
//! none is ready; `internalTrafficPolicy` and `externalTrafficPolicy`; topology hints; `loadBalancerSourceRanges`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use api::well_known::HEADLESS_LABEL;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;

use super::endpoints::{
    apply_topology_hints, candidates, count_endpoints, dns_endpoint, index_ports, usable,
};
use crate::addresses::family::{Address, Family};
use crate::{HostPort, Protocol};

/// Default of `sessionAffinityConfig.clientIP.timeoutSeconds`.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;
/// Maximum cost of one Service on a node, counted in endpoints of its frontends; its external addresses have
/// a budget of the same size. It allows 5,000 endpoints on ten ports that are also node ports.
const MAX_COST: usize = 100_000;
/// Maximum number of endpoints, ready or not, that are read for all ports of a Service together.
const MAX_READ_ENDPOINTS: usize = 2 * MAX_COST;
/// Minimum cost of a frontend: it needs more memory in the agent than an endpoint.
const FRONTEND_COST: usize = 10;
/// Label of Services that another proxy implements.
pub const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";

/// Address, protocol and port of a Service. An unspecified address stands for all of the node in its family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontend {
    pub address: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
}

/// Destination of connections to a frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Balance(Backend),
    /// Drops packets silently, as `externalTrafficPolicy: Local` requires on a node without endpoints.
    Drop,
    Reject,
}

/// Clients whose connections get source NAT: endpoints see an address of this node as the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Masquerade {
    Never,
    /// Only this node itself: its source address may be that of a load balancer, to which other nodes cannot reply.
    ThisNode,
    Always,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backend {
    /// Not empty, without duplicates. The index of an endpoint is its number in the kernel's map.
    pub endpoints: Vec<SocketAddr>,
    /// Timeout of the session affinity in seconds: a client keeps its endpoint until it was idle for this
    /// long.
    pub affinity_seconds: Option<u32>,
    pub masquerade: Masquerade,
    /// Networks whose clients may connect, without overlaps; empty: all. In force for all clients if it is set in
    /// [`ServiceRules::inside`].
    pub sources: Vec<IpNet>,
}

/// Proxy rules of one Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceRules {
    /// For clients in pods and on this node, and for all others if `outside` has no entry.
    pub inside: BTreeMap<Frontend, Target>,
    /// For clients outside the cluster.
    pub outside: BTreeMap<Frontend, Target>,
    /// Host ports with a host IP. They are in force only if that is an address of this node.
    pub host_ports: BTreeMap<Frontend, Target>,
    /// Endpoints on this node: a pod that reaches itself through the Service must be masqueraded (hairpin
    /// traffic).
    pub local_endpoints: BTreeSet<IpAddr>,
    /// Number of frontends that were omitted because the Service exceeds its maximum cost.
    pub omitted: usize,
    /// Cluster IPs of the Service, and the addresses of its load balancers: they take precedence over the `externalIPs` of
    /// other Services.
    pub assigned_ips: BTreeSet<IpAddr>,
    /// Creation time of the Service in Unix seconds: if two Services have the same external address, the
    /// older one gets it.
    pub created_s: i64,
}

impl ServiceRules {
    /// Returns whether there are no rules.
    pub fn is_empty(&self) -> bool {
        self.inside.is_empty()
            && self.outside.is_empty()
            && self.host_ports.is_empty()
            && self.local_endpoints.is_empty()
    }
}

/// Node on which this proxy runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeContext {
    pub node_name: String,
    /// One address for each family that the proxy serves.
    pub node_ips: Vec<IpAddr>,
    /// Value of the label `topology.kubernetes.io/zone`.
    pub zone: Option<String>,
    /// Socket address of the cluster DNS. Frontends with its address are omitted, because the node itself serves it.
    pub dns: Option<SocketAddr>,
    /// Ranges of cluster IPs. External addresses in them are omitted, because they may be the cluster IP of another
    /// Service.
    pub service_ranges: Vec<IpNet>,
    pub reserved: Reserved,
}

/// Addresses that the `externalIPs` of Services do not get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// API servers, the store, agents and the overlay: nodes would lose the control plane or each other.
    pub frontends: BTreeSet<Frontend>,
    /// The pod network, and the pool of load balancers.
    pub networks: Vec<IpNet>,
    /// Addresses of nodes, at which node ports take precedence.
    pub node_addresses: BTreeSet<IpAddr>,
}

/// Remaining budget of a Service.
struct Budget {
    remaining: usize,
    omitted: usize,
}

impl Budget {
    fn new() -> Self {
        Self { remaining: MAX_COST, omitted: 0 }
    }

    /// Returns how many of `count` frontends fit the budget, each with `endpoints` endpoints, and deducts
    /// their cost.
    fn take(&mut self, count: usize, endpoints: usize) -> usize {
        let cost = endpoints.max(FRONTEND_COST);
        let fitting = count.min(self.remaining / cost);
        self.remaining -= fitting * cost;
        self.omitted += count - fitting;
        fitting
    }
}

/// Addresses of a Service that this proxy serves.
struct Addresses {
    cluster_ips: Vec<IpAddr>,
    external_ips: BTreeSet<IpAddr>,
    /// Addresses of load balancers, which only `sources` can reach. They are external addresses, too.
    balancer_ips: BTreeSet<IpAddr>,
    /// Networks of the clients that may connect to `balancer_ips`; empty: all.
    sources: Vec<IpNet>,
}

impl Addresses {
    /// Returns the addresses of a Service in a family; `None` if this proxy does not serve it there.
    fn new(
        service: &Service,
        spec: &ServiceSpec,
        family: Family,
        context: &NodeContext,
    ) -> Option<Addresses> {
        let mut cluster_ips = cluster_ips(spec, family);
        let is_excluded = service.labels().contains_key(PROXY_NAME_LABEL);
        if is_excluded || spec.type_.as_deref() == Some("ExternalName") || cluster_ips.is_empty() {
            return None;
        }
        let balancer_ips = balancer_ips(service, family);
        let external = spec.external_ips.iter().flatten().filter_map(|a| family.parse(a));
        let external =
            external.filter(|ip| !context.reserved.networks.iter().any(|range| range.contains(ip)));
        let mut external_ips: BTreeSet<IpAddr> = external.chain(balancer_ips.iter().copied()).collect();
        let is_allowed = |address: &IpAddr| Some(*address) != context.dns.map(|dns| dns.ip());
        cluster_ips.retain(is_allowed);
        let is_in_service_cidr =
            |address: &IpAddr| context.service_ranges.iter().any(|range| range.contains(address));
        external_ips.retain(|address| is_allowed(address) && !is_in_service_cidr(address));
        let sources = sources(spec, family, &balancer_ips, context);
        Some(Addresses { cluster_ips, external_ips, balancer_ips, sources })
    }

    /// Returns the networks whose clients may connect to `address`; empty: all.
    fn sources(&self, address: IpAddr) -> Vec<IpNet> {
        if self.balancer_ips.contains(&address) { self.sources.clone() } else { Vec::new() }
    }
}

/// Returns the addresses of load balancers that deliver packets with their own address as the destination.
fn balancer_ips(service: &Service, family: Family) -> BTreeSet<IpAddr> {
    let status = service.status.iter().filter_map(|s| s.load_balancer.as_ref());
    let ingress = status.flat_map(|l| l.ingress.iter().flatten());
    let ingress = ingress.filter(|i| i.ip_mode.as_deref() != Some("Proxy")).filter_map(|i| i.ip.as_deref());
    ingress.filter_map(|a| family.parse(a)).collect()
}

/// Returns `loadBalancerSourceRanges` without overlaps; empty if they allow all clients.
fn sources(
    spec: &ServiceSpec,
    family: Family,
    balancer_ips: &BTreeSet<IpAddr>,
    context: &NodeContext,
) -> Vec<IpNet> {
    let ranges = spec.load_balancer_source_ranges.iter().flatten();
    let mut ranges: Vec<IpNet> = ranges.filter_map(|r| r.trim().parse().ok()).collect();
    // Ranges of only one family must not open a Service with both to all clients of the other.
    let is_restricted = !ranges.is_empty() && spec.cluster_ips.as_ref().is_some_and(|ips| ips.len() > 1);
    ranges.retain(|range| range.family() == family);
    // If a load balancer announces its address on this node, connections of the node itself have it as their source.
    let has_node = context.node_ips.iter().any(|ip| ranges.iter().any(|range| range.contains(ip)));
    if has_node || (is_restricted && ranges.is_empty()) {
        ranges.extend(balancer_ips.iter().map(|ip| IpNet::from(*ip)));
    }
    let ranges = IpNet::aggregate(&ranges);
    if ranges.iter().any(|range| range.prefix_len() == 0) { Vec::new() } else { ranges }
}

/// Endpoints of one port of a Service.
struct PortEndpoints {
    /// For clients in the cluster.
    internal: Vec<SocketAddr>,
    cluster: Vec<SocketAddr>,
    local: Vec<SocketAddr>,
}

impl PortEndpoints {
    fn new(
        spec: &ServiceSpec,
        protocol: Protocol,
        slices: &[(&EndpointSlice, u16)],
        context: &NodeContext,
    ) -> PortEndpoints {
        let mut candidates = candidates(slices, &context.node_name);
        // Through a node port, other machines could send frames to the overlay of a node.
        candidates.retain(|_, c| {
            let frontend = Frontend { address: c.address.ip(), protocol, port: c.address.port() };
            protocol != Protocol::Udp || !context.reserved.frontends.contains(&frontend)
        });
        let cluster = apply_topology_hints(
            &candidates,
            &usable(&candidates, |_| true),
            &context.node_name,
            context.zone.as_deref(),
        );
        let local = usable(&candidates, |c| c.is_local);
        let is_internal_local = spec.internal_traffic_policy.as_deref() == Some("Local");
        let internal = if is_internal_local { local.clone() } else { cluster.clone() };
        PortEndpoints { internal, cluster, local }
    }

    /// Gives a port without endpoints one on this node.
    fn or(self, other: Option<SocketAddr>) -> PortEndpoints {
        match other.filter(|_| self.cluster.is_empty()) {
            Some(other) => PortEndpoints { internal: vec![other], cluster: vec![other], local: vec![other] },
            None => self,
        }
    }
}

/// Computes the rules of `service` from its EndpointSlices.
pub fn service_rules(service: &Service, slices: &[&EndpointSlice], context: &NodeContext) -> ServiceRules {
    let mut rules = ServiceRules::default();
    for family in context.node_ips.iter().map(|ip| ip.family()) {
        let is_served = |slice: &&EndpointSlice| {
            slice.address_type == family.name() && !slice.labels().contains_key(HEADLESS_LABEL)
        };
        let slices: Vec<_> = slices.iter().copied().filter(is_served).collect();
        add_family(&mut rules, service, &slices, family, context);
    }
    rules
}

fn add_family(
    rules: &mut ServiceRules,
    service: &Service,
    slices: &[&EndpointSlice],
    family: Family,
    context: &NodeContext,
) {
    let Some(spec) = &service.spec else { return };
    let Some(addresses) = Addresses::new(service, spec, family, context) else { return };
    rules.assigned_ips.extend(addresses.cluster_ips.iter().chain(&addresses.balancer_ips));
    let slices = index_ports(slices);
    rules.created_s = service.metadata.creation_timestamp.as_ref().map_or(0, |created| created.0.as_second());
    let affinity_seconds = affinity_seconds(spec);
    let is_external_local = spec.external_traffic_policy.as_deref() == Some("Local");
    let masquerade = if is_external_local { Masquerade::ThisNode } else { Masquerade::Always };
    let balance = |endpoints: &[SocketAddr], masquerade, sources| {
        let endpoints = endpoints.to_vec();
        let backend = Backend { endpoints, affinity_seconds, masquerade, sources };
        (!backend.endpoints.is_empty()).then_some(Target::Balance(backend))
    };
    // Separate budgets: too many external addresses do not displace the cluster IPs.
    let mut own_budget = Budget::new();
    let mut external_budget = Budget::new();
    let mut readable = MAX_READ_ENDPOINTS;
    for port in spec.ports.iter().flatten() {
        let Some(protocol) = Protocol::from_api(port.protocol.as_deref()) else { continue };
        let slices =
            slices.get(&(port.name.as_deref().unwrap_or(""), protocol)).map_or(&[][..], Vec::as_slice);
        let Some(left) = readable.checked_sub(count_endpoints(slices)) else {
            rules.omitted += 1;
            continue;
        };
        readable = left;
        let endpoints = PortEndpoints::new(spec, protocol, slices, context);
        rules.local_endpoints.extend(endpoints.local.iter().map(|e| e.ip()));
        let endpoints = endpoints.or(dns_endpoint(service, port, family, context.dns));
        let fitting = own_budget.take(addresses.cluster_ips.len(), endpoints.internal.len());
        for &address in addresses.cluster_ips.iter().take(fitting) {
            let frontend = Frontend { address, protocol, port: port.port as u16 };
            // No entry without endpoints: the ruleset rejects all remaining traffic to the service CIDR.
            rules
                .inside
                .extend(balance(&endpoints.internal, Masquerade::Never, Vec::new()).map(|t| (frontend, t)));
        }
        let cost = endpoints.cluster.len() + addresses.sources.len();
        let fitting = external_budget.take(addresses.external_ips.len(), cost);
        let external = addresses.external_ips.iter().copied().take(fitting);
        let mut frontends = unreserved_frontends(external, protocol, port.port as u16, context);
        frontends.extend(
            node_port(port, protocol, family).filter(|_| own_budget.take(1, endpoints.cluster.len()) == 1),
        );
        for frontend in frontends {
            let sources = addresses.sources(frontend.address);
            add_external_frontend(rules, frontend, balance(&endpoints.cluster, masquerade, sources));
            if is_external_local && !endpoints.cluster.is_empty() {
                let target = balance(&endpoints.local, Masquerade::Never, Vec::new()).unwrap_or(Target::Drop);
                rules.outside.insert(frontend, target);
            }
        }
    }
    rules.omitted += own_budget.omitted + external_budget.omitted;
}

/// Adds a node port or an external address. `target` is `None` if it has no endpoints.
fn add_external_frontend(rules: &mut ServiceRules, frontend: Frontend, target: Option<Target>) {
    match target {
        Some(target) => rules.inside.insert(frontend, target),
        // Nothing listens on the node port, so that the kernel rejects. An external address may
        // belong to another host.
        None if frontend.address.is_unspecified() => None,
        None => rules.inside.insert(frontend, Target::Reject),
    };
}

/// Returns the frontends of a port on external addresses, except those that the cluster itself uses.
fn unreserved_frontends(
    addresses: impl Iterator<Item = IpAddr>,
    protocol: Protocol,
    port: u16,
    context: &NodeContext,
) -> Vec<Frontend> {
    let frontends = addresses.map(|address| Frontend { address, protocol, port });
    frontends.filter(|frontend| !context.reserved.frontends.contains(frontend)).collect()
}

/// Computes the rules for a pod's host ports.
pub fn host_port_rules(addresses: impl IntoIterator<Item = IpAddr>, ports: &[HostPort]) -> ServiceRules {
    // The latest possible creation time gives precedence to Services.
    let mut rules = ServiceRules { created_s: i64::MAX, ..ServiceRules::default() };
    for (pod, port) in addresses.into_iter().flat_map(|pod| ports.iter().map(move |port| (pod, port))) {
        let address = port.host_ip.filter(|ip| !ip.is_unspecified()).unwrap_or(pod.family().unspecified());
        if address.family() != pod.family() {
            continue;
        }
        let backend = Backend {
            endpoints: vec![SocketAddr::new(pod, port.container_port)],
            affinity_seconds: None,
            masquerade: Masquerade::Never,
            sources: Vec::new(),
        };
        let frontend = Frontend { address, protocol: port.protocol, port: port.host_port };
        let scope = if address.is_unspecified() { &mut rules.inside } else { &mut rules.host_ports };
        scope.insert(frontend, Target::Balance(backend));
        rules.local_endpoints.insert(pod);
    }
    rules
}

/// Computes rules that lead `service` to one endpoint on this node.
pub fn local_pod_rules(service: SocketAddr, protocols: &[Protocol], endpoint: SocketAddr) -> ServiceRules {
    let backend = Backend {
        endpoints: vec![endpoint],
        affinity_seconds: None,
        masquerade: Masquerade::Never,
        sources: Vec::new(),
    };
    let rule = |&protocol| {
        (Frontend { address: service.ip(), protocol, port: service.port() }, Target::Balance(backend.clone()))
    };
    ServiceRules {
        inside: protocols.iter().map(rule).collect(),
        local_endpoints: [endpoint.ip()].into(),
        ..ServiceRules::default()
    }
}

/// Returns the cluster IPs of a family; none for a headless Service.
fn cluster_ips(spec: &ServiceSpec, family: Family) -> Vec<IpAddr> {
    let one = spec.cluster_ip.iter();
    let all = spec.cluster_ips.iter().flatten();
    let addresses: BTreeSet<IpAddr> = one.chain(all).filter_map(|a| family.parse(a)).collect();
    addresses.into_iter().collect()
}

fn node_port(port: &ServicePort, protocol: Protocol, family: Family) -> Option<Frontend> {
    let number = port.node_port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p != 0)?;
    Some(Frontend { address: family.unspecified(), protocol, port: number })
}

fn affinity_seconds(spec: &ServiceSpec) -> Option<u32> {
    if spec.session_affinity.as_deref() != Some("ClientIP") {
        return None;
    }
    let configured = spec
        .session_affinity_config
        .as_ref()
        .and_then(|c| c.client_ip.as_ref())
        .and_then(|c| c.timeout_seconds);
    Some(configured.and_then(|s| u32::try_from(s).ok()).unwrap_or(DEFAULT_AFFINITY_SECONDS))
}
