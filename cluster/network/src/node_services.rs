//! Starts the parts that do not depend on how pods are connected: the cluster DNS, the service proxy, its health checks and
//! the announcements of load balancers.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::announce::AnnouncementController;
use crate::bgp::BgpController;
use crate::caches::Caches;
use crate::controllers::ProxyController;
use crate::dns::{COREFILE_COPY, DnsServer, DnsServerConfig, NodeDns, Zone, ZoneConfig, follow_corefile};
use crate::family::Address;
use crate::health::HealthServer;
use crate::kernel::Kernel;
use crate::metrics::{BgpMetrics, DnsMetrics, ProxyMetrics, register_announced_addresses};
use crate::ports::DNS_PORT;
use crate::proxy::{self, Change, Proxy, RulesetConfig};
use crate::service_routes::ServiceRoutes;
use crate::{DnsSettings, NetworkConfig, NetworkError, Stack, conntrack_limits};

/// Port of the cluster DNS if another program listens on port 53 of its address. The service proxy redirects queries to it.
const SECOND_DNS_PORT: u16 = 10053;
/// File in the state directory that records the address of the cluster DNS, so that it can be removed.
const DNS_ADDRESS_FILE: &str = "dns-address";

/// Handles of the running parts.
pub struct NodeServices {
    pub proxy: Arc<Proxy>,
    pub dns: DnsSettings,
    /// Socket address on which the built-in cluster DNS listens.
    pub dns_socket: Option<SocketAddr>,
}

/// `link`: index of the link for the routes to Services. `host_ports`: rules of the running pods.
pub async fn start(
    cfg: &NetworkConfig,
    (caches, kernel): (&Caches, &Kernel),
    link: u32,
    host_ports: Vec<Change>,
    shutdown: &CancellationToken,
) -> Result<NodeServices, NetworkError> {
    let node_ips: Vec<IpAddr> = cfg.stacks.iter().map(|stack| stack.node_ip).collect();
    let own_networks = cfg.stacks.iter().flat_map(|stack| [stack.service_cidr, stack.cluster_cidr]).collect();
    let zone = Zone::new(ZoneConfig { domain: cfg.cluster_domain.clone(), dns_ip: cfg.dns_ip, own_networks });
    let (zone, (loaded, is_loaded)) = (Arc::new(RwLock::new(zone)), watch::channel(false));
    let dns = match cfg.external_dns {
        None => Some(start_dns(cfg, (kernel, caches), (zone.clone(), is_loaded), shutdown).await?),
        Some(_) => remove_dns(kernel, &cfg.state_dir).await.map(|()| None)?,
    };

    let proxy = Proxy::open(rulesets(cfg, dns), node_ips.clone(), ProxyMetrics::register(&cfg.registry)?);
    let proxy = Arc::new(proxy.map_err(|e| NetworkError::Netfilter(e.into()))?);
    // Only recorded: they reach the kernel with the Services.
    proxy.apply(host_ports)?;

    start_announcements(cfg, (caches, kernel), &proxy, shutdown)?;

    let Caches { nodes, services, slices, service_cidrs, .. } = caches.clone();
    let (node_cache, node_name) = (nodes.clone(), cfg.node_name.clone());
    let has_ipv6 = node_ips.iter().any(IpAddr::is_ipv6);
    let healthz = cfg.healthz_address.filter(|_| cfg.has_service_proxy);
    let controller = ProxyController {
        node_name: cfg.node_name.clone(),
        dns_ip: dns.map(|dns| dns.ip()),
        is_enabled: cfg.has_service_proxy,
        routes: ServiceRoutes::new(kernel.clone(), link, node_ips.clone()),
        node_ips,
        service_ranges: cfg.stacks.iter().map(|stack| stack.service_cidr.trunc()).collect(),
        service_cidrs,
        nodes,
        services,
        slices,
        proxy: proxy.clone(),
        health: HealthServer::start(
            proxy.clone(),
            healthz,
            has_ipv6,
            move || node_cache.get("", &node_name),
            shutdown,
        ),
        zone,
        loaded,
    };
    tokio::spawn(controller.run(shutdown.clone()));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(limit_conntrack(proxy.synced())));
    let settings =
        DnsSettings { server: cfg.external_dns.unwrap_or(cfg.dns_ip), domain: cfg.cluster_domain.clone() };
    Ok(NodeServices { proxy, dns: settings, dns_socket: dns })
}

fn start_announcements(
    cfg: &NetworkConfig,
    (caches, kernel): (&Caches, &Kernel),
    proxy: &Proxy,
    shutdown: &CancellationToken,
) -> Result<(), NetworkError> {
    let node_ips: Vec<IpAddr> = cfg.stacks.iter().map(|stack| stack.node_ip).collect();
    if let Some(config) = cfg.bgp.clone() {
        let controller = BgpController {
            config,
            node_name: cfg.node_name.clone(),
            node_ips: node_ips.clone(),
            caches: caches.clone(),
            proxy_synced: proxy.synced(),
            metrics: BgpMetrics::register(&cfg.registry)?,
        };
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(controller.run()));
    }
    let controller = AnnouncementController {
        node_name: cfg.node_name.clone(),
        node_ips,
        caches: caches.clone(),
        kernel: kernel.clone(),
        proxy_synced: proxy.synced(),
        announced: register_announced_addresses(&cfg.registry)?,
        has_bgp: cfg.bgp.is_some(),
    };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(controller.run(shutdown.clone())));
    Ok(())
}

fn rulesets(cfg: &NetworkConfig, dns: Option<SocketAddr>) -> Vec<RulesetConfig> {
    let ruleset = |stack: &Stack| RulesetConfig {
        cluster_cidr: stack.cluster_cidr.trunc(),
        dns: dns.filter(|dns| dns.ip().family() == stack.family()),
        has_services: cfg.has_service_proxy,
        has_pods: !cfg.uses_cni,
    };
    cfg.stacks.iter().map(ruleset).collect()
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

/// Starts the cluster DNS. Returns the socket address on which it listens.
async fn start_dns(
    cfg: &NetworkConfig,
    (kernel, caches): (&Kernel, &Caches),
    (zone, loaded): (Arc<RwLock<Zone>>, watch::Receiver<bool>),
    shutdown: &CancellationToken,
) -> Result<SocketAddr, NetworkError> {
    let (dns_ip, path) = (cfg.dns_ip, cfg.state_dir.join(DNS_ADDRESS_FILE));
    let written =
        std::fs::create_dir_all(&cfg.state_dir).and_then(|()| std::fs::write(&path, dns_ip.to_string()));
    written.map_err(|source| NetworkError::File { path, source })?;
    let loopback = kernel.set_loopback_up().await.map_err(NetworkError::Node)?;
    kernel.add_address(loopback, dns_ip, true).await.map_err(NetworkError::Node)?;
    let mut address = SocketAddr::new(dns_ip, DNS_PORT);
    let metrics = DnsMetrics::register(&cfg.registry)?;
    let node = NodeDns { upstream: cfg.upstream_dns.clone(), own_ip: dns_ip, metrics: metrics.clone() };
    let routes = follow_corefile(&caches.client, &cfg.state_dir, node, shutdown);
    let config = DnsServerConfig { listen: address, zone, loaded, routes, metrics };
    let mut bound = DnsServer::bind(config.clone()).await;
    if bound.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse) {
        tracing::info!(
            "another program listens on {address}: redirecting the cluster DNS to port {SECOND_DNS_PORT}"
        );
        address.set_port(SECOND_DNS_PORT);
        bound = DnsServer::bind(DnsServerConfig { listen: address, ..config }).await;
    }
    let server = bound.map_err(|source| NetworkError::Dns { address, source })?;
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
