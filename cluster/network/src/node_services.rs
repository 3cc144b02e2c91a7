//! Starts the parts that do not depend on how pods are connected: the cluster DNS, the service proxy, its health checks and
//! the announcements of load balancers.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::announce::AnnouncementController;
use crate::caches::Caches;
use crate::controllers::ProxyController;
use crate::dns::{COREFILE_COPY, DnsServer, DnsServerConfig, NodeDns, Zone, ZoneConfig, follow_corefile};
use crate::health::HealthServer;
use crate::kernel::Kernel;
use crate::metrics::{DnsMetrics, ProxyMetrics, register_announced_addresses};
use crate::ports::DNS_PORT;
use crate::proxy::{self, Change, Proxy, RulesetConfig};
use crate::service_routes::ServiceRoutes;
use crate::{DnsSettings, NetworkConfig, NetworkError, conntrack_limits};

/// Port of the cluster DNS if another program listens on port 53 of its address. The service proxy redirects queries to it.
const SECOND_DNS_PORT: u16 = 10053;
/// File in the state directory that records the address of the cluster DNS, so that it can be removed.
const DNS_ADDRESS_FILE: &str = "dns-address";

/// Handles of the running parts.
pub struct NodeServices {
    pub proxy: Arc<Proxy>,
    pub dns: DnsSettings,
    /// Socket address on which the built-in cluster DNS listens.
    pub dns_socket: Option<SocketAddrV4>,
}

/// `link`: index of the link for the routes to Services. `host_ports`: rules of the running pods.
pub async fn start(
    cfg: &NetworkConfig,
    (caches, kernel): (&Caches, &Kernel),
    link: u32,
    host_ports: Vec<Change>,
    shutdown: &CancellationToken,
) -> Result<NodeServices, NetworkError> {
    let Addresses { node_ip, dns_ip, service_cidr, cluster_cidr } = Addresses::from_config(cfg)?;
    let own_networks = vec![cfg.service_cidr, cfg.cluster_cidr];
    let zone = Zone::new(ZoneConfig { domain: cfg.cluster_domain.clone(), dns_ip: cfg.dns_ip, own_networks });
    let (zone, (loaded, is_loaded)) = (Arc::new(RwLock::new(zone)), watch::channel(false));
    let dns = match cfg.external_dns {
        None => Some(start_dns(cfg, (kernel, caches), dns_ip, (zone.clone(), is_loaded), shutdown).await?),
        Some(_) => remove_dns(kernel, &cfg.state_dir).await.map(|()| None)?,
    };

    let ruleset =
        RulesetConfig { cluster_cidr, dns, has_services: cfg.has_service_proxy, has_pods: !cfg.uses_cni };
    let proxy = Proxy::open(ruleset, vec![node_ip], ProxyMetrics::register(&cfg.registry)?);
    let proxy = Arc::new(proxy.map_err(|e| NetworkError::Netfilter(e.into()))?);
    // Only recorded: they reach the kernel with the Services.
    proxy.apply(host_ports)?;

    let announcements = AnnouncementController {
        node_name: cfg.node_name.clone(),
        node_ip,
        caches: caches.clone(),
        kernel: kernel.clone(),
        proxy_synced: proxy.synced(),
        announced: register_announced_addresses(&cfg.registry)?,
    };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(announcements.run(shutdown.clone())));

    let Caches { nodes, services, slices, service_cidrs, .. } = caches.clone();
    let (node_cache, node_name) = (nodes.clone(), cfg.node_name.clone());
    let healthz = cfg.healthz_address.filter(|_| cfg.has_service_proxy);
    let controller = ProxyController {
        node_name: cfg.node_name.clone(),
        node_ip,
        dns_ip: dns.map(|dns| *dns.ip()),
        is_enabled: cfg.has_service_proxy,
        routes: ServiceRoutes::new(kernel.clone(), link, node_ip),
        service_cidr,
        service_cidrs,
        nodes,
        services,
        slices,
        proxy: proxy.clone(),
        health: HealthServer::start(proxy.clone(), healthz, move || node_cache.get("", &node_name), shutdown),
        zone,
        loaded,
    };
    tokio::spawn(controller.run(shutdown.clone()));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(limit_conntrack(proxy.synced())));
    let settings =
        DnsSettings { server: cfg.external_dns.unwrap_or(cfg.dns_ip), domain: cfg.cluster_domain.clone() };
    Ok(NodeServices { proxy, dns: settings, dns_socket: dns })
}

/// Removes the rules of the service proxy, the routes to Services, and the address and files of the cluster DNS.
pub async fn remove(kernel: &Kernel, state_dir: &Path) -> Result<(), NetworkError> {
    proxy::remove_table().map_err(NetworkError::Netfilter)?;
    for route in kernel.routes().await.map_err(NetworkError::Node)? {
        kernel.delete_route(route).await.map_err(NetworkError::Node)?;
    }
    remove_dns(kernel, state_dir).await
}

/// Removes a file or directory; succeeds if it does not exist.
pub fn remove_path(path: PathBuf) -> Result<(), NetworkError> {
    match if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) } {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(NetworkError::File { path, source })
        }
        _ => Ok(()),
    }
}

async fn limit_conntrack(mut synced: watch::Receiver<bool>) {
    // The kernel creates the connection tracking table with the first rules that need it.
    if synced.wait_for(|synced| *synced).await.is_ok() {
        conntrack_limits::apply();
    }
}

/// Addresses of the configuration, converted to IPv4, the only supported family.
pub struct Addresses {
    pub node_ip: Ipv4Addr,
    pub dns_ip: Ipv4Addr,
    pub service_cidr: Ipv4Net,
    pub cluster_cidr: Ipv4Net,
}

impl Addresses {
    pub fn from_config(cfg: &NetworkConfig) -> Result<Self, NetworkError> {
        let address = |what, value: IpAddr| match value {
            IpAddr::V4(address) => Ok(address),
            IpAddr::V6(_) => Err(NetworkError::NotIpv4 { what, value: value.to_string() }),
        };
        let network = |what, value: IpNet| match value {
            IpNet::V4(network) => Ok(network.trunc()),
            IpNet::V6(_) => Err(NetworkError::NotIpv4 { what, value: value.to_string() }),
        };
        Ok(Self {
            node_ip: address("the node IP", cfg.node_ip)?,
            dns_ip: address("the DNS IP", cfg.dns_ip)?,
            service_cidr: network("the service CIDR", cfg.service_cidr)?,
            cluster_cidr: network("the cluster CIDR", cfg.cluster_cidr)?,
        })
    }
}

/// Starts the cluster DNS. Returns the socket address on which it listens.
async fn start_dns(
    cfg: &NetworkConfig,
    (kernel, caches): (&Kernel, &Caches),
    dns_ip: Ipv4Addr,
    (zone, loaded): (Arc<RwLock<Zone>>, watch::Receiver<bool>),
    shutdown: &CancellationToken,
) -> Result<SocketAddrV4, NetworkError> {
    let path = cfg.state_dir.join(DNS_ADDRESS_FILE);
    let written =
        std::fs::create_dir_all(&cfg.state_dir).and_then(|()| std::fs::write(&path, dns_ip.to_string()));
    written.map_err(|source| NetworkError::File { path, source })?;
    let loopback = kernel.set_loopback_up().await.map_err(NetworkError::Node)?;
    kernel.add_address(loopback, dns_ip, true).await.map_err(NetworkError::Node)?;
    let mut address = SocketAddrV4::new(dns_ip, DNS_PORT);
    let metrics = DnsMetrics::register(&cfg.registry)?;
    let node =
        NodeDns { upstream: cfg.upstream_dns.clone(), own_ip: dns_ip.into(), metrics: metrics.clone() };
    let routes = follow_corefile(&caches.client, &cfg.state_dir, node, shutdown);
    let config = DnsServerConfig { listen: address.into(), zone, loaded, routes, metrics };
    let mut bound = DnsServer::bind(config.clone()).await;
    if bound.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse) {
        tracing::info!(
            "another program listens on {address}: redirecting the cluster DNS to port {SECOND_DNS_PORT}"
        );
        address.set_port(SECOND_DNS_PORT);
        bound = DnsServer::bind(DnsServerConfig { listen: address.into(), ..config }).await;
    }
    let server = bound.map_err(|source| NetworkError::Dns { address: address.into(), source })?;
    tokio::spawn(server.run(shutdown.clone()));
    Ok(address)
}

async fn remove_dns(kernel: &Kernel, state_dir: &Path) -> Result<(), NetworkError> {
    let path = state_dir.join(DNS_ADDRESS_FILE);
    if let Some(address) = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok()) {
        let loopback = kernel.set_loopback_up().await.map_err(NetworkError::Node)?;
        kernel.delete_address(loopback, address).await.map_err(NetworkError::Node)?;
    }
    remove_path(path)?;
    remove_path(state_dir.join(COREFILE_COPY))
}
