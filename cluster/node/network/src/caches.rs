//! Caches of the API objects that the network depends on. They are persisted on disk: a node that starts
//! while no API server is reachable keeps its routes, Services, NetworkPolicies and cluster DNS.

use std::path::{Path, PathBuf};
use std::time::Duration;

use api::well_known::{ADDRESS_ASSIGNED_CONDITION, SERVICE_NAME_LABEL};
use client::{Api, Cache, ObjectKey};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{NetworkPolicy, ServiceCIDR};

/// Index of EndpointSlices by the `NAMESPACE/NAME` of their Service.
pub const SLICES_BY_SERVICE: &str = "service";
/// Index of the Services whose address the cluster's own load balancer controller has assigned. Its only value is empty.
pub const SERVICES_TO_ANNOUNCE: &str = "announce";
/// Indexes of Services by their node ports, and by their ports if they have `externalIPs`.
pub const SERVICES_BY_NODE_PORT: &str = "node-port";
pub const SERVICES_BY_EXTERNAL_PORT: &str = "external-port";
/// Time after which Services are served without ServiceCIDRs. Earlier releases kept no copy of them on disk.
const SERVICE_CIDRS_TIMEOUT: Duration = Duration::from_secs(3);

/// Caches of all Nodes, Services, EndpointSlices, ServiceCIDRs and NetworkPolicies, shared with other parts of the node.
#[derive(Clone)]
pub struct Caches {
    /// Of their status only the addresses, the agent's port and the name of the runtime.
    pub nodes: Cache<Node>,
    pub services: Cache<Service>,
    pub slices: Cache<EndpointSlice>,
    pub(crate) service_cidrs: Cache<ServiceCIDR>,
    pub(crate) policies: Cache<NetworkPolicy>,
    /// Client and directory for caches that are started only when they are needed.
    pub(crate) client: kube::Client,
    pub(crate) dir: PathBuf,
}

impl Caches {
    /// Starts the caches; their copies on disk are in `dir`. Must be called within a tokio runtime.
    pub fn start(client: &kube::Client, dir: &Path) -> Caches {
        let nodes = Cache::<Node>::builder(Api::all(client.clone())).network_only();
        let slices = Cache::<EndpointSlice>::builder(Api::all(client.clone()))
            .network_only()
            .index(SLICES_BY_SERVICE, slice_index_values);
        let services = Cache::<Service>::builder(Api::all(client.clone()))
            .index(SERVICES_TO_ANNOUNCE, announce_index_values)
            .index(SERVICES_BY_NODE_PORT, node_ports)
            .index(SERVICES_BY_EXTERNAL_PORT, external_ports);
        let policies = Cache::<NetworkPolicy>::builder(Api::all(client.clone())).consistent();
        let policies = policies.trim(|policy| policy.metadata.annotations = None);
        Caches {
            nodes: nodes.keep_in(dir.join("nodes.json")).start(),
            services: services.keep_in(dir.join("services.json")).start(),
            slices: slices.keep_in(dir.join("endpointslices.json")).start(),
            service_cidrs: Cache::builder(Api::all(client.clone()))
                .keep_in(dir.join("servicecidrs.json"))
                .start(),
            policies: policies.keep_in(dir.join("networkpolicies.json")).start(),
            client: client.clone(),
            dir: dir.to_owned(),
        }
    }
}

/// Waits for the ServiceCIDRs for a limited time.
pub async fn wait_for_service_cidrs(cache: &Cache<ServiceCIDR>) {
    if tokio::time::timeout(SERVICE_CIDRS_TIMEOUT, cache.synced()).await.is_err() {
        tracing::debug!("no list of ServiceCIDRs yet, starting with the configured range");
    }
}

/// Returns the Service to which an EndpointSlice belongs.
fn service_of_slice(slice: &EndpointSlice) -> Option<ObjectKey> {
    let namespace = slice.metadata.namespace.as_deref()?;
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME_LABEL)?;
    Some(ObjectKey::new(namespace, name.as_str()))
}

/// Returns the Services whose endpoints a changed EndpointSlice may affect.
pub fn affected_services(change: &client::Change<EndpointSlice>) -> Vec<ObjectKey> {
    change.old.iter().chain(&change.new).filter_map(|slice| service_of_slice(slice)).collect()
}

fn announce_index_values(service: &Service) -> Vec<String> {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions
        .filter(|c| c.type_ == ADDRESS_ASSIGNED_CONDITION && c.status == "True")
        .map(|_| String::new())
        .collect()
}

/// Returns the node ports of a Service, with that of its health check.
pub fn node_ports(service: &Service) -> Vec<String> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let ports = spec.ports.iter().flatten().filter_map(|port| port.node_port);
    ports.chain(spec.health_check_node_port).map(|port| port.to_string()).collect()
}

fn external_ports(service: &Service) -> Vec<String> {
    let spec =
        service.spec.iter().filter(|spec| spec.external_ips.as_ref().is_some_and(|ips| !ips.is_empty()));
    spec.flat_map(|spec| spec.ports.iter().flatten()).map(|port| port.port.to_string()).collect()
}

fn slice_index_values(slice: &EndpointSlice) -> Vec<String> {
    service_of_slice(slice).iter().map(ObjectKey::to_string).collect()
}
