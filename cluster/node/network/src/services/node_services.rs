//! Starts the parts that do not depend on how pods are connected: the cluster DNS, the service proxy, its health checks and
//! the announcements of load balancers.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::addresses::family::Address;
use crate::caches::Caches;
use crate::kernel::drift::Monitor;
use crate::kernel::{Kernel, conntrack_limits};
use crate::load_balancers::announce::AnnouncementController;
use crate::load_balancers::bgp::BgpController;
use crate::metrics::{BgpMetrics, ProxyMetrics, register_announced_addresses};
use crate::proxy::{self, Change, Proxy, RulesetConfig};
use crate::services::confirmations::send_confirmations;
use crate::services::controllers::ProxyController;
use crate::services::health::HealthServer;
use crate::services::service_routes::ServiceRoutes;
use crate::{DnsSettings, NetworkConfig, NetworkError, Stack, dns};

/// Handles of the running parts.
pub struct NodeServices {
    pub proxy: Arc<Proxy>,
    pub dns: DnsSettings,
    /// Socket address on which the built-in cluster DNS listens.
    pub dns_socket: Option<SocketAddr>,
}

/// Pods that run at the start.
#[derive(Default)]
pub struct RunningPods {
    pub rules: Vec<Change>,
    /// Network namespaces of the DNS pods, now and later.
    pub dns_namespaces: watch::Sender<Vec<PathBuf>>,
}

/// `link`: name of the link for the routes to Services.
pub async fn start(
    cfg: &NetworkConfig,
    (caches, kernel, monitor): (&Caches, &Kernel, &Monitor),
    link: &str,
    pods: RunningPods,
    shutdown: &CancellationToken,
) -> Result<NodeServices, NetworkError> {
    let node_ips: Vec<IpAddr> = cfg.stacks.iter().map(|stack| stack.node_ip).collect();
    let dns = match cfg.external_dns {
        None => {
            Some(dns::start(cfg, (caches, kernel, monitor), pods.dns_namespaces.subscribe(), shutdown).await?)
        }
        Some(_) => dns::remove(kernel, &cfg.state_dir).await.map(|()| None)?,
    };

    let proxy = Proxy::open(
        rulesets(cfg, dns),
        node_ips.clone(),
        ProxyMetrics::register(&cfg.registry)?,
        monitor.clone(),
    );
    let proxy = Arc::new(proxy.map_err(|e| NetworkError::Netfilter(e.into()))?);
    // Only recorded: they reach the kernel with the Services.
    proxy.apply(pods.rules)?;

    start_announcements(cfg, (caches, kernel), &proxy, shutdown)?;

    let Caches { nodes, services, slices, service_cidrs, .. } = caches.clone();
    let node_cache = nodes.clone();
    let node_name = cfg.node_name.clone();
    let has_ipv6 = node_ips.iter().any(IpAddr::is_ipv6);
    let healthz = cfg.healthz_address.filter(|_| cfg.has_service_proxy);
    let controller = ProxyController {
        node_name: cfg.node_name.clone(),
        dns,
        is_enabled: cfg.has_service_proxy,
        routes: ServiceRoutes::new(
            kernel.clone(),
            link.to_owned(),
            node_ips.clone(),
            monitor.watch_routing("service-routes"),
        ),
        node_ips,
        service_ranges: cfg.stacks.iter().map(|stack| stack.service_cidr.trunc()).collect(),
        pod_cidrs: cfg.stacks.iter().map(|stack| stack.cluster_cidr.trunc()).collect(),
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
        drift_watch: monitor.watch("services", |table| table == proxy::TABLE),
        applied: watch::Sender::new(0),
    };
    let confirmations = send_confirmations(caches.client.clone(), controller.applied.subscribe());
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(confirmations));
    tokio::spawn(controller.run(shutdown.clone()));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(limit_conntrack(proxy.synced())));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(proxy.clone().delete_unanswered_flows()));
    let settings =
        DnsSettings { server: cfg.external_dns.unwrap_or(cfg.dns_ip), domain: cfg.cluster_domain.clone() };
    Ok(NodeServices { proxy, dns: settings, dns_socket: dns })
}

/// Applies changes on a blocking thread, because the kernel may take milliseconds.
pub async fn apply_rules(proxy: &Arc<Proxy>, changes: Vec<Change>) -> Result<(), NetworkError> {
    let proxy = proxy.clone();
    match tokio::task::spawn_blocking(move || proxy.apply(changes)).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(NetworkError::ShuttingDown),
    }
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
        has_dns_pod: cfg.has_dns_pod,
    };
    cfg.stacks.iter().map(ruleset).collect()
}

/// Removes the rules of the service proxy, the routes to Services, and the cluster DNS.
pub async fn remove(kernel: &Kernel, state_dir: &Path) -> Result<(), NetworkError> {
    proxy::remove_table().map_err(NetworkError::Netfilter)?;
    for route in kernel.routes().await.map_err(NetworkError::Node)? {
        kernel.delete_route(route).await.map_err(NetworkError::Node)?;
    }
    dns::remove(kernel, state_dir).await
}

async fn limit_conntrack(mut synced: watch::Receiver<bool>) {
    // The kernel creates the connection tracking table with the first rules that need it.
    if synced.wait_for(|synced| *synced).await.is_ok() {
        conntrack_limits::apply();
    }
}
